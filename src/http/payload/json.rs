//! Canonical JSON: one text for all serializations of a value.
//!
//! The canonical text is the shortest JSON text for the value, with each object's members sorted by
//! name. `tests/vectors/README.md` has the full definition.
//!
//! Most of a typical body is already canonical, so the parser records only the bounds of each
//! canonical *segment*, and rewrites the remaining bytes. The parser sorts members by relinking
//! their segments. The number of times that a byte is copied doesn't depend on its nesting depth,
//! and there is no recursion.

use std::io::Write;
use std::iter;

/// Maximum nesting depth. Most servers have a lower limit.
const MAX_DEPTH: usize = 1000;

/// Maximum body length. Offsets have 32 bits, and also address the rewritten bytes after the body.
const MAX_LEN: usize = 1 << 30;

/// Maximum number of padding zeros. A number that would need more is written with an exponent.
const MAX_ZEROS: usize = 9;

/// Returns the canonical text, or `None` if the input is invalid, has a duplicate member name, or
/// is nested too deeply.
pub(super) fn canonicalize(body: &str) -> Option<Vec<u8>> {
    if body.len() > MAX_LEN {
        return None;
    }
    let mut reader = Reader {
        body: body.as_bytes(),
        at: 0,
        from: 0,
        rewritten: Vec::new(),
        segments: Vec::with_capacity(body.len() / 16),
        closed_segments: 0,
        members: Vec::with_capacity(32),
    };
    reader.read()?;
    reader.record(reader.at);
    Some(join_segments(reader.body, &reader.rewritten, &reader.segments))
}

struct Reader<'b> {
    body: &'b [u8],
    /// The offset of the next byte.
    at: usize,
    /// The start of the segment that isn't recorded yet.
    from: usize,
    /// The rewritten bytes. Their offsets continue after the end of the body.
    rewritten: Vec<u8>,
    segments: Vec<Segment>,
    /// The number of segments that can no longer be extended.
    closed_segments: usize,
    /// The members of the open objects, innermost last.
    members: Vec<Member>,
}

#[derive(Clone, Copy)]
struct Segment {
    start: u32,
    end: u32,
    /// The index of the next segment in the output.
    next: u32,
    /// Whether a comma follows.
    comma: bool,
}

struct Member {
    /// The first bytes of the name, which decide most comparisons.
    head: u64,
    name: (u32, u32),
    /// The index of the member's first segment.
    first: u32,
    last: u32,
}

