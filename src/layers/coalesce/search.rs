//! Looks for an idempotency key in a page, piece by piece.
//!
//! A key can't be told from other text, so its name counts: `idempotency_key`, `Idempotency-Key` or `idempotencyKey`, in any case.
//! The one exception is the manual's script, which draws its key in the browser.

use std::io::{self, Write};

use ::http::HeaderMap;
use ::http::header::CONTENT_ENCODING;
use flate2::write::MultiGzDecoder;

const WORD: &[u8] = b"idempotency";

/// The manual's script, from where it draws the key to [`WORD`]. White space doesn't count.
const SCRIPT: &[u8] = br#"
var draw = () => "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx" // a UUID; crypto.randomUUID needs HTTPS
  .replace(/x/g, () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16));
var orderKey = (sessionStorage[address] ??= draw()); // also after a reload
form.onsubmit = async event => {
  event.preventDefault();
  const headers = { "Idempotency"#;

/// How the script goes on.
const SCRIPT_REST: &[u8] = br#"-Key": orderKey,"#;

/// So many bytes of a text are kept for its next piece: the script fits, however it is indented.
const KEPT: usize = 2048;

/// What a page was found to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    /// All of it was read.
    WithoutKey,
    WithKey,
    /// Its head names an encoding that can't be read here.
    Encoded,
    /// It is too long or too slow, or its gzip is damaged.
    Unsearchable,
    /// Its body broke off.
    Broken,
    /// Memory is too short to hold it.
    NoRoom,
}

pub(super) struct Search {
    input: Input,
    /// How many pieces it has taken, and their bytes.
    pieces: usize,
    len: usize,
}

enum Input {
    Plain(Text),
    Gzip(Box<MultiGzDecoder<Text>>),
    Over(Page),
}

/// Whether a body is in gzip. `None`: it is in an encoding that can't be read here.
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
    /// For a page of at most `most` bytes, unpacked.
    pub fn new(headers: &HeaderMap, most: usize) -> Self {
        let text = Text { end: Vec::new(), room: most, has_key: false };
        let input = match is_gzip(headers) {
            Some(false) => Input::Plain(text),
            Some(true) => Input::Gzip(Box::new(MultiGzDecoder::new(text))),
            None => Input::Over(Page::Encoded),
        };
        Self { input, pieces: 0, len: 0 }
    }

    /// The result, as soon as there is one.
    pub fn found(&self) -> Option<Page> {
        if let Input::Over(page) = self.input { Some(page) } else { None }
    }

    /// Takes the piece with that number, unless another reader has brought it.
    pub fn take(&mut self, number: usize, piece: &[u8]) {
        if number < self.pieces {
            return;
        }
        self.pieces += 1;
        self.len = self.len.saturating_add(piece.len());
        let (written, text) = match &mut self.input {
            Input::Plain(text) => (text.write_all(piece), &*text),
            Input::Gzip(gzip) => {
                (gzip.write_all(piece).and_then(|()| gzip.flush()), gzip.get_ref())
            }
            Input::Over(_) => return,
        };
        if text.has_key {
            self.input = Input::Over(Page::WithKey);
        } else if written.is_err() {
            self.input = Input::Over(Page::Unsearchable);
        }
    }

    /// The page is complete.
    pub fn end(&mut self) -> Page {
        let page = match &mut self.input {
            Input::Over(page) => *page,
            Input::Gzip(gzip) if self.len > 0 => match gzip.try_finish() {
                _ if gzip.get_ref().has_key => Page::WithKey,
                Ok(()) => Page::WithoutKey,
                Err(_) => Page::Unsearchable,
            },
            Input::Plain(_) | Input::Gzip(_) => Page::WithoutKey,
        };
        self.input = Input::Over(page);
        page
    }
}

/// A page, unpacked.
struct Text {
    /// The latest bytes: a name may lie in two pieces.
    end: Vec<u8>,
    /// How many more it may have.
    room: usize,
    has_key: bool,
}

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(16 * KEPT)];
        self.room = self.room.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.end.drain(..self.end.len().saturating_sub(KEPT));
        // What follows a word there may have been missing.
        let from = self.end.len().saturating_sub(SCRIPT_REST.len());
        self.end.extend_from_slice(bytes);
        self.has_key |= names_key(&self.end, from);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether the text names a key, by a [`WORD`] that ends at `from` or later.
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

/// Whether this place is in the manual's script, as far as the text has come.
fn is_script(before: &[u8], after: &[u8]) -> bool {
    fn backwards(text: &[u8]) -> impl Iterator<Item = &u8> {
        text.iter().rev().filter(|byte| !byte.is_ascii_whitespace())
    }
    let mut before = backwards(before);
    after.iter().zip(SCRIPT_REST).all(|(ours, its)| ours == its)
        && backwards(SCRIPT).all(|byte| before.next() == Some(byte))
}
