//! Decompresses bodies with a `Content-Encoding` of gzip or deflate.

use std::borrow::Cow;
use std::io::Read;

use flate2::bufread::MultiGzDecoder;
use flate2::{Decompress, FlushDecompress, Status};

/// Decompresses a body. Returns `None` for another coding, corrupt data, or a result longer than
/// `max_len`.
pub(crate) fn unpack<'b>(coding: &[u8], body: &'b [u8], max_len: usize) -> Option<Cow<'b, [u8]>> {
    let is = |names: &[&str]| names.iter().any(|it| coding.eq_ignore_ascii_case(it.as_bytes()));
    if is(&["", "identity"]) {
        Some(Cow::Borrowed(body))
    } else if is(&["gzip", "x-gzip"]) {
        gunzip(body, max_len).map(Cow::Owned)
    } else if is(&["deflate"]) {
        inflate(body, max_len).map(Cow::Owned)
    } else {
        None
    }
}

fn gunzip(body: &[u8], max_len: usize) -> Option<Vec<u8>> {
    let mut unpacked = Vec::new();
    let read_limit = u64::try_from(max_len).map_or(u64::MAX, |max_len| max_len.saturating_add(1));
    MultiGzDecoder::new(body).take(read_limit).read_to_end(&mut unpacked).ok()?;
    (unpacked.len() <= max_len).then_some(unpacked)
}

/// Inflates data with or without the zlib header. The standard requires the header, but some
/// clients omit it.
fn inflate(body: &[u8], max_len: usize) -> Option<Vec<u8>> {
    let has_header = body.first_chunk().is_some_and(|&header| {
        header[0] & 0x0f == 8 && u16::from_be_bytes(header).is_multiple_of(31)
    });
    let mut decoder = Decompress::new(has_header);
    let mut unpacked = Vec::with_capacity(body.len().saturating_mul(4).min(max_len).max(64));
    loop {
        let read = usize::try_from(decoder.total_in()).ok()?;
        let before = unpacked.len();
        let status = decoder.decompress_vec(&body[read..], &mut unpacked, FlushDecompress::None);
        if unpacked.len() > max_len {
            return None;
        }
        match status.ok()? {
            Status::StreamEnd => {
                return (decoder.total_in() == body.len() as u64).then_some(unpacked);
            }
            _ if unpacked.len() == unpacked.capacity() => unpacked.reserve(unpacked.len()),
            _ if unpacked.len() == before && decoder.total_in() == read as u64 => return None,
            _ => {}
        }
    }
}