impl Reader<'_> {
    #[inline(always)]
    fn read(&mut self) -> Option<()> {
        /// Marks an open array, as opposed to an object.
        const ARRAY: u32 = u32::MAX;
        // The stack of open containers. An object's entry is the index of its first member.
        let mut outer = Vec::with_capacity(16);
        let mut open = None;
        loop {
            match self.next()? {
                b'"' => {
                    self.string()?;
                }
                b'{' => {
                    let first = offset(self.members.len());
                    match self.next()? {
                        b'"' => {
                            outer.push(open);
                            open = Some(first);
                            if outer.len() > MAX_DEPTH {
                                return None;
                            }
                            self.name()?;
                            continue;
                        }
                        b'}' => {}
                        _ => return None,
                    }
                }
                b'[' => {
                    if self.peek()? != b']' {
                        outer.push(open);
                        open = Some(ARRAY);
                        if outer.len() > MAX_DEPTH {
                            return None;
                        }
                        continue;
                    }
                    self.at += 1;
                }
                b't' => self.word(b"rue")?,
                b'f' => self.word(b"alse")?,
                b'n' => self.word(b"ull")?,
                first => self.number(first)?,
            }
            loop {
                let Some(first) = open else {
                    return self.peek().is_none().then_some(());
                };
                match self.next()? {
                    b',' if first == ARRAY => break,
                    b']' if first == ARRAY => {}
                    b',' => {
                        self.close_segment(self.at - 1);
                        self.from = self.at;
                        if self.next()? != b'"' {
                            return None;
                        }
                        self.name()?;
                        break;
                    }
                    b'}' if first != ARRAY => {
                        self.close_segment(self.at - 1);
                        self.from = self.at - 1;
                        let members = &mut self.members[first as usize..];
                        sort(self.body, &self.rewritten, members, &mut self.segments)?;
                        self.members.truncate(first as usize);
                    }
                    _ => return None,
                }
                open = outer.pop()?;
            }
        }
    }

    /// Returns the next byte that isn't whitespace. Whitespace ends the current segment.
    #[inline(always)]
    fn peek(&mut self) -> Option<u8> {
        let byte = *self.body.get(self.at)?;
        if byte > b' ' {
            return Some(byte);
        }
        self.record(self.at);
        let is_white = |byte: &&u8| matches!(byte, b' ' | b'\n' | b'\r' | b'\t');
        self.at += self.body[self.at..].iter().take_while(is_white).count();
        self.from = self.at;
        self.body.get(self.at).copied()
    }

    #[inline(always)]
    fn next(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    /// Records the bytes from the end of the last segment up to `end`.
    #[inline(always)]
    fn record(&mut self, end: usize) {
        if self.from == end {
            return;
        }
        if self.segments.len() == self.closed_segments {
            self.segment(self.from, end);
        } else {
            // The text between two runs of whitespace may be as short as a comma. It is copied and
            // merged with the previous segment, so that it doesn't need a segment of its own.
            let start = self.rewritten.len();
            self.rewritten.extend_from_slice(&self.body[self.from..end]);
            self.record_rewritten(start);
        }
    }

    /// Records the rewritten bytes that begin at the offset `start`.
    #[inline(always)]
    fn record_rewritten(&mut self, start: usize) {
        let start = self.body.len() + start;
        let end = self.body.len() + self.rewritten.len();
        match self.segments[self.closed_segments..].last_mut() {
            Some(last) if last.end == offset(start) => last.end = offset(end),
            _ => self.segment(start, end),
        }
    }

    #[inline(always)]
    fn segment(&mut self, start: usize, end: usize) {
        let next = offset(self.segments.len() + 1);
        self.segments.push(Segment { start: offset(start), end: offset(end), next, comma: false });
    }

    /// Ends a segment at the start or end of a member.
    #[inline(always)]
    fn close_segment(&mut self, end: usize) {
        self.record(end);
        self.closed_segments = self.segments.len();
    }

    #[inline(always)]
    fn word(&mut self, rest: &[u8]) -> Option<()> {
        let is_next = self.body[self.at..].starts_with(rest);
        self.at += rest.len();
        is_next.then_some(())
    }

    /// Reads a member's name and colon, after its opening quote.
    #[inline(always)]
    fn name(&mut self) -> Option<()> {
        self.close_segment(self.at - 1);
        self.from = self.at - 1;
        let first = offset(self.closed_segments);
        let (start, end) = self.string()?;
        if self.next()? != b':' {
            return None;
        }
        let start = offset(start);
        let end = offset(end);
        let head = head(name_from(self.body, &self.rewritten, start), end - start);
        self.members.push(Member { head, name: (start, end), first, last: 0 });
        Some(())
    }

    /// Reads a string after its opening quote. Returns the offsets of its content.
    #[inline(always)]
    fn string(&mut self) -> Option<(usize, usize)> {
        let start = self.at;
        loop {
            self.at += unescaped_len(&self.body[self.at..]);
            match self.body.get(self.at)? {
                b'"' => {
                    self.at += 1;
                    return Some((start, self.at - 1));
                }
                b'\\' => match self.body.get(self.at + 1)? {
                    b'/' | b'u' => break,
                    b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't' => self.at += 2,
                    _ => return None,
                },
                _ => return None,
            }
        }
        self.record(start - 1);
        let from = self.rewritten.len();
        self.at = rewrite_string(self.body, start, &mut self.rewritten)?;
        self.record_rewritten(from);
        self.from = self.at;
        Some((self.body.len() + from + 1, self.body.len() + self.rewritten.len() - 1))
    }

    /// Reads a number after its first character.
    #[inline(always)]
    fn number(&mut self, first: u8) -> Option<()> {
        let start = self.at - 1;
        let digits = start + usize::from(first == b'-');
        self.at = digits;
        let whole = self.digits()?;
        if whole > 1 && self.body[digits] == b'0' {
            return None;
        }
        if self.body.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.digits()?;
        }
        let (whole, fraction) = self.body[digits..self.at].split_at(whole);
        let is_zero = |digit: &&u8| **digit == b'0';
        let zeros = match fraction {
            [b'.', fraction @ ..] if whole == b"0" => fraction.iter().take_while(is_zero).count(),
            [] => whole.iter().rev().take_while(is_zero).count(),
            _ => 0,
        };
        let is_shortest = zeros <= MAX_ZEROS
            && !fraction.ends_with(b"0")
            && (first != b'-' || whole != b"0" || !fraction.is_empty());
        if is_shortest && !matches!(self.body.get(self.at), Some(b'e' | b'E')) {
            return Some(());
        }
        self.record(start);
        let from = self.rewritten.len();
        self.at = rewrite_number(self.body, start, &mut self.rewritten)?;
        self.record_rewritten(from);
        self.from = self.at;
        Some(())
    }

    #[inline(always)]
    fn digits(&mut self) -> Option<usize> {
        let start = self.at;
        while self.body.get(self.at).is_some_and(u8::is_ascii_digit) {
            self.at += 1;
        }
        (self.at > start).then(|| self.at - start)
    }
}

