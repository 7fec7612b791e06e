//! Searches a page for an idempotency key, chunk by chunk.
//!
//! A key can't be distinguished from other text, so the search looks for its name:
//! `idempotency_key`, `Idempotency-Key` or `idempotencyKey`, ignoring case. The only exception is
//! the documented script for forms. That script contains the name but no key, because it generates
//! the key in the browser.

use std::io::{self, Write};

use ::http::HeaderMap;
use ::http::header::CONTENT_ENCODING;
use flate2::write::MultiGzDecoder;

const WORD: &[u8] = b"idempotency";

/// The documented form script, from the generation of the key up to [`WORD`]. Whitespace is
/// ignored.
const SCRIPT: &[u8] = br#"
var draw = () => "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx" // a UUID; crypto.randomUUID needs HTTPS
  .replace(/x/g, () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16));
var orderKey = (sessionStorage[address] ??= draw()); // also after a reload
form.onsubmit = async event => {
  event.preventDefault();
  const headers = { "Idempotency"#;

/// The text that follows [`WORD`] in the script.
const SCRIPT_REST: &[u8] = br#"-Key": orderKey,"#;

/// Number of bytes that are retained for the next chunk. This is enough to hold [`SCRIPT`] with any
/// usual indentation.
const OVERLAP: usize = 2048;

/// The result of searching a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    /// The whole page was searched, and doesn't mention an idempotency key.
    WithoutKey,
    WithKey,
    /// The page has an unsupported encoding.
    Encoded,
    /// The page is too long or too slow, or its gzip data is corrupt.
    Unsearchable,
    /// The body failed before its end.
    Broken,
    /// The page doesn't fit in memory.
    OutOfMemory,
}

pub(super) struct Search {
    input: Input,
    /// The number of chunks that were searched. `len` is their total length.
    chunks: usize,
    len: usize,
}

enum Input {
    Unencoded(Scanner),
    Gzip(Box<MultiGzDecoder<Scanner>>),
    Done(Page),
}

/// Returns `Some(true)` for a gzip body, `Some(false)` for an unencoded body, and `None` for any
/// other encoding.
pub(super) fn is_gzip(headers: &HeaderMap) -> Option<bool> {
    let mut codings = headers.get_all(CONTENT_ENCODING).iter();
    match (codings.next(), codings.next()) {
        (None, _) => Some(false),
        (Some(it), None) if it.as_bytes().eq_ignore_ascii_case(b"identity") => Some(false),
        (Some(it), None) if it.as_bytes().eq_ignore_ascii_case(b"gzip") => Some(true),
        _ => None,
    }
}

impl Search {
    /// Creates a search for a page of up to `max_len` bytes after decompression.
    pub fn new(headers: &HeaderMap, max_len: usize) -> Self {
        let text = Scanner { end: Vec::new(), remaining: max_len, has_key: false };
        let input = match is_gzip(headers) {
            Some(false) => Input::Unencoded(text),
            Some(true) => Input::Gzip(Box::new(MultiGzDecoder::new(text))),
            None => Input::Done(Page::Encoded),
        };
        Self { input, chunks: 0, len: 0 }
    }

    /// Returns the result once it is known.
    pub fn result(&self) -> Option<Page> {
        if let Input::Done(page) = self.input { Some(page) } else { None }
    }

    /// Searches the chunk with this index, unless another reader has already supplied it.
    pub fn feed(&mut self, index: usize, chunk: &[u8]) {
        if index < self.chunks {
            return;
        }
        self.chunks += 1;
        self.len = self.len.saturating_add(chunk.len());
        let (written, text) = match &mut self.input {
            Input::Unencoded(text) => (text.write_all(chunk), &*text),
            Input::Gzip(gzip) => {
                (gzip.write_all(chunk).and_then(|()| gzip.flush()), gzip.get_ref())
            }
            Input::Done(_) => return,
        };
        if text.has_key {
            self.input = Input::Done(Page::WithKey);
        } else if written.is_err() {
            self.input = Input::Done(Page::Unsearchable);
        }
    }

    /// Finishes the search at the end of the page.
    pub fn end(&mut self) -> Page {
        let page = match &mut self.input {
            Input::Done(page) => *page,
            Input::Gzip(gzip) if self.len > 0 => match gzip.try_finish() {
                _ if gzip.get_ref().has_key => Page::WithKey,
                Ok(()) => Page::WithoutKey,
                Err(_) => Page::Unsearchable,
            },
            Input::Unencoded(_) | Input::Gzip(_) => Page::WithoutKey,
        };
        self.input = Input::Done(page);
        page
    }
}

/// A sink that searches the decompressed page.
struct Scanner {
    /// The most recent bytes, because a name may span two chunks.
    end: Vec<u8>,
    /// The number of bytes that the length limit still allows.
    remaining: usize,
    has_key: bool,
}

impl Write for Scanner {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(16 * OVERLAP)];
        self.remaining =
            self.remaining.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.end.drain(..self.end.len().saturating_sub(OVERLAP));
        // The end of the previous chunk is searched again, because a match may have been
        // incomplete.
        let from = self.end.len().saturating_sub(SCRIPT_REST.len());
        self.end.extend_from_slice(bytes);
        self.has_key |= names_key(&self.end, from);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the text contains the name of an idempotency key. Only occurrences of [`WORD`]
/// that end at `from` or later count.
fn names_key(text: &[u8], from: usize) -> bool {
    let ends = memchr::memchr2_iter(b'y', b'Y', &text[from..]);
    ends.map(|at| text.split_at(from + at + 1)).any(|(before, after)| {
        let word = &before[before.len().saturating_sub(WORD.len())..];
        let next = after.strip_prefix(b"_").or(after.strip_prefix(b"-")).unwrap_or(after);
        word.eq_ignore_ascii_case(WORD)
            && next.get(..3).is_some_and(|key| key.eq_ignore_ascii_case(b"key"))
            && !is_script(before, after)
    })
}

/// Returns whether the text around a match is the documented form script, as far as that text has
/// arrived.
fn is_script(before: &[u8], after: &[u8]) -> bool {
    fn backwards(text: &[u8]) -> impl Iterator<Item = &u8> {
        text.iter().rev().filter(|byte| !byte.is_ascii_whitespace())
    }
    let mut before = backwards(before);
    after.iter().zip(SCRIPT_REST).all(|(actual, expected)| actual == expected)
        && backwards(SCRIPT).all(|byte| before.next() == Some(byte))
}
