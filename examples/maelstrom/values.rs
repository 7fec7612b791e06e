//! Reads a stream of JSON values, regardless of how they are split into lines.
//!
//! Whitespace and byte-order marks are allowed between values. After a malformed or oversized
//! value, reading resumes at the next `{` that starts a line or follows a `}`. That may be inside
//! the malformed value, in which case the fragment is reported separately for having no `body`.

use std::io::{self, BufRead, Read};

use serde_json::{Deserializer, Value};

/// Maximum size of a value, in bytes.
pub const MAX_LEN: usize = 1 << 20;

/// Maximum number of characters of a malformed line to quote in an error.
const MAX_QUOTED: usize = 100;

/// A reader of consecutive JSON values.
pub struct Values<R> {
    input: R,
    /// Buffered input, including at least the current value.
    bytes: Vec<u8>,
    /// Index in `bytes` of the current value's first byte.
    start: usize,
    /// Index in `bytes` of the next byte for the parser.
    at: usize,
    /// The line on which the current value starts, counted from 1.
    line: usize,
    /// Whether the value at `start` is malformed and must be skipped.
    broken: bool,
}

impl<R: BufRead> Values<R> {
    pub fn new(input: R) -> Self {
        Self { input, bytes: Vec::new(), start: 0, at: 0, line: 1, broken: false }
    }

    /// Returns the next value or parse error with its line number, as soon as the value is
    /// complete. Returns `None` at the end of the input.
    pub fn next(&mut self) -> io::Result<Option<(usize, Result<Value, String>)>> {
        if self.broken {
            let mut begins = false;
            self.skip(|byte| {
                let found = begins && byte == b'{';
                begins = byte == b'\n' || byte == b'}' || begins && byte.is_ascii_whitespace();
                !found
            })?;
            self.broken = false;
        }
        self.skip(|byte| byte.is_ascii_whitespace() || "\u{feff}".as_bytes().contains(&byte))?;

        let line = self.line;
        let mut values = Deserializer::from_reader(&mut *self).into_iter();
        let value = values.next();
        let len = values.byte_offset();
        match value {
            None => Ok(None),
            Some(Ok(value)) => {
                let end = self.start + len;
                self.line += lines(&self.bytes[self.start..end]);
                self.start = end;
                Ok(Some((line, Ok(value))))
            }
            Some(Err(error)) if error.is_io() => Err(error.into()),
            Some(Err(error)) => {
                self.broken = true;
                let (offset, reason) = reason(&self.bytes[self.start..self.at], &error);
                Ok(Some((line + offset, Err(reason))))
            }
        }
    }

    /// Advances `start` past the bytes that `skips` accepts.
    fn skip(&mut self, mut skips: impl FnMut(u8) -> bool) -> io::Result<()> {
        self.at = self.start;
        while let Some(byte) = self.peek()?
            && skips(byte)
        {
            self.line += lines(&[byte]);
            self.start += 1;
            self.at = self.start;
        }
        Ok(())
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        if self.at == self.bytes.len() {
            self.bytes.drain(..self.start);
            (self.at, self.start) = (self.at - self.start, 0);
            let more = self.input.fill_buf()?;
            self.bytes.extend_from_slice(more);
            let len = more.len();
            self.input.consume(len);
        }
        Ok(self.bytes.get(self.at).copied())
    }
}

fn lines(bytes: &[u8]) -> usize {
    bytes.split(|byte| *byte == b'\n').count() - 1
}

/// Returns the error's line offset within the value, and a description.
fn reason(seen: &[u8], error: &serde_json::Error) -> (usize, String) {
    if seen.len() >= MAX_LEN {
        return (0, format!("a value of more than {MAX_LEN} bytes"));
    }
    if seen.starts_with(b"\xff") || seen.starts_with(b"\xfe") {
        return (0, "the input isn't UTF-8; if it is UTF-16, save it as UTF-8".into());
    }
    // Column 0 refers to the end of the previous line.
    let (offset, end) = match (error.line(), error.column()) {
        (line, 0) => (line.saturating_sub(2), usize::MAX),
        (line, column) => (line - 1, column),
    };
    let line = seen.split(|byte| *byte == b'\n').nth(offset).unwrap_or_default();
    let line = String::from_utf8_lossy(&line[..end.min(line.len())]);
    let hidden = line.chars().count().saturating_sub(MAX_QUOTED);
    let shown: String = line.chars().skip(hidden).collect();
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(&*text, |(message, _)| message);
    (offset, format!("{message}: {}", shown.replace(char::is_control, " ")))
}

/// Feeds the parser one byte at a time, up to `MAX_LEN` bytes per value.
impl<R: BufRead> Read for Values<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at - self.start >= MAX_LEN {
            return Ok(0);
        }
        let (Some(byte), Some(first)) = (self.peek()?, into.first_mut()) else { return Ok(0) };
        *first = byte;
        self.at += 1;
        Ok(1)
    }
}