/// Sorts an object's members. Returns `None` if two have the same name.
fn sort(
    body: &[u8],
    rewritten: &[u8],
    members: &mut [Member],
    segments: &mut [Segment],
) -> Option<()> {
    let order = |a: &Member, b: &Member| {
        let name = |it: &Member| slice(body, rewritten, it.name.0, it.name.1);
        a.head.cmp(&b.head).then_with(|| name(a).cmp(name(b)))
    };
    // Each member ends where the next one begins.
    let before = members[0].first as usize - 1;
    let after = offset(segments.len());
    let mut end = after;
    for member in members.iter_mut().rev() {
        member.last = end - 1;
        end = member.first;
    }
    members.sort_unstable_by(order);
    segments[before].next = members[0].first;
    for pair in members.windows(2) {
        if order(&pair[0], &pair[1]).is_eq() {
            return None;
        }
        let last = &mut segments[pair[0].last as usize];
        (last.next, last.comma) = (pair[1].first, true);
    }
    segments[members[members.len() - 1].last as usize].next = after;
    Some(())
}

fn join_segments(body: &[u8], rewritten: &[u8], segments: &[Segment]) -> Vec<u8> {
    const SHORT: usize = 32;
    let mut text = vec![0; body.len() + rewritten.len() + SHORT];
    let mut end = 0;
    let mut next = 0;
    while let Some(segment) = segments.get(next as usize) {
        let from = segment.start as usize;
        let length = (segment.end - segment.start) as usize;
        // Most segments are short, and a fixed-length copy takes only a few instructions.
        let short = body.get(from..).and_then(|from| from.first_chunk::<SHORT>());
        match (short, text[end..].first_chunk_mut::<SHORT>()) {
            (Some(from), Some(to)) if length <= SHORT => *to = *from,
            _ => text[end..end + length].copy_from_slice(slice(
                body,
                rewritten,
                segment.start,
                segment.end,
            )),
        }
        end += length;
        text[end] = b',';
        end += usize::from(segment.comma);
        next = segment.next;
    }
    text.truncate(end);
    text
}

// `MAX_LEN` keeps all offsets within 32 bits.
#[allow(clippy::cast_possible_truncation)]
fn offset(index: usize) -> u32 {
    index as u32
}

#[inline]
fn slice<'a>(body: &'a [u8], rewritten: &'a [u8], start: u32, end: u32) -> &'a [u8] {
    let start = start as usize;
    let end = end as usize;
    match start.checked_sub(body.len()) {
        Some(start) => &rewritten[start..end - body.len()],
        None => &body[start..end],
    }
}

