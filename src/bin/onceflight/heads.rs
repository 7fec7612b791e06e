//! Sees that no response loses a header that it can't do without.
//!
//! hyper leaves out a header that it can't read, such as one with a control character, and reads the rest. Without these few,
//! the response would end elsewhere, and its rest would answer the next request, or others would get what isn't for them. A response
//! that loses a cookie goes on, for its own client.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::HeaderName;

const NEEDED: [&str; 4] = ["cache-control", "content-length", "transfer-encoding", "vary"];

const SET_COOKIE: &str = "set-cookie";

/// What is known of the next response's head on a connection.
#[derive(Clone, Default)]
pub struct Due(Arc<Head>);

#[derive(Default)]
struct Head {
    /// It is what comes next.
    is_due: AtomicBool,
    lost_cookie: AtomicBool,
}

impl Due {
    /// A request is being sent.
    pub fn expect(&self) {
        self.0.lost_cookie.store(false, Relaxed);
        self.0.is_due.store(true, Relaxed);
    }

    /// Whether the response had a cookie that can't be read.
    pub fn lost_cookie(&self) -> bool {
        self.0.lost_cookie.load(Relaxed)
    }
}

/// The heads on one connection, line by line.
pub struct Heads {
    due: Due,
    /// What has come of a line that hasn't ended.
    line: Vec<u8>,
    /// Lines of this head before that one.
    count: usize,
    /// Another head follows this one.
    is_interim: bool,
    /// The header that the latest line belongs to is one of those few.
    is_needed: bool,
    is_cookie: bool,
}

impl Heads {
    pub fn new(due: Due) -> Self {
        let (line, is_interim, is_needed, is_cookie) = Default::default();
        Self { due, line, count: 0, is_interim, is_needed, is_cookie }
    }

    /// Looks at what was read from the connection.
    ///
    /// # Errors
    /// One of those headers can't be read.
    pub fn check(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        // Of a body, not even the lines are looked for.
        while self.due.0.is_due.load(Relaxed) && !bytes.is_empty() {
            let end = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
            let (piece, rest) = bytes.split_at(end);
            bytes = rest;
            if self.line.is_empty()
                && let Some(line) = piece.strip_suffix(b"\r\n")
            {
                self.see(line)?;
                continue;
            }
            self.line.extend_from_slice(piece);
            if self.line.ends_with(b"\n") {
                let mut line = std::mem::take(&mut self.line);
                self.see(line.strip_suffix(b"\r\n").unwrap_or(&line[..line.len() - 1]))?;
                line.clear();
                self.line = line;
            }
        }
        Ok(())
    }

    fn see(&mut self, line: &[u8]) -> io::Result<()> {
        match (self.count, line) {
            (0, []) => return Ok(()),
            (0, status) => {
                let code = status.get(9..12).unwrap_or_default();
                self.is_interim = code.starts_with(b"1") && code != b"101";
            }
            (_, []) => {
                self.count = 0;
                self.due.0.is_due.store(self.is_interim, Relaxed);
                return Ok(());
            }
            (count, line) => {
                let goes_on = count > 1 && matches!(line[0], b' ' | b'\t');
                if !goes_on {
                    self.is_needed = NEEDED.iter().any(|name| resembles(line, name));
                    self.is_cookie = resembles(line, SET_COOKIE);
                }
                let is_lost = (self.is_needed || self.is_cookie)
                    && !(is_text(line) && (goes_on || has_name(line)));
                if is_lost && self.is_cookie {
                    self.due.0.lost_cookie.store(true, Relaxed);
                } else if is_lost {
                    let why = format!("a header can't be read: {}", line.escape_ascii());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
                }
            }
        }
        self.count += 1;
        Ok(())
    }
}

/// Whether a line begins with that name, whatever else is in between.
fn resembles(line: &[u8], name: &str) -> bool {
    let mut letters = line.iter().filter(|byte| byte.is_ascii_alphanumeric() || **byte == b'-');
    name.bytes().all(|byte| letters.next().is_some_and(|it| it.eq_ignore_ascii_case(&byte)))
}

fn is_text(line: &[u8]) -> bool {
    line.iter().all(|byte| !byte.is_ascii_control() || *byte == b'\t')
}

fn has_name(line: &[u8]) -> bool {
    let colon = line.iter().position(|byte| *byte == b':');
    colon.is_some_and(|end| HeaderName::from_bytes(line[..end].trim_ascii_end()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_that_a_response_needs_cant_vanish() {
        for (reads, head) in [
            (true, "Content-Length: 5\r\nX-Note: a\x02b\r\n"),
            (true, "Content-Length : 5\r\nCache-Control\t: private\n"),
            (true, "X-Note: a\r\n Content-Length \x02\r\n"),
            (true, "Cache-Control: max-age=1,\r\n\tprivate\r\n"),
            (true, "Set-Cookie: session=a\x02b\r\n"),
            (false, "Content-Length: 5\x02\r\n"),
            (false, "Content-Length 5\r\n"),
            (false, " Content-Length: 5\r\n"),
            (false, "\tTransfer-Encoding: chunked\r\n"),
            (false, "X-Note: a\r\ntransfer-encoding\x0b: chunked\r\n"),
            (false, "Cache-Control: max-age=1,\r\n private\x02\r\n"),
        ] {
            let answer =
                format!("HTTP/1.1 103 Early Hints\r\n\r\n\r\nHTTP/1.1 200 OK\r\n{head}\r\n");
            let body = b"Content-Length\x02\r\n";
            for size in [1, 7, answer.len()] {
                let due = Due::default();
                let mut heads = Heads::new(due.clone());
                // The second on the connection is looked at, too.
                for _ in 0..2 {
                    due.expect();
                    let read = answer.as_bytes().chunks(size).try_for_each(|it| heads.check(it));
                    assert_eq!(read.is_ok(), reads, "{head:?}, {size} at once");
                    if !reads {
                        break;
                    }
                    heads.check(body).unwrap();
                    assert_eq!(due.lost_cookie(), head.starts_with("Set-Cookie"), "{head:?}");
                }
            }
        }
    }
}
