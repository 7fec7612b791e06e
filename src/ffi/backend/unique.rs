//! A unique key at a table in memory. It follows `idempotency/claim/unique.rs`, except that a caller doesn't wait for a leader
//! with other credentials: it hears that the request is in progress.

use std::sync::Arc;

use super::Next;
use super::memory::MemoryBackend;
use crate::error::{Error, ErrorKind};
use crate::ffi::code::CallFailure;
use crate::ffi::http_request::HttpName;
use crate::ffi::request::Parsed;
use crate::idempotency::internal::{Met, carried_out, meet};
use crate::table::internal::{Arrived, Waker};

impl MemoryBackend {
    /// Goes on after the table has said that the key has another fingerprint.
    #[cold]
    pub(super) fn begin_as_another(
        &self,
        name: HttpName<'_>,
        parsed: &Parsed<'_>,
        waker: Option<Arc<dyn Waker>>,
    ) -> Result<Next, CallFailure> {
        let (query, mine) = (self.query(parsed.key), name.fingerprint());
        let Some((stored, is_done)) = self.table.fingerprint_of(query) else {
            return self.begin(query, parsed, waker);
        };
        let kind = match meet(mine, &stored) {
            Met::Own if stored == mine => return self.begin(query, parsed, waker),
            Met::Own => ErrorKind::Mismatch,
            Met::AnotherUser => {
                let (key, fingerprint) = (name.own_text(), Some(name.payload()));
                let own = Parsed { key, fingerprint, http: None, ..*parsed };
                return self.begin(self.query(key), &own, waker);
            }
            Met::Unsure { .. } if is_done => {
                return Ok(Next::Have(Arrived::Replayed(carried_out())));
            }
            Met::Unsure { is_same_payload } => {
                let to = if is_same_payload { mine } else { &stored };
                match self.table.hand_over(query, &stored, to) {
                    true if is_same_payload => return self.begin(query, parsed, waker),
                    true => ErrorKind::Mismatch,
                    false => ErrorKind::Timeout,
                }
            }
        };
        Err(Error::from(kind).into())
    }
}
