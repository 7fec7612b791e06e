//! Computes the canonical form of a request body, so that a retry matches even if it is serialized
//! differently.
//!
//! The resulting fingerprints are stored. If you change this module, `legacy/names.rs` must
//! still be able to compute those of existing records. `tests/vectors/README.md` defines the
//! format.

mod fields;
mod form;
mod ignored_fields;
mod json;
pub(super) mod multipart;
#[cfg(test)]
mod tests;
mod unpack;

use std::borrow::Cow;

pub(super) use ignored_fields::IgnoredFields;
pub(super) use unpack::unpack;

use crate::fingerprint::Fingerprinter;
use crate::header_fields::essence;

/// Adds a body's canonical form to a fingerprint, as its last fields. Two bodies add the same
/// fields if and only if they are equivalent.
///
/// A body in an unrecognised format is *opaque*, and adds only its bytes, as one field. Any other
/// body adds the name of its format, followed by its content. A body that exceeds `max_len` after
/// decompression is compared by its compressed bytes.
pub(crate) fn write(
    to: &mut Fingerprinter,
    content_type: &[u8],
    content_encoding: &[u8],
    body: &[u8],
    max_len: usize,
    ignored: &IgnoredFields<'_>,
) {
    let content_encoding = content_encoding.trim_ascii();
    let Some(body) = unpack(content_encoding, body, max_len) else {
        to.field("packed").field(content_encoding.to_ascii_lowercase()).field(body);
        return;
    };
    if write_canonical(to, content_type, &body, ignored).is_none() {
        to.field(body);
    }
}

/// Returns the content of a form's first field with this name, or `None` if there is none or the
/// body isn't a form.
pub(super) fn field<'b>(content_type: &[u8], body: &'b [u8], name: &str) -> Option<Cow<'b, [u8]>> {
    let all = IgnoredFields::minimal();
    let may_have = || memchr::memmem::find(body, name.as_bytes()).is_some();
    let fields = match Kind::of(content_type) {
        Kind::Form if may_have() => form::encoded(body, &all),
        Kind::FormData if may_have() => {
            form::parts(inner_parts(&multipart::parts(content_type, body)?), &all)
        }
        _ => None,
    };
    fields?.into_iter().find(|field| *field.name == *name.as_bytes()).map(|field| field.content)
}

/// Adds the canonical form of a structured body. Returns `None` and adds nothing for an opaque one.
fn write_canonical(
    to: &mut Fingerprinter,
    content_type: &[u8],
    body: &[u8],
    ignored: &IgnoredFields<'_>,
) -> Option<()> {
    let mut write_json = |json| _ = to.field("json").field(ignored.members(json));
    match Kind::of(content_type) {
        Kind::Json => write_json(json::canonicalize(&text(content_type, body)?)?),
        Kind::Text => write_json(undeclared_json(content_type, body)?),
        Kind::Form => match form::encoded(body, ignored) {
            Some(fields) => fields::write(to, "form", &fields),
            // `curl -d` and some libraries label any text as a form.
            None => write_json(undeclared_json(content_type, body)?),
        },
        Kind::FormData => {
            let parts = multipart::parts(content_type, body)?;
            fields::write(to, "form-data", &form::parts(inner_parts(&parts), ignored)?);
        }
        Kind::Multipart => {
            let parts = multipart::parts(content_type, body)?;
            inner_parts(&parts).iter().fold(to.field("multipart"), Fingerprinter::field);
        }
        Kind::Other => return None,
    }
    Some(())
}

enum Kind {
    Json,
    Form,
    FormData,
    Multipart,
    /// Plain text, or no declared type.
    Text,
    Other,
}

impl Kind {
    fn of(content_type: &[u8]) -> Self {
        let name = essence(content_type).to_ascii_lowercase();
        match &*name {
            b"application/json" | b"text/json" => Self::Json,
            b"application/x-www-form-urlencoded" => Self::Form,
            b"multipart/form-data" => Self::FormData,
            b"text/plain" | b"" => Self::Text,
            _ if name.ends_with(b"+json") => Self::Json,
            _ if name.starts_with(b"multipart/") => Self::Multipart,
            _ => Self::Other,
        }
    }
}

/// Returns the parts without the preamble and epilogue, which servers ignore.
fn inner_parts<'p, 'b>(parts: &'p [&'b [u8]]) -> &'p [&'b [u8]] {
    &parts[1..parts.len() - 1]
}

/// Canonicalizes JSON that isn't declared as such. Only objects and arrays qualify, because `1.10`
/// and `1.1` differ as text.
fn undeclared_json(content_type: &[u8], body: &[u8]) -> Option<Vec<u8>> {
    let text = text(content_type, body)?;
    let is_json = text.trim_ascii_start().starts_with(['{', '[']);
    is_json.then(|| json::canonicalize(&text)).flatten()
}

/// Decodes a UTF-8 or UTF-16 body. Returns `None` for another encoding or invalid data.
fn text<'b>(content_type: &[u8], body: &'b [u8]) -> Option<Cow<'b, str>> {
    let utf16 = |units: &[u8], unit: fn([u8; 2]) -> u16| {
        let (units, rest) = units.as_chunks();
        let chars = char::decode_utf16(units.iter().map(|&bytes| unit(bytes)));
        rest.is_empty().then(|| chars.collect::<Result<String, _>>().ok())?.map(Cow::Owned)
    };
    match body {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        // JSON starts with an ASCII character, which has one zero byte in UTF-16. If there is no
        // byte order mark, the position of that byte reveals the byte order.
        [1..=255, 0, ..] => utf16(body, u16::from_le_bytes),
        [0, 1..=255, ..] => utf16(body, u16::from_be_bytes),
        _ => {
            let charset = form::parameter(content_type, "charset").unwrap_or(b"utf-8");
            let is_utf8 =
                [&b"utf-8"[..], b"utf8"].iter().any(|it| charset.eq_ignore_ascii_case(it));
            let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
            (is_utf8 || body.is_ascii()).then(|| str::from_utf8(body).ok())?.map(Cow::Borrowed)
        }
    }
}
