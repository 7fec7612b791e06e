//! Marks the HTTP/2 requests whose target has a fragment.
//!
//! hyper removes a fragment without a trace, so `DELETE /invoices/#17.pdf` would delete the folder.
//! [`MarkFragments`] therefore reads the connection's frames before hyper does, and appends the
//! header [`MARKER`] to such a request. Only that request is then rejected, which matters if a load
//! balancer sends the requests of many clients on one connection.
//!
//! All other bytes pass unchanged. That includes invalid frames, which hyper rejects.

use std::io;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

use super::hpack::PathScanner;

pub(super) const MARKER: &str = "onceflight-fragment";

/// [`MARKER`] with an empty value, as an HPACK literal that leaves the dynamic table unchanged.
const MARKER_FIELD: &[u8] = b"\x00\x13onceflight-fragment\x00";

/// The maximum size of a frame's payload, which is the protocol's default.
pub(super) const MAX_FRAME_SIZE: u32 = 16 << 10;

// RFC 9113 defines the following lengths, frame types and flags.
const PREFACE_LEN: usize = 24;
const HEAD_LEN: usize = 9;
const PRIORITY_LEN: usize = 5;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The read half of a connection, starting at the client's preface.
pub(super) struct MarkFragments<R> {
    reader: R,
    /// Bytes that have been received, but that hyper has not read yet.
    buffer: BytesMut,
    /// How many bytes precede the next frame to inspect. Some may not have been received yet.
    inspected: usize,
    /// The incomplete header block. hyper limits its size, because it reads the same frames.
    block: Vec<u8>,
    scanner: PathScanner,
}

impl<R> MarkFragments<R> {
    pub fn new(reader: R) -> Self {
        Self {
            reader,
            buffer: BytesMut::new(),
            inspected: PREFACE_LEN,
            block: Vec::new(),
            scanner: PathScanner::default(),
        }
    }

    /// Inspects the frame at the start of the buffer, and returns the number of bytes to pass on.
    /// Returns `None` if more of the frame is needed.
    fn inspect_frame(&mut self) -> Option<usize> {
        let head = FrameHead::decode(self.buffer.first_chunk()?);
        let frame_len = HEAD_LEN + head.len;
        if !matches!(head.kind, HEADERS | CONTINUATION) || head.len > MAX_FRAME_SIZE as usize {
            return Some(frame_len);
        }
        let payload = self.buffer.get(HEAD_LEN..frame_len)?;
        self.block.extend_from_slice(head.header_bytes(payload).unwrap_or_default());
        if head.has(END_HEADERS)
            && self.scanner.has_fragment(&mem::take(&mut self.block)) == Some(true)
        {
            return Some(self.append_marker(head));
        }
        Some(frame_len)
    }

    /// Continues the frame at the start of the buffer with one that has the marker. Returns the
    /// length of both frames.
    fn append_marker(&mut self, head: FrameHead) -> usize {
        let later_frames = self.buffer.split_off(HEAD_LEN + head.len);
        FrameHead { flags: head.flags & !END_HEADERS, ..head }.encode(&mut self.buffer[..]);
        FrameHead { len: MARKER_FIELD.len(), kind: CONTINUATION, flags: END_HEADERS, ..head }
            .encode(&mut self.buffer);
        self.buffer.put_slice(MARKER_FIELD);
        let len = self.buffer.len();
        self.buffer.put_slice(&later_frames);
        len
    }

