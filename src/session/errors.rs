//! Errors for calls that a session table rejects.

use super::MAX_NAME;
use crate::error::{Error, ErrorKind};

pub(super) fn check_name(name: &[u8], subject: &str) -> Result<(), Error> {
    if name.len() <= MAX_NAME {
        return Ok(());
    }
    let detail = format!(
        "the {subject} has {} bytes, but the maximum is {MAX_NAME}; use a shorter one",
        name.len()
    );
    Err(Error::new(ErrorKind::TooLarge, detail))
}

#[cold]
pub(super) fn request_in_progress() -> Error {
    let detail = "a request has begun and has no response yet; call record or abandon first";
    Error::new(ErrorKind::Invalid, detail)
}

#[cold]
pub(super) fn table_full(max: u32) -> Error {
    let detail = format!(
        "the table is full: max_sessions is {max}, and no session has expired; try again later, or raise it"
    );
    Error::new(ErrorKind::Overloaded, detail)
}

#[cold]
pub(super) fn request_not_begun() -> Error {
    let detail =
        "no request with this client, incarnation and sequence number has begun; call begin first";
    Error::new(ErrorKind::Invalid, detail)
}
