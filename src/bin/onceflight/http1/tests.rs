//! Checks that the parsed messages do not depend on how the bytes are split into reads. Both the
//! messages and the splits are random.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use http::HeaderMap;
use tokio::io::{AsyncRead, ReadBuf};

use super::{HeadError, Reader};

use test_support::random::Random;

/// The maximum head size, which corrupted heads sometimes exceed.
const MAX_HEAD: usize = 300;

/// Body fragments that resemble framing or a message.
const FRAGMENTS: [&str; 8] =
    ["a", "\r\n", "\n", "0\r\n\r\n", "5\r\n", "GET / HTTP/1.1\r\n\r\n", "HTTP/1.1 200 OK\r\n", ";"];

#[derive(Debug, PartialEq)]
enum Seen {
    /// The target or the status, and the headers.
    Head(String, HeaderMap),
    /// The data, the trailers, and whether the body was complete.
    Body(Vec<u8>, Option<HeaderMap>, bool),
    Rejected,
}

/// Yields a bounded number of bytes per read, and sometimes `Pending`.
struct SplitReader<'b>(&'b [u8], Option<(Random, u64)>);

impl AsyncRead for SplitReader<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut len = self.0.len().min(into.remaining());
        if let Some((random, max)) = &mut self.1 {
            if random.one_in(4) {
                return Poll::Pending;
            }
            len = len.min(1 + usize::try_from(random.below(*max)).unwrap());
        }
        into.put_slice(self.0.split_off(..len).unwrap());
        Poll::Ready(Ok(()))
    }
}

fn poll_to_completion<T>(mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    loop {
        if let Poll::Ready(poll_to_completion) = poll(&mut Context::from_waker(Waker::noop())) {
            return poll_to_completion;
        }
    }
}

/// Returns everything that a reader parses from a connection.
fn read(stream: SplitReader<'_>, are_requests: bool) -> Vec<Seen> {
    let mut reader = Reader::new(stream, MAX_HEAD);
    let mut seen = Vec::new();
    loop {
        let head = if are_requests {
            poll_to_completion(|cx| reader.poll_request(cx))
                .map(|(it, _)| (it.uri.to_string(), it.headers))
        } else {
            poll_to_completion(|cx| reader.poll_response(cx, false))
                .map(|it| (it.parts.status.as_str().into(), it.parts.headers))
        };
        match head {
            Ok((start, headers)) => seen.push(Seen::Head(start, headers)),
            Err(HeadError::Closed(_)) if reader.unread().is_empty() => return seen,
            Err(_) => break seen.push(Seen::Rejected),
        }
        let mut data = reader.take_body().unwrap_or_default().to_vec();
        let mut trailers = None;
        while let Some(Ok(frame)) = poll_to_completion(|cx| reader.poll_frame(cx)) {
            match frame.into_data() {
                Ok(more) => data.extend_from_slice(&more),
                Err(last) => trailers = last.into_trailers().ok(),
            }
        }
        seen.push(Seen::Body(data, trailers, reader.has_ended()));
        if !reader.has_ended() {
            break;
        }
        reader.shrink_buffer();
    }
    seen
}

/// Appends a valid message to `bytes`, and returns its expected parse.
fn generate(random: &mut Random, is_request: bool, bytes: &mut Vec<u8>) -> [Seen; 2] {
    let start = 200 + random.below(4);
    let end = *random.of(&["\r\n", "\r\n", "\n"]);
    let start = if is_request { format!("/{start}") } else { start.to_string() };
    let line =
        if is_request { format!("PUT {start} HTTP/1.1") } else { format!("HTTP/1.1 {start} A") };
    write!(bytes, "{}{line}{end}", random.of(&["", "", "\r\n", "\n\r\n"])).unwrap();
    let mut headers = HeaderMap::new();
    for _ in 0..random.below(3) {
        let value = "v".repeat(random.index(90));
        write!(bytes, "X-Note:{}{value}{end}", random.of(&["", " ", " \t"])).unwrap();
        headers.append("x-note", value.parse().unwrap());
    }
    let fragment = |random: &mut Random| {
        let times = if random.one_in(200) { 3000 } else { 1 };
        random.of(&FRAGMENTS).repeat(times)
    };
    let fragments: Vec<_> = (0..random.below(5)).map(|_| fragment(random)).collect();
    let data = fragments.concat();
    let mut trailers = None;
    if random.one_in(2) {
        write!(bytes, "Content-Length: {}{end}{end}{data}", data.len()).unwrap();
        headers.insert("content-length", data.len().into());
    } else {
        write!(bytes, "Transfer-Encoding: chunked{end}{end}").unwrap();
        for fragment in fragments {
            let zeros = *random.of(&["", "00"]);
            let extension = random.of(&["", " ;a=\"b;\"", ";0"]);
            write!(bytes, "{zeros}{:x}{extension}\r\n{fragment}\r\n", fragment.len()).unwrap();
        }
        bytes.extend_from_slice(b"0\r\n");
        if random.one_in(3) {
            bytes.extend_from_slice(b"Sum: 7\r\n");
            trailers.insert(HeaderMap::new()).insert("sum", 7.into());
        }
        bytes.extend_from_slice(b"\r\n");
    }
    [Seen::Head(start, headers), Seen::Body(data.into(), trailers, true)]
}

fn corrupt(random: &mut Random, bytes: &mut Vec<u8>) {
    let at = random.index(bytes.len());
    match random.below(8) {
        0 => bytes.truncate(at + 1),
        1 if bytes.len() > 1 => drop(bytes.remove(at)),
        2 => drop(bytes.splice(at..at, vec![b'0'; random.index(2 * MAX_HEAD)])),
        3 | 4 => bytes.insert(at, *random.of(b"\r\n \t\0\x02,;:1f")),
        _ => bytes[at] = *random.of(b"\r\n \t\0\x02,;:1f"),
    }
}

#[test]
fn parsing_is_independent_of_read_sizes() {
    let mut rejected = 0;
    let mut broken = 0;
    for seed in 0..2000 {
        let mut random = Random(seed);
        let mut bytes = Vec::new();
        let are_requests = seed % 2 == 0;
        let count = random.within(1..4);
        let mut expected: Vec<_> =
            (0..count).flat_map(|_| generate(&mut random, are_requests, &mut bytes)).collect();
        if random.percent(70) {
            (0..random.within(1..3)).for_each(|_| corrupt(&mut random, &mut bytes));
            expected = read(SplitReader(&bytes, None), are_requests);
            rejected += usize::from(expected.last() == Some(&Seen::Rejected));
            broken += usize::from(matches!(expected.last(), Some(Seen::Body(.., false))));
        }
        let max = *random.of(&[1, 5, 60, 30_000]);
        let seen = read(SplitReader(&bytes, Some((Random(seed), max))), are_requests);
        assert_eq!(seen, expected, "seed {seed}, reads of {max}: {}", bytes.escape_ascii());
    }
    assert!(rejected > 100 && broken > 100, "{rejected} heads and {broken} bodies were invalid");
}
