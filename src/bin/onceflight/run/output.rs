//! What a job writes: pieces of its two streams, in the order in which they were read.
//!
//! Each piece knows how many bytes came before it. So a reader sees where something was left out, and can go on in the store's copy from
//! where a spool has ended. As bytes, a piece is a [`Head`] and its content.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;

use super::exit::say;
use super::record::Run;
use super::system;

/// So many bytes of output the store gets.
pub const MOST: usize = 16 << 20;

/// So many bytes a piece has at most.
pub const PIECE: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Out = 1,
    Err = 2,
}

impl Stream {
    pub fn of(kind: u8) -> Option<Self> {
        [Self::Out, Self::Err].into_iter().find(|stream| *stream as u8 == kind)
    }

    /// This process's own, without a buffer.
    pub fn open(self) -> io::Result<File> {
        match self {
            Self::Out => io::stdout().as_fd().try_clone_to_owned(),
            Self::Err => io::stderr().as_fd().try_clone_to_owned(),
        }
        .map(File::from)
    }
}

/// Writes all of it, even if another program has made the file non-blocking.
pub fn write_all(mut to: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) => match error.kind() {
                io::ErrorKind::Interrupted => {}
                io::ErrorKind::WouldBlock => system::wait_for_room(to.as_fd())?,
                kind => {
                    let why = format!("the command's output can't be written: {error}");
                    return Err(io::Error::new(kind, why));
                }
            },
        }
    }
    Ok(())
}

/// What stands before the content of a piece: one byte, eight and four, the least significant first.
pub struct Head {
    pub kind: u8,
    pub at: u64,
    pub len: usize,
}

impl Head {
    pub const LEN: usize = 13;

    pub fn encode(kind: u8, at: u64, content: &[u8], to: &mut Vec<u8>) {
        let len = u32::try_from(content.len()).expect("pieces are short");
        to.push(kind);
        to.extend(at.to_le_bytes());
        to.extend(len.to_le_bytes());
        to.extend_from_slice(content);
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&kind, rest) = bytes.split_first()?;
        let (at, rest) = rest.split_first_chunk()?;
        let (at, len) =
            (u64::from_le_bytes(*at), u32::from_le_bytes(*rest.first_chunk()?) as usize);
        (len <= PIECE && at < u64::MAX / 2).then_some(Self { kind, at, len })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    pub stream: Stream,
    pub at: u64,
    pub bytes: Vec<u8>,
}

impl Piece {
    fn end(&self) -> u64 {
        self.at + self.bytes.len() as u64
    }

    /// How many of its bytes come before that place in the output.
    fn before(&self, place: u64) -> usize {
        usize::try_from(place.saturating_sub(self.at)).unwrap_or(usize::MAX).min(self.bytes.len())
    }
}

/// All of an output, or its beginning and its end.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Output {
    pieces: Vec<Piece>,
}

impl Output {
    /// How many bytes the job has written.
    pub fn end(&self) -> u64 {
        self.pieces.last().map_or(0, Piece::end)
    }

    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        const STEP: u64 = 4 << 20;
        let at = self.end();
        match self.pieces.last_mut() {
            Some(last) if last.stream == stream && last.bytes.len() + bytes.len() <= PIECE => {
                last.bytes.extend_from_slice(bytes);
            }
            _ => self.pieces.push(Piece { stream, at, bytes: bytes.into() }),
        }
        if at / STEP != self.end() / STEP {
            self.shorten(MOST);
        }
    }

    /// Drops the middle, so that at most so many bytes stay.
    pub fn shorten(&mut self, most: usize) {
        let half = most as u64 / 2;
        let middle = half..self.end().saturating_sub(half);
        if middle.is_empty() {
            return;
        }
        for piece in std::mem::take(&mut self.pieces) {
            let (from, to) = (piece.before(middle.start), piece.before(middle.end));
            if from == to {
                self.pieces.push(piece);
                continue;
            }
            for part in [0..from, to..piece.bytes.len()].into_iter().filter(|it| !it.is_empty()) {
                let at = piece.at + part.start as u64;
                self.pieces.push(Piece { at, bytes: piece.bytes[part].into(), ..piece });
            }
        }
    }

    pub fn encode(&self, to: &mut Vec<u8>) {
        for piece in &self.pieces {
            Head::encode(piece.stream as u8, piece.at, &piece.bytes, to);
        }
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let Head { kind, at, len } = Head::decode(bytes)?;
            let (content, rest) = bytes[Head::LEN..].split_at_checked(len)?;
            pieces.push(Piece { stream: Stream::of(kind)?, at, bytes: content.into() });
            bytes = rest;
        }
        Some(Self { pieces })
    }
}

/// Shows the output of one run, each byte once.
pub struct Screen {
    out: File,
    err: File,
    shown: u64,
    /// The number of bytes written to stdout, out of `shown`.
    stdout_len: u64,
    has_gap: bool,
}

impl Screen {
    pub fn new() -> io::Result<Self> {
        let (out, err) = (Stream::Out.open()?, Stream::Err.open()?);
        Ok(Self { out, err, shown: 0, stdout_len: 0, has_gap: false })
    }

    pub fn show(&mut self, piece: &Piece) -> io::Result<()> {
        if piece.at > self.shown {
            let missing = piece.at - self.shown;
            self.has_gap = true;
            say(format_args!(
                "{missing} bytes of output are left out here: the store has its beginning and end"
            ));
        }
        let to = if piece.stream == Stream::Out { &self.out } else { &self.err };
        let new = &piece.bytes[piece.before(self.shown)..];
        write_all(to, new)?;
        if piece.stream == Stream::Out {
            self.stdout_len += new.len() as u64;
        }
        self.shown = self.shown.max(piece.end());
        Ok(())
    }

    pub fn show_all(&mut self, output: &Output) -> io::Result<()> {
        output.pieces.iter().try_for_each(|piece| self.show(piece))
    }

    /// Returns the cause if the stdout of a finished run was not shown completely. A gap that
    /// affects only stderr does not count.
    pub fn missing_stdout(&self, run: &Run) -> Option<&'static str> {
        if !run.is_captured {
            return Some("the job ran with --no-capture, so its output was not stored");
        }
        let is_truncated = self.has_gap && run.stdout_len != Some(self.stdout_len);
        is_truncated.then_some("stdout is truncated, because it was too large for the store")
    }

    /// What comes from now on is another run's.
    pub fn begin_anew(&mut self) {
        (self.stdout_len, self.has_gap) = (0, false);
        if std::mem::take(&mut self.shown) > 0 {
            say("that run has no result; the output begins anew");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_output_has_its_beginning_and_end() {
        let mut output = Output::default();
        output.push(Stream::Out, b"ab");
        output.push(Stream::Out, b"cd");
        output.push(Stream::Err, b"efghi");
        output.shorten(10);
        assert_eq!(output.pieces.len(), 2);
        output.shorten(6);
        let piece = |stream, at, bytes: &[u8]| Piece { stream, at, bytes: bytes.into() };
        assert_eq!(output.pieces, [piece(Stream::Out, 0, b"abc"), piece(Stream::Err, 6, b"ghi")]);
    }

    #[test]
    fn bytes_that_break_off_are_no_output() {
        let (mut output, mut bytes) = (Output::default(), Vec::new());
        output.push(Stream::Err, b"\0\xff");
        output.encode(&mut bytes);
        assert_eq!(Output::decode(&bytes), Some(output));
        assert!((1..bytes.len()).all(|len| Output::decode(&bytes[..len]).is_none()));
    }
}
