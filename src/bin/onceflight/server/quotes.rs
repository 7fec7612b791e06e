//! Quotes in a URL. Programs write them as they are, and hyper takes no URL with them. So `"` becomes `%22`, which is the same.

use tokio::io::ReadBuf;

/// The first line of a request, as it is read.
#[derive(Default)]
pub struct Quotes {
    in_line: bool,
    /// What was read, and found no room once it had become longer.
    rest: Vec<u8>,
}

impl Quotes {
    /// What comes next is a request's beginning, or isn't.
    pub fn begin(&mut self, is_request: bool) {
        self.in_line = is_request;
    }

    /// Looks at what was read behind `before`.
    pub fn escape(&mut self, into: &mut ReadBuf<'_>, before: usize) {
        if !self.in_line {
            return;
        }
        let read = &into.filled()[before..];
        let line = read.iter().position(|byte| *byte == b'\n');
        self.in_line = line.is_none() && !read.is_empty();
        let (line, others) = read.split_at(line.unwrap_or(read.len()));
        if !line.contains(&b'"') {
            return;
        }
        let parts: Vec<_> = line.split(|byte| *byte == b'"').collect();
        self.rest = [&parts.join(&b"%22"[..]), others].concat();
        into.set_filled(before);
        self.give(into);
    }

    /// Has bytes read once more, and as they are.
    pub fn put_back(&mut self, read: &[u8]) {
        self.in_line = false;
        self.rest = [read, &self.rest].concat();
    }

    /// Gives what was left. Whether there was anything.
    pub fn give(&mut self, into: &mut ReadBuf<'_>) -> bool {
        let len = self.rest.len().min(into.remaining());
        into.put_slice(&self.rest[..len]);
        self.rest.drain(..len);
        len > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_of_the_url_are_written_otherwise() {
        let request = b"GET /a?b={\"c\":\"\"} HTTP/1.1\r\nIf-Match: \"d\"\r\n\r\n";
        for size in [1, 8, 20, 500] {
            let (mut quotes, mut got) = (Quotes::default(), Vec::new());
            quotes.begin(true);
            for piece in request.chunks(size) {
                let mut room = vec![0; size];
                let mut into = ReadBuf::new(&mut room);
                into.put_slice(piece);
                quotes.escape(&mut into, 0);
                got.extend_from_slice(into.filled());
                loop {
                    into.clear();
                    if !quotes.give(&mut into) {
                        break;
                    }
                    got.extend_from_slice(into.filled());
                }
            }
            let expected = "GET /a?b={%22c%22:%22%22} HTTP/1.1\r\nIf-Match: \"d\"\r\n\r\n";
            assert_eq!(String::from_utf8(got).unwrap(), expected, "{size} at once");
        }
    }
}
