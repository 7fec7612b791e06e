//! Decodes bodies. Chunked encoding is parsed strictly (RFC 9112, 7.1): each line must end in CRLF,
//! and must contain nothing that another parser could treat as a line ending.

use std::io;
use std::mem;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;

use super::syntax::{Framing, is_text, number};

/// The maximum size in bytes of a chunk-size line, and of all trailers together.
const MAX_LINE: usize = 16 << 10;

/// The decoder's state, named after the input that it expects.
#[derive(Debug, Default)]
pub enum Decoder {
    /// The number of body bytes that remain to be read. The number is never zero.
    Length(u64),
    UntilClose,
    Size,
    /// The number of bytes that remain to be read in the current chunk. The number is never zero.
    Chunk(u64),
    ChunkEnd,
    /// The trailers that have been read, and the number of bytes that further trailers may take.
    Trailers(Box<HeaderMap>, usize),
    #[default]
    Ended,
    /// The framing was invalid, so the end of the body is unknown.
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

    /// Takes the next frame from `read`. Returns `None` if the body has ended or needs more input.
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
                Self::Broken => return Err("the body has already failed"),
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
                // The first byte is checked without waiting for the rest of the line. Otherwise,
                // while the decoder waits, the proxy could forward the head of an invalid request
                // to the backend.
                Self::Size if !read[0].is_ascii_hexdigit() => return Err("a chunk has no size"),
                Self::Size => {
                    let Some(line) = line(read, MAX_LINE)? else { return Ok(None) };
                    let digits = line.split(|byte| *byte == b';').next().unwrap_or_default();
                    *self = match number(digits.trim_ascii_end(), 16) {
                        None => return Err("a chunk has no size"),
                        Some(0) => Self::Trailers(Box::default(), MAX_LINE),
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
                    let (name, value) = trailer(&line).ok_or("a trailer is malformed")?;
                    trailers.try_append(name, value).map_err(|_| "there are too many trailers")?;
                }
            }
        }
    }
}

/// Takes a line of at most `max` bytes, and returns it without its CRLF.
fn line(read: &mut Bytes, max: usize) -> Result<Option<Bytes>, &'static str> {
    let Some(end) = memchr::memchr(b'\n', &read[..read.len().min(max)]) else {
        return if read.len() < max {
            Ok(None)
        } else {
            Err("a chunk header or trailer is too long")
        };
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

    /// Returns the body's data followed by its trailers, and the bytes after the body. Returns
    /// `None` if the body is invalid or incomplete.
    fn decoded(bytes: &str, read_size: usize) -> Option<(String, String)> {
        let mut decoder = Decoder::Size;
        let mut read = Bytes::new();
        let mut text = String::new();
        for part in bytes.as_bytes().chunks(read_size) {
            read = [&read[..], part].concat().into();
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
    fn decoding_is_independent_of_read_sizes() {
        for (bytes, text) in [
            ("0\r\n\r\n", ""),
            ("2\r\nab\r\n00A \t;a=\"b;\"\r\n0\r\n\r\n12345\r\n0;c\r\n\r\n", "ab0\r\n\r\n12345"),
            ("1\r\na\r\n0\r\nSum:  7 \r\nsum:\r\n\r\n", r#"a{"sum": "7", "sum": ""}"#),
        ] {
            for read_size in 1..=bytes.len() + 3 {
                let expected = Some((text.into(), "GET".into()));
                assert_eq!(decoded(&format!("{bytes}GET"), read_size), expected, "{bytes:?}");
            }
        }
    }

    #[test]
    fn ambiguous_chunks_are_rejected() {
        let long = format!("1;{}\r\na\r\n0\r\n\r\n", "x".repeat(MAX_LINE));
        let many = format!("0\r\n{}\r\n", "a: b\r\n".repeat(MAX_LINE / 6 + 1));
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
            for read_size in [1 + bytes.len() / 100, 7 + bytes.len() / 100, bytes.len()] {
                assert_eq!(decoded(bytes, read_size), None, "{bytes:?}");
            }
        }
    }
}
