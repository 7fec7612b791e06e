//! The parts of a request's or a response's head, as all files here read them.

use http::StatusCode;

/// A header's name and value.
pub(crate) type HeaderField<'f> = (&'f [u8], &'f [u8]);

/// The first field of that name.
pub(super) fn find<'f>(fields: &[HeaderField<'f>], name: &str) -> Option<&'f [u8]> {
    let field = fields.iter().find(|(found, _)| found.eq_ignore_ascii_case(name.as_bytes()));
    field.map(|&(_, value)| value)
}

/// Whether a `Content-Type` is one of these, whatever its parameters are.
pub(super) fn is_type(content_type: &[u8], types: &[&str]) -> bool {
    let essence = content_type.split(|&byte| byte == b';').next().unwrap_or_default().trim_ascii();
    types.iter().any(|kind| essence.eq_ignore_ascii_case(kind.as_bytes()))
}

/// Whether a request or a response with this `Content-Type` belongs to a call of gRPC.
pub(super) fn is_grpc(content_type: &[u8]) -> bool {
    content_type.starts_with(b"application/grpc")
}

/// A status that is known to be one.
pub(super) const fn status(code: u16) -> StatusCode {
    match StatusCode::from_u16(code) {
        Ok(status) => status,
        Err(_) => panic!("a status has three digits"),
    }
}
