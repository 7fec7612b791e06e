//! A body from its bytes. Chunks are read strictly (RFC 9112, 7.1): each line ends in CRLF, and has nothing that another reader
//! could take for an end.

use std::io;
use std::mem;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;

use super::syntax::{Framing, is_text, number};

/// The longest line with a chunk's size, and the most that all trailers take, in bytes.
const MOST: usize = 16 << 10;

/// What comes next.
#[derive(Debug, Default)]
pub enum Decoder {
    /// So many bytes, and at least one.
    Length(u64),
    UntilClose,
    Size,
    /// So many bytes of a chunk, and at least one.
    Chunk(u64),
    ChunkEnd,
    /// Those so far, and the bytes that are left for more.
    Trailers(Box<HeaderMap>, usize),
    #[default]
    Ended,
    /// Nobody knows where the body ends.
    Broken,
}

impl Decoder {
    pub fn new(framing: Framing) -> Self {
        match framing {
            Framing::Length(0) => Self::Ended,
            Framing::Length(len) => Self::Length(len),
            Framing::Chunks => Self::Size,
            Framing::UntilClose => Self::UntilClose,
        }
    }

    /// Takes the next frame from `read`. `None`: the body has ended, or more has to come.
    pub fn next(&mut self, read: &mut Bytes) -> io::Result<Option<Frame<Bytes>>> {
        let frame = self.decode(read);
        if frame.is_err() {
            *self = Self::Broken;
        }
        frame.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
    }

    fn decode(&mut self, read: &mut Bytes) -> Result<Option<Frame<Bytes>>, &'static str> {
        loop {
            match self {
                Self::Broken => return Err("the body is broken"),
                Self::Ended => return Ok(None),
                _ if read.is_empty() => return Ok(None),
                Self::UntilClose => return Ok(Some(Frame::data(mem::take(read)))),
                Self::Length(left) | Self::Chunk(left) => {
                    let len = usize::try_from(*left).unwrap_or(usize::MAX).min(read.len());
                    *left -= len as u64;
                    match self {
                        Self::Length(0) => *self = Self::Ended,
                        Self::Chunk(0) => *self = Self::ChunkEnd,
                        _ => {}
                    }
                    return Ok(Some(Frame::data(read.split_to(len))));
                }
                // At once, so that the backend doesn't get the head while the end of the line is waited for.
                Self::Size if !read[0].is_ascii_hexdigit() => return Err("a chunk has no size"),
                Self::Size => {
                    let Some(line) = line(read, MOST)? else { return Ok(None) };
                    let digits = line.split(|byte| *byte == b';').next().unwrap_or_default();
                    *self = match number(digits.trim_ascii_end(), 16) {
                        None => return Err("a chunk has no size"),
                        Some(0) => Self::Trailers(Box::default(), MOST),
                        Some(len) => Self::Chunk(len),
                    };
                }
                Self::ChunkEnd => match read[..] {
                    [b'\r'] => return Ok(None),
                    [b'\r', b'\n', ..] => {
                        read.advance(2);
                        *self = Self::Size;
                    }
                    _ => return Err("a chunk is longer than its size"),
                },
                Self::Trailers(trailers, left) => {
                    let Some(line) = line(read, *left)? else { return Ok(None) };
                    if line.is_empty() {
                        let trailers = mem::take(&mut **trailers);
                        *self = Self::Ended;
                        return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                    }
                    *left -= line.len() + 2;
                    let (name, value) = trailer(&line).ok_or("a trailer can't be read")?;
                    trailers.try_append(name, value).map_err(|_| "there are too many trailers")?;
                }
            }
        }
    }
}

/// Takes a line of at most so many bytes, and returns it without its end.
fn line(read: &mut Bytes, most: usize) -> Result<Option<Bytes>, &'static str> {
    let Some(end) = memchr::memchr(b'\n', &read[..read.len().min(most)]) else {
        return if read.len() < most { Ok(None) } else { Err("a line of the body is too long") };
    };
    if !read[..end].strip_suffix(b"\r").is_some_and(is_text) {
        return Err("a line of the body has a control character, or doesn't end in CRLF");
    }
    let line = read.split_to(end - 1);
    read.advance(2);
    Ok(Some(line))
}

fn trailer(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    let name = HeaderName::from_bytes(&line[..colon]).ok()?;
    Some((name, HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The data and the trailers, and what is left behind the body. `None`: it is refused, or has no end.
    fn decoded(bytes: &str, at_once: usize) -> Option<(String, String)> {
        let (mut decoder, mut read, mut text) = (Decoder::Size, Bytes::new(), String::new());
        for piece in bytes.as_bytes().chunks(at_once) {
            read = [&read[..], piece].concat().into();
            while let Some(frame) = decoder.next(&mut read).ok()? {
                let more = match frame.into_data() {
                    Ok(data) => String::from_utf8(data.into()).unwrap(),
                    Err(last) => format!("{:?}", last.trailers_ref().unwrap()),
                };
                text += &more;
            }
        }
        matches!(decoder, Decoder::Ended).then(|| (text, String::from_utf8(read.into()).unwrap()))
    }

    #[test]
    fn chunks_are_the_same_however_they_are_cut() {
        for (bytes, text) in [
            ("0\r\n\r\n", ""),
            ("2\r\nab\r\n00A \t;a=\"b;\"\r\n0\r\n\r\n12345\r\n0;c\r\n\r\n", "ab0\r\n\r\n12345"),
            ("1\r\na\r\n0\r\nSum:  7 \r\nsum:\r\n\r\n", r#"a{"sum": "7", "sum": ""}"#),
        ] {
            for at_once in 1..=bytes.len() + 3 {
                let expected = Some((text.into(), "GET".into()));
                assert_eq!(decoded(&format!("{bytes}GET"), at_once), expected, "{bytes:?}");
            }
        }
    }

    #[test]
    fn chunks_that_another_reader_could_end_elsewhere_are_refused() {
        let long = format!("1;{}\r\na\r\n0\r\n\r\n", "x".repeat(MOST));
        let many = format!("0\r\n{}\r\n", "a: b\r\n".repeat(MOST / 6 + 1));
        for bytes in [
            "\r\n\r\n",
            " 0\r\n\r\n",
            ";0\r\n\r\n",
            "0\n\r\n",
            "0\r\n\n",
            "0\r\r\n\r\n",
            "0\x0c\r\n\r\n",
            "0_0\r\n\r\n",
            "10000000000000000\r\n\r\n",
            "1;a\nb\r\nc\r\n0\r\n\r\n",
            "1;a\rb\r\nc\r\n0\r\n\r\n",
            "1\r\na\n0\r\n\r\n",
            "1\r\naxx0\r\n\r\n",
            "0\r\na: b\n\r\n",
            "0\r\na: b\r\n c\r\n\r\n",
            "0\r\nGET / HTTP/1.1\r\n\r\n",
            &long,
            &many,
        ] {
            for at_once in [1 + bytes.len() / 100, 7 + bytes.len() / 100, bytes.len()] {
                assert_eq!(decoded(bytes, at_once), None, "{bytes:?}");
            }
        }
    }
}