    /// Moves as many bytes as possible from the buffer to `output`.
    fn drain_into(&mut self, output: &mut ReadBuf<'_>) {
        while !self.buffer.is_empty() && output.remaining() > 0 {
            if self.inspected == 0 {
                let Some(len) = self.inspect_frame() else { return };
                self.inspected = len;
            }
            let len = self.inspected.min(self.buffer.len()).min(output.remaining());
            output.put_slice(&self.buffer[..len]);
            self.buffer.advance(len);
            self.inspected -= len;
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for MarkFragments<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = output.filled().len();
        loop {
            self.drain_into(output);
            if output.filled().len() > start {
                return Poll::Ready(Ok(()));
            }
            // Reading through `output` keeps the buffer as small as the client's requests.
            ready!(Pin::new(&mut self.reader).poll_read(cx, output))?;
            let received = &output.filled()[start..];
            if received.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.buffer.extend_from_slice(received);
            output.set_filled(start);
        }
    }
}

#[derive(Clone, Copy)]
struct FrameHead {
    /// The length of the payload.
    len: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl FrameHead {
    fn decode(bytes: &[u8; HEAD_LEN]) -> Self {
        let [high, middle, low, kind, flags, stream @ ..] = *bytes;
        Self { len: u32::from_be_bytes([0, high, middle, low]) as usize, kind, flags, stream }
    }

    fn encode(self, mut output: impl BufMut) {
        let [.., high, middle, low] = self.len.to_be_bytes();
        output.put_slice(&[high, middle, low, self.kind, self.flags]);
        output.put_slice(&self.stream);
    }

    fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload without its padding and priority, or `None` if it is too short.
    fn header_bytes(self, mut payload: &[u8]) -> Option<&[u8]> {
        if self.kind == CONTINUATION {
            return Some(payload);
        }
        let padding = if self.has(PADDED) { *payload.split_off_first()? } else { 0 };
        let start = if self.has(PRIORITY) { PRIORITY_LEN } else { 0 };
        payload.get(start..payload.len().checked_sub(padding.into())?)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    const DATA: u8 = 0x0;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        FrameHead { len: payload.len(), kind, flags, stream: [0, 0, 0, 1] }.encode(&mut frame);
        frame.extend_from_slice(payload);
        frame
    }

    /// Checks the output for reads of every size.
    #[track_caller]
    fn assert_output(input: &[Vec<u8>], expected: &[Vec<u8>]) {
        let input = [vec![0; PREFACE_LEN], input.concat()].concat();
        for read_size in 1..=input.len() {
            let mut reader = MarkFragments::new(&input[..]);
            let mut chunk = vec![0; read_size];
            let mut output = Vec::new();
            while let len @ 1.. = reader.read(&mut chunk).now_or_never().unwrap().unwrap() {
                output.extend_from_slice(&chunk[..len]);
            }
            assert_eq!(output[PREFACE_LEN..], expected.concat(), "reads of {read_size} bytes");
        }
    }

    #[test]
    fn other_frames_are_unchanged() {
        let frames = [
            frame(HEADERS, END_HEADERS, b"\x04\x02/7"),
            frame(DATA, 0, &frame(HEADERS, END_HEADERS, b"\x04\x02/#")),
            frame(HEADERS, END_HEADERS | PADDED, b"\x04\x84\x04\x02/#"),
            frame(HEADERS, END_HEADERS | PADDED | PRIORITY, b"\x09"),
            frame(DATA, 0, b""),
        ];
        assert_output(&frames, &frames);
    }

    #[test]
    fn marker_follows_the_last_frame_of_the_block() {
        let first = frame(HEADERS, PADDED | PRIORITY, b"\x02\0\0\0\0\x10\x04\x03/\0\0");
        let body = frame(DATA, 0, b"tea");
        let marker = frame(CONTINUATION, END_HEADERS, MARKER_FIELD);
        assert_output(
            &[first.clone(), frame(CONTINUATION, END_HEADERS, b"#7"), body.clone()],
            &[first, frame(CONTINUATION, 0, b"#7"), marker, body],
        );
    }

    #[test]
    fn oversized_frame_is_not_buffered() {
        let mut start = frame(HEADERS, 0, &vec![0; MAX_FRAME_SIZE as usize + 1]);
        start.truncate(HEAD_LEN + 1);
        let frames = [start];
        assert_output(&frames, &frames);
    }
}