/// Returns the number of bytes before the next quote, backslash or control character.
fn unescaped_len(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // The lowest set bit is exact, because a borrow only affects bytes above a match.
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word;
    let mut at = 0;
    while let Some(chunk) = bytes[at..].first_chunk::<8>() {
        let word = u64::from_le_bytes(*chunk);
        let quote = below(word ^ (ONES * u64::from(b'"')), 1);
        let escape = below(word ^ (ONES * u64::from(b'\\')), 1);
        let found = (quote | escape | below(word, 0x20)) & (ONES << 7);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let ends = |&byte: &u8| matches!(byte, b'"' | b'\\' | 0..0x20);
    at + bytes[at..].iter().position(ends).unwrap_or(bytes.len() - at)
}

/// Returns the bytes of a name, and all bytes that follow it.
#[inline(always)]
fn name_from<'a>(body: &'a [u8], rewritten: &'a [u8], start: u32) -> &'a [u8] {
    let start = start as usize;
    body.get(start..).unwrap_or_else(|| &rewritten[start - body.len()..])
}

/// Returns a name's first eight bytes as a number that sorts like the name. The name is the first
/// `length` bytes of `from`.
#[inline(always)]
fn head(from: &[u8], length: u32) -> u64 {
    let bytes = from.first_chunk().copied().unwrap_or_else(|| {
        let mut bytes = [0; 8];
        bytes[..from.len()].copy_from_slice(from);
        bytes
    });
    match length {
        0 => 0,
        1..8 => u64::from_be_bytes(bytes) & (u64::MAX << (64 - 8 * length)),
        _ => u64::from_be_bytes(bytes),
    }
}

/// Writes the shortest form of the string whose content begins at `start`. Returns the offset in
/// `body` after the string.
#[cold]
fn rewrite_string(body: &[u8], start: usize, to: &mut Vec<u8>) -> Option<usize> {
    let mut rest = &body[start..];
    to.push(b'"');
    loop {
        let (same, after) = rest.split_at(unescaped_len(rest));
        to.extend_from_slice(same);
        rest = match after {
            [b'"', rest @ ..] => {
                to.push(b'"');
                return Some(body.len() - rest.len());
            }
            [b'\\', b'/', rest @ ..] => {
                to.push(b'/');
                rest
            }
            [b'\\', b'u', rest @ ..] => {
                let (char, rest) = unicode(rest)?;
                write_char(to, char);
                rest
            }
            [b'\\', code @ (b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't'), rest @ ..] => {
                to.extend_from_slice(&[b'\\', *code]);
                rest
            }
            _ => return None,
        };
    }
}

/// Decodes the escape that follows `\u`, including a surrogate pair.
fn unicode(text: &[u8]) -> Option<(char, &[u8])> {
    let unit = |text: &[u8]| {
        let digits = text.first_chunk::<4>()?;
        digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)?))
    };
    let first = unit(text)?;
    let rest = &text[4..];
    if let 0xd800..0xdc00 = first {
        let rest = rest.strip_prefix(b"\\u")?;
        let second = unit(rest)?.checked_sub(0xdc00).filter(|&second| second < 0x400)?;
        let char = char::from_u32(0x10000 + ((first - 0xd800) << 10) + second)?;
        return Some((char, &rest[4..]));
    }
    Some((char::from_u32(first)?, rest))
}

fn write_char(to: &mut Vec<u8>, char: char) {
    let code = match char {
        '"' | '\\' => char,
        '\u{8}' => 'b',
        '\u{c}' => 'f',
        '\n' => 'n',
        '\r' => 'r',
        '\t' => 't',
        '\0'..' ' => {
            return to.extend_from_slice(format!("\\u{:04x}", u32::from(char)).as_bytes());
        }
        _ => return to.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
    };
    to.extend_from_slice(&[b'\\', code as u8]);
}

/// Writes the canonical form of a number. Returns the offset in `body` after the number, or `None`
/// if its exponent has more than 18 digits.
#[cold]
fn rewrite_number(body: &[u8], start: usize, to: &mut Vec<u8>) -> Option<usize> {
    let digits_of = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (is_negative, rest) = match &body[start..] {
        [b'-', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (whole, mut rest) = rest.split_at(digits_of(rest));
    let mut fraction: &[u8] = b"";
    if let [b'.', after @ ..] = rest {
        (fraction, rest) = after.split_at(digits_of(after));
    }
    let mut power = 0;
    if let [b'e' | b'E', after @ ..] = rest {
        let sign = usize::from(matches!(after, [b'+' | b'-', ..]));
        let end = sign + digits_of(&after[sign..]);
        power = str::from_utf8(&after[..end]).ok().filter(|it| it.len() <= 18)?.parse().ok()?;
        rest = &after[end..];
    }
    if is_negative {
        to.push(b'-');
    }
    let start = to.len();
    to.extend_from_slice(whole);
    to.extend_from_slice(fraction);
    let zeros = to[start..].iter().take_while(|&&digit| digit == b'0').count();
    to.drain(start..start + zeros);
    if to.len() == start {
        // Zero has no sign.
        to.truncate(start - usize::from(is_negative));
        to.push(b'0');
    } else {
        write_point(to, start, power + signed(whole.len()) - signed(zeros));
    }
    Some(body.len() - rest.len())
}

/// Finishes a number whose digits begin at the offset `start`. Its value is 0.DIGITS × 10^`point`.
fn write_point(to: &mut Vec<u8>, start: usize, point: i64) {
    while to.ends_with(b"0") {
        to.pop();
    }
    let digits = to.len() - start;
    let power = point - signed(digits);
    let zeros = |count: i64| usize::try_from(count).ok().filter(|&count| count <= MAX_ZEROS);
    if let Some(after) = zeros(power) {
        to.resize(to.len() + after, b'0');
    } else if let Some(before) = zeros(-point) {
        to.splice(start..start, b"0.".iter().copied().chain(iter::repeat_n(b'0', before)));
    } else if (1..signed(digits)).contains(&point) {
        to.insert(start + usize::try_from(point).unwrap_or(digits), b'.');
    } else {
        // Writing to a vector can't fail.
        let _ = write!(to, "e{power}");
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
