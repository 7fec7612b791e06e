//! Fast paths for two steps that every lead needs: encoding a script call and parsing an integer
//! reply. The `redis` crate is slower at both: it copies command arguments twice, and its parser
//! zeroes 8 KiB even for an integer reply. All other messages use the crate.
//!
//! With redis 1.8 on x86-64, `valgrind --tool=callgrind` counts these instructions. It counts about
//! one for each byte of a large copy, so the ratios overstate the difference in time.
//!
//! | Step | This file | The crate |
//! |-|-|-|
//! | encoding nine arguments, the last of 100 bytes | 1,750 | 3,050 |
//! | the same with 4 KiB | 2,300 | 4,140 |
//! | the same with 1 MiB | 1,050,000 | 2,100,000 |
//! | parsing an integer | 220 | 9,200 |

/// Encodes a command as a RESP array.
pub(super) fn pack<'a>(words: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let (count, bytes) =
        words.clone().fold((0, 0), |(count, bytes), word| (count + 1, bytes + word.len()));
    // The framing of an element rarely exceeds 10 bytes.
    let mut packed = Vec::with_capacity(bytes + (count + 1) * 10);
    push_head(&mut packed, b'*', count);
    for word in words {
        push_head(&mut packed, b'$', word.len());
        packed.extend_from_slice(word);
        packed.extend_from_slice(b"\r\n");
    }
    packed
}

fn push_head(packed: &mut Vec<u8>, mark: u8, mut number: usize) {
    let mut digits = [0; 20];
    let mut first = digits.len();
    loop {
        first -= 1;
        digits[first] = b"0123456789"[number % 10];
        number /= 10;
        if number == 0 {
            break;
        }
    }
    packed.push(mark);
    packed.extend_from_slice(&digits[first..]);
    packed.extend_from_slice(b"\r\n");
}

/// Parses `reply` if it is exactly one complete integer reply.
pub(super) fn parse_integer(reply: &[u8]) -> Option<i64> {
    let digits = reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_requires_one_complete_line() {
        assert_eq!(parse_integer(b":0\r\n"), Some(0));
        assert_eq!(parse_integer(b":-9223372036854775808\r\n"), Some(i64::MIN));
        let others = [
            "",
            ":",
            ":1",
            ":1\r",
            ":\r\n",
            "1\r\n",
            "+1\r\n",
            ":1\r\n:2\r\n",
            ":1 \r\n",
            ":9223372036854775808\r\n",
        ];
        for other in others {
            assert_eq!(parse_integer(other.as_bytes()), None, "{other:?}");
        }
    }
}
