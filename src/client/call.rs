//! The state of one request, and the state shared by all requests of a middleware.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ureq::BodyReader;

use super::event::{Event, EventKind};
use super::generations::Generations;
use super::options::{Builder, Options};
use super::outcome::{ResponseConsumer, SharedOutcome, TableEntry};
use super::parts::ResponseHead;
use super::reader::Reader;
use super::settings::CallSettings;
use super::stream::{SharedStream, StreamOptions};
use super::unmerged::UnmergedWrites;
use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::table::{Begin, DedupTable};

/// Ends the warning about a long wait. The table's own advice names an option that users of the
/// middleware don't have.
const LIMIT_ADVICE: &str = "ureq's `timeout_global` limits how long a request takes";

/// The state shared by all clones of a middleware.
pub(super) struct Client {
    pub config: Builder,
    pub table: Arc<DedupTable<Vec<u8>, Arc<TableEntry>>>,
    pub generations: Generations,
    /// This lock is held for writing while a finished stream is replaced by its buffered response,
    /// so that no caller finds the key missing in between. Callers hold it for reading while they
    /// call `try_begin` on the table.
    pub begin_lock: parking_lot::RwLock<()>,
    /// Whether a withheld private response has been logged.
    pub has_warned: AtomicBool,
    pub unmerged: UnmergedWrites,
}

impl Client {
    pub fn new(config: Builder) -> Self {
        let weight = |key: &Vec<u8>, entry: &Arc<TableEntry>| key.len() + entry.outcome.len();
        let table =
            DedupTable::builder().log_wait_after(config.long_wait()).limit_advice(LIMIT_ADVICE);
        let table = Arc::new(table.weigher(weight).build());
        Self {
            config,
            table,
            generations: Generations::default(),
            begin_lock: parking_lot::RwLock::default(),
            has_warned: AtomicBool::new(false),
            unmerged: UnmergedWrites::default(),
        }
    }

    /// Removes `old` from the table. If another caller has already replaced `old` or started a new
    /// request, the newer entry stays in the table.
    pub fn invalidate(&self, key: &Vec<u8>, old: &Arc<TableEntry>) -> Result<(), Error> {
        self.table.forget_matching(key, |cached| Arc::ptr_eq(cached, old)).map(drop)
    }
}

/// One request passing through the middleware.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Call {
    pub client: Arc<Client>,
    pub options: Options,
    /// The caller's own ureq settings.
    pub settings: CallSettings,
    /// How long the response is cached so that the second click of a double click receives it. This
    /// applies even to a response with `no-store`.
    pub window: Duration,
    /// How long the response may be served stale. This field and `renew_before` are zero for
    /// writes, whose responses are never refreshed.
    pub stale_for: Duration,
    pub renew_before: Duration,
    pub key: Vec<u8>,
    /// The write generation that the request observed; see `generations.rs`.
    pub generation: u64,
    /// `None` if every identical request may receive the response. That applies to writes, whose
    /// key includes the caller, and to requests with a custom key.
    pub reader: Option<Reader>,
    pub consumer: ResponseConsumer,
    /// Whether the request is safe to send again even if it may have been executed.
    pub repeatable: bool,
    pub reads: bool,
    /// Whether the request has an `Idempotency-Key`.
    pub has_key: bool,
    /// Whether the request joins even a stream that its thread has left. That applies to a public
    /// feed, and to a request whose key declares that it is the same operation.
    pub rejoins_stream: bool,
    pub start: Instant,
}

impl Call {
    pub fn hash(&self) -> u64 {
        self.client.generations.hash(&self.key)
    }

    /// Returns the table entry for this request's outcome.
    pub fn entry(&self, outcome: SharedOutcome) -> Arc<TableEntry> {
        Arc::new(TableEntry { generation: self.generation, reader: self.reader.clone(), outcome })
    }

