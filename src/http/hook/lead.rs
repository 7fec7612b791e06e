//! Applies the HTTP-specific steps when a lead is settled: sealing the response for its reader
//! (`../reader.rs`), updating the legacy copy of the record (`../legacy/copy.rs`), and removing the
//! note for operators (`note.rs`).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::note::RequestNote;
use crate::error::{Error, ErrorKind};
use crate::http::legacy::RecordCopy;
use crate::http::reader::seal;
use crate::http::record::is_undecided;
use crate::idempotency::internal::{LeadHook, Notes, RecordWriter, SettledLead};
use crate::store::{Held, RecordKey, Release, Response, Settled};

#[derive(Default)]
pub(super) struct HttpLead {
    /// The mark that identifies the leader as the reader of the response. It is `None` if the
    /// record's fingerprint already contains the same mark.
    seal: Option<Box<[u8]>>,
    copy: Option<RecordCopy>,
    note: Option<RequestNote>,
}

impl HttpLead {
    pub fn new(seal: Option<Box<[u8]>>, copy: Option<RecordCopy>) -> Self {
        Self { seal, copy, note: None }
    }

    pub fn with_note(self, text: Option<Arc<str>>) -> Self {
        Self { note: text.map(RequestNote::new), ..self }
    }

    /// Returns the hook for a lead, or `None` if the hook would have nothing to do.
    pub fn into_hook(self) -> Option<Arc<dyn LeadHook>> {
        let is_needed = self.seal.is_some() || self.copy.is_some() || self.note.is_some();
        is_needed.then(|| Arc::new(self) as _)
    }

    /// Writes to the legacy copy, if there is one. A failed write leaves the copy in progress,
    /// which is safe because earlier releases don't execute a request whose copy is in progress.
    /// The error is therefore ignored, except within a transaction.
    fn write_copy(
        &self,
        writer: &mut dyn RecordWriter,
        write: impl FnOnce(&RecordCopy, &mut dyn RecordWriter) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self.copy.as_ref().map(|copy| write(copy, writer)) {
            Some(Err(error)) if writer.is_transaction() && error.kind() != ErrorKind::TooLarge => {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

impl LeadHook for HttpLead {
    fn before_work(&self, notes: &Notes, key: &RecordKey, held: Held, lease: Option<Duration>) {
        if let Some(note) = &self.note {
            note.write(notes, key, held.token, lease);
        }
    }

    fn encode_checkpoint<'c>(&self, data: &'c [u8]) -> Cow<'c, [u8]> {
        self.seal.as_ref().map_or(data.into(), |mark| seal(mark, data).into())
    }

    fn encode_response(&self, response: &Response) -> Response {
        match &self.seal {
            // The response for an unknown outcome isn't sealed, because it contains nothing private
            // and operators must be able to read it.
            Some(mark) if response.is_kept() && !is_undecided(response) => {
                Response::new(response.status(), &seal(mark, response.data()))
            }
            _ => response.clone(),
        }
    }

    fn complete(
        &self,
        writer: &mut dyn RecordWriter,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        // A TTL of zero frees the record immediately. The copy is released first, because the
        // record's next leader must be able to claim it.
        let frees_record = ttl.is_zero() && !writer.is_transaction();
        if frees_record {
            let cancel = Release::Cancel { successor: false, keep: ttl };
            self.write_copy(writer, |copy, writer| copy.release(writer, cancel))?;
        }
        let settled = writer.complete(key, held, &self.encode_response(response), ttl)?;
        if settled == Settled::Done && !frees_record {
            self.write_copy(writer, |copy, writer| copy.complete(writer, response, ttl))?;
        }
        Ok(settled)
    }

    fn release(
        &self,
        writer: &mut dyn RecordWriter,
        key: &RecordKey,
        held: Held,
        release: Release,
    ) -> Result<Settled, Error> {
        self.write_copy(writer, |copy, writer| copy.release(writer, release))?;
        writer.release(key, held, release)
    }

    fn after_settle(&self, notes: &Notes, lead: &SettledLead<'_>) {
        match &self.note {
            Some(note) if note.was_sent() => note.finish(notes, lead),
            _ => notes.clear_if_recovered(lead),
        }
    }
}
