//! The cached reply to an executed request.

use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::response::Response;

/// A cached response, or a *tombstone*, which records that a request was executed although its
/// response was not cached. This type has the size of one pointer.
///
/// A `Response` has room for a few extra bytes, called its *label*. The label holds the request's
/// digest, if there is one. A tombstone appends one more byte, so an odd label length identifies a
/// tombstone.
#[derive(Clone, Debug)]
pub(super) struct SessionReply(Response);

/// Number of bytes appended to the label of a tombstone.
const TOMBSTONE_MARKER: usize = 1;

impl SessionReply {
    #[inline]
    pub fn cached(status: i32, data: &[u8], digest: Option<&Fingerprint>) -> (Self, Response) {
        let (response, shared) = Response::new_pair(status, data, label(digest));
        (Self(response), shared)
    }

    /// Like `cached`, but reuses the allocation of `spare` if possible. Reuse often succeeds
    /// because one client's responses tend to have the same length.
    #[inline(always)]
    pub fn reusing(
        spare: Option<Self>,
        status: i32,
        data: &[u8],
        digest: Option<&Fingerprint>,
    ) -> (Self, Response) {
        if let Some(mut reply) = spare
            && let Some(shared) = reply.0.rewrite(status, data, label(digest))
        {
            return (reply, shared);
        }
        Self::cached(status, data, digest)
    }

    #[cold]
    pub fn tombstone(status: i32, digest: Option<&Fingerprint>) -> Self {
        Self(Response::new_pair(status, &[], &[label(digest), &[0; TOMBSTONE_MARKER]].concat()).0)
    }

    pub fn is_tombstone(&self) -> bool {
        self.0.label().len() & TOMBSTONE_MARKER != 0
    }

    pub fn status(&self) -> i32 {
        self.0.status()
    }

    /// Returns the response data, which is empty for a tombstone.
    #[inline]
    pub fn data(&self) -> &[u8] {
        self.0.data()
    }

    /// Returns the digest, or an empty slice if the request had none.
    pub fn digest(&self) -> &[u8] {
        let label = self.0.label();
        &label[..label.len() & !TOMBSTONE_MARKER]
    }

    /// Returns the response without comparing digests.
    ///
    /// # Errors
    /// `TooLarge`: the reply is a tombstone.
    #[inline]
    pub fn response(&self) -> Result<Response, Error> {
        if self.is_tombstone() { Err(too_large()) } else { Ok(self.0.clone()) }
    }

    /// Returns the response for a retry with the given digest.
    ///
    /// # Errors
    /// `Conflict`: the digests differ. `TooLarge`: the reply is a tombstone.
    #[inline]
    pub fn replay(&self, digest: Option<&Fingerprint>) -> Result<Response, Error> {
        if self.digest() == label(digest) {
            self.response()
        } else {
            Err(ErrorKind::Conflict.into())
        }
    }
}

#[inline]
fn label(digest: Option<&Fingerprint>) -> &[u8] {
    digest.map_or(&[], |digest| digest.as_bytes())
}

#[cold]
pub(super) fn too_large() -> Error {
    let detail = "the request was executed, but its response was not cached, because it was too large or the execution failed; it won't be executed again, so read the state";
    Error::new(ErrorKind::TooLarge, detail)
}