    /// Returns whether this request may receive the outcome of an identical request.
    pub fn may_read(&self, entry: &TableEntry) -> bool {
        match (&self.reader, &entry.reader, entry.outcome.head()) {
            (Some(reader), Some(leader), Some(response)) => {
                reader.may_read(leader, response, !self.options.ttl.is_zero())
            }
            _ => true,
        }
    }

    /// Returns whether this request retries a stream that its caller has already read. Joining that
    /// stream would only repeat its events, including an error.
    pub fn retries_stream(&self, entry: &TableEntry) -> bool {
        let SharedOutcome::Stream(stream) = &entry.outcome else { return false };
        !self.rejoins_stream && stream.was_left_by_this_thread()
    }

    /// Returns how long `outcome` is cached for later requests.
    pub fn ttl_of(&self, outcome: &SharedOutcome) -> Duration {
        if matches!(outcome, SharedOutcome::Stream(_)) {
            Duration::MAX // A stream removes itself from the table when it closes.
        } else if outcome.is_transient() {
            Duration::ZERO
        } else if outcome.is_no_store() {
            self.window
        } else {
            self.options.ttl
        }
    }

    pub fn emit(&self, kind: EventKind, waiters: usize) {
        if let Some(on_event) = &self.client.config.on_event {
            let key = Fingerprint::of([&self.key]);
            on_event(&Event { key, kind, took: self.start.elapsed(), waiters });
        }
    }

    /// Wraps the response in a shared stream. When the stream closes, it is removed from the table
    /// and, if cacheable, replaced by the buffered response.
    pub fn stream(&self, head: ResponseHead, source: BodyReader<'static>) -> Arc<SharedStream> {
        let Self { generation, stale_for, renew_before, .. } = *self;
        let whole = {
            let head = head.clone();
            move |body| SharedOutcome::Response { head: head.clone(), body, body_error: None }
        };
        let ttl = self.ttl_of(&whole(Vec::new()));
        // A strong reference would form a cycle, because the table holds the stream.
        let client = Arc::downgrade(&self.client);
        let key = self.key.clone();
        let reader = self.reader.clone();
        let close = move |stream: &SharedStream, body: Option<Vec<u8>>| {
            let Some(client) = client.upgrade() else { return };
            let is_this = |cached: &Arc<TableEntry>| match &cached.outcome {
                SharedOutcome::Stream(it) => std::ptr::eq(&raw const **it, stream),
                _ => false,
            };
            let _exclusive = body.is_some().then(|| client.begin_lock.write());
            let removed = client.table.forget_matching(&key, is_this) == Ok(true);
            let Some(body) = body.filter(|_| removed) else { return };
            let request =
                client.table.request(&key).ttl(ttl).stale_for(stale_for).renew_before(renew_before);
            if let Ok(Begin::Lead(lead)) = request.timeout(Duration::ZERO).begin() {
                let entry = TableEntry { generation, reader: reader.clone(), outcome: whole(body) };
                let _ = lead.complete(Arc::new(entry));
            }
        };
        let options = StreamOptions {
            max: self.options.max_response,
            is_cached: !ttl.is_zero(),
            drains: self.has_key,
            log_wait_after: self.client.config.long_wait(),
            close: Box::new(close),
        };
        SharedStream::new(options, head, source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two callers can find the same outdated response. If the second caller removed the request
    /// that the first caller has since started, the payment would be sent twice.
    #[test]
    fn invalidate_keeps_newer_request() {
        let client = Client::new(Builder::default());
        let key = b"pay".to_vec();
        let old =
            Arc::new(TableEntry { generation: 1, reader: None, outcome: SharedOutcome::unknown() });
        let lead = || match client.table.request(&key).timeout(Duration::ZERO).begin() {
            Ok(Begin::Lead(lead)) => Some(lead),
            _ => None,
        };
        lead().unwrap().complete(old.clone()).unwrap();
        client.invalidate(&key, &old).unwrap();
        let paying = lead();
        assert!(paying.is_some());
        client.invalidate(&key, &old).unwrap();
        assert!(lead().is_none());
    }
}
