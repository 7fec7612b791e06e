//! One entry point of a node for "in flight, done, stale": the replicated table, and who waits for what
//! on this node alone.
//!
//! | request | on the leader, [`submit`](Node::submit) |
//! |-|-|
//! | executed, or certain to be refused | answered at once, without the log, [unless the node is behind](Node::catching_up) |
//! | being proposed or applied here | joins, and gets the same outcome |
//! | otherwise | leads: proposes it, and waits until it is applied |
//!
//! A flight begins with a proposal and ends as its entry is applied, with that outcome; with
//! `Unknown` when this node stops leading, since the entry may or may not be in the log that survives.
//! A proposer whose time is up leaves, and the next in line proposes again: the table, not the flight,
//! is what keeps an entry that is logged twice from being executed twice. Nothing of this is replicated.
//!
//! Locks, none held while another is taken or user code runs: the sessions', the proposals'. A flight's
//! own stand in the [`DedupTable`].

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::save::SavedRows;
use super::{
    Applied, Builder, ClusterClock, Save, SessionBegin, SessionRequest, SessionTable, Snapshot,
};
use crate::error::{Error, ErrorKind};
use crate::platform::sync::{AtomicBool, Mutex};
use crate::response::Response;
use crate::table::{Begin, DedupTable};

/// A [`SessionTable`] on one node of a cluster, with the callers that wait for its log.
///
/// Threads that serve clients call [`submit`](Self::submit). On every node, the thread that applies the log calls
/// [`apply`](Self::apply) for each entry. When this node stops leading, call [`step_down`](Self::step_down). All methods may be
/// called from any thread.
///
/// ```
/// use std::sync::mpsc;
/// use std::thread;
/// use std::time::Duration;
/// use onceflight::session::{Node, SessionRequest, SessionTable};
///
/// let node = Node::new(SessionTable::builder().build()?);
/// let request = SessionRequest::implicit(b"client", 1);
/// let (log, entries) = mpsc::channel();
/// thread::scope(|scope| {
///     scope.spawn(|| {
///         for now in entries {
///             node.apply(&request, now, || (0, "done")).unwrap();
///         }
///     });
///     let propose = || -> Result<(), onceflight::Error> {
///         log.send(1_000).unwrap(); // to a log that gives it back to all nodes
///         Ok(())
///     };
///     let response = node.submit(&request, Duration::from_secs(9), propose)?;
///     assert_eq!(response.data(), b"done");
///     drop(log);
///     Ok::<(), onceflight::Error>(())
/// })?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct Node {
    sessions: Mutex<Sessions>,
    flights: DedupTable<Vec<u8>, ApplyOutcome>,
    /// Who proposed which entry, and waits for it to be applied: the leader of each flight. By all of the
    /// request, since another payload or ack under the same number, logged elsewhere, may be applied first.
    proposals: Mutex<HashMap<Vec<u8>, Sender<ApplyOutcome>>>,
    /// Whether committed entries of other leaders may still have to be applied here.
    behind: AtomicBool,
    /// Whether this program says when the node starts leading, and when it has caught up.
    reports: AtomicBool,
}

/// The table, and what its entries in progress need.
struct Sessions {
    table: SessionTable,
    /// The thread that executes an entry.
    executing: Option<ThreadId>,
    /// Callers that wait for a snapshot until the entry has ended.
    freezing: Vec<Sender<Result<Snapshot, Error>>>,
    clock: ClusterClock,
}

impl Sessions {
    fn new(table: SessionTable) -> Self {
        let clock = ClusterClock::start(table.now_ms());
        Self { table, executing: None, freezing: Vec::new(), clock }
    }

    /// The entry has ended. Callers get their snapshots before the next one begins, however soon that is.
    fn end_entry(&mut self) {
        self.executing = None;
        for caller in self.freezing.drain(..) {
            let _ = caller.try_send(self.table.freeze());
        }
    }
}

type ApplyOutcome = Result<Told, Error>;

/// What an applied entry has to say.
#[derive(Clone)]
enum Told {
    Response(Response),
    Incarnation(u64),
}

impl Node {
    /// Uses the table of a new state machine, or of one that was restored.
    pub fn new(sessions: SessionTable) -> Self {
        let flights = DedupTable::new();
        let (sessions, proposals) =
            (Mutex::new(Sessions::new(sessions)), Mutex::new(HashMap::new()));
        let (behind, reports) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { sessions, flights, proposals, behind, reports }
    }

    /// On the leader: executes a request through the log, and returns its response. Callers with the same request wait for the
    /// same entry.
    ///
    /// `propose` appends the entry to the log, and doesn't wait. Return an `Err` only if the entry is certainly not in the log,
    /// for example because this node doesn't lead. This caller gets that error, and the next one that waits proposes the entry.
    /// If you aren't certain, return `Ok`.
    ///
    /// # Errors
    /// Those of [`SessionTable::begin`] and [`record`](SessionTable::record), and of `propose`.
    /// [`Unknown`](ErrorKind::Unknown): this node stopped leading. [`Timeout`](ErrorKind::Timeout): the entry wasn't applied in
    /// time. After these two the request may be executed or not, so the client sends it again with the same number.
    /// [`Overloaded`](ErrorKind::Overloaded): too many callers wait.
    pub fn submit<E: From<Error>>(
        &self,
        request: &SessionRequest<'_>,
        timeout: Duration,
        propose: impl FnOnce() -> Result<(), E>,
    ) -> Result<Response, E> {
        request.check()?;
        let known = || {
            let sessions = self.sessions.lock();
            Some(sessions.table.certain(request, self.is_behind())?.map(Told::Response))
        };
        let digest = request.digest.as_ref().map(|digest| &digest.as_bytes()[..]);
        let (flight, entry) = (key_of(request), entry_of(request));
        match self.through(&flight, &entry, digest, timeout, known, propose)? {
            Told::Response(response) => Ok(response),
            Told::Incarnation(_) => unreachable!("the keys of registrations are others"),
        }
    }

    /// On the leader: registers a client through the log, and returns its incarnation.
    ///
    /// # Errors
    /// Those of [`submit`](Self::submit), and of [`register`](SessionTable::register).
    pub fn submit_registration<E: From<Error>>(
        &self,
        client: &[u8],
        nonce: &[u8],
        timeout: Duration,
        propose: impl FnOnce() -> Result<(), E>,
    ) -> Result<u64, E> {
        super::refusal::check_name(client, "client")?;
        super::refusal::check_name(nonce, "nonce")?;
        // That it was registered isn't certain: it may have been again, since.
        let key = key_of_registration(client, nonce);
        match self.through(&key, &key, None, timeout, || None, propose)? {
            Told::Incarnation(incarnation) => Ok(incarnation),
            Told::Response(_) => unreachable!("the keys of requests are others"),
        }
    }

    fn through<E: From<Error>>(
        &self,
        flight: &[u8],
        entry: &[u8],
        digest: Option<&[u8]>,
        timeout: Duration,
        known: impl Fn() -> Option<ApplyOutcome>,
        propose: impl FnOnce() -> Result<(), E>,
    ) -> Result<Told, E> {
        if let Some(known) = known() {
            return Ok(known?);
        }
        let deadline = Instant::now().checked_add(timeout);
        let mut request = self.flights.request(flight).timeout(timeout);
        if let Some(digest) = digest {
            request = request.fingerprint(digest);
        }
        let lead = match request.begin().map_err(in_flight)? {
            Begin::Lead(lead) => lead,
            Begin::Shared(outcome) | Begin::Replayed(outcome) => return Ok(outcome?),
            Begin::Bypass => unreachable!("nobody declines"),
        };
        let (proposal, applied) = bounded(1);
        self.proposals.lock().insert(entry.to_vec(), proposal);
        // It may have been applied since the first look: a flight that has just ended isn't joined.
        let mut outcome = known();
        if outcome.is_none() {
            if let Err(refused) = self.withdrawn_by_a_panic(entry, propose) {
                self.proposals.lock().remove(entry);
                lead.cancel()?;
                return Err(refused);
            }
            outcome = self.wait(entry, &applied, deadline);
        }
        let Some(outcome) = outcome else {
            // The next in line proposes; if there is none, nothing stays of it here.
            lead.cancel()?;
            return Err(not_in_time().into());
        };
        self.proposals.lock().remove(entry);
        lead.complete(outcome.clone()).map_err(Error::from)?;
        Ok(outcome?)
    }

    /// Until the entry is applied. `None`: not in time.
    fn wait(
        &self,
        entry: &[u8],
        applied: &Receiver<ApplyOutcome>,
        deadline: Option<Instant>,
    ) -> Option<ApplyOutcome> {
        let told = match deadline {
            Some(deadline) => applied.recv_deadline(deadline),
            None => applied.recv().map_err(RecvTimeoutError::from),
        };
        match told {
            Ok(outcome) => Some(outcome),
            Err(RecvTimeoutError::Disconnected) => Some(Err(not_leading())),
            // Whoever has taken the proposal away has something to tell, in the last moment.
            Err(RecvTimeoutError::Timeout) => match self.proposals.lock().remove(entry) {
                Some(_) => None,
                None => Some(applied.recv().unwrap_or_else(|_| Err(not_leading()))),
            },
        }
    }

    /// On every node: executes an entry of the log unless it was executed before, as [`SessionTable::apply`] does. Callers that
    /// wait for it on this node get the response. Apply the entries one after the other. No lock is held while `execute` runs.
    ///
    /// # Errors
    /// Those of [`SessionTable::apply`].
    pub fn apply<D: AsRef<[u8]>>(
        &self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, D),
    ) -> Result<Applied, Error> {
        let entry = entry_of(request);
        let applied =
            self.withdrawn_by_a_panic(&entry, || self.apply_entry(request, now_ms, execute));
        // While this node is behind, the entry is an earlier leader's. One of a client that doesn't register may
        // belong to a session before the one that a caller here means.
        if request.names_incarnation() || !self.is_behind() {
            let told = applied.as_ref().map(|it| Told::Response(it.response.clone()));
            self.tell(&entry, told.map_err(Error::clone));
        }
        applied
    }

    fn apply_entry<D: AsRef<[u8]>>(
        &self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        execute: impl FnOnce() -> (i32, D),
    ) -> Result<Applied, Error> {
        let begun = {
            let mut sessions = self.sessions.lock();
            let begun = sessions.table.begin(request, now_ms)?;
            sessions.executing = (begun == SessionBegin::Lead).then(|| thread::current().id());
            begun
        };
        match begun {
            SessionBegin::Replayed(response) => Ok(Applied { response, replayed: true }),
            SessionBegin::Lead => {
                let panics = EndsEntry(self);
                let (status, data) = execute();
                let data = data.as_ref(); // the user's, and so before the lock
                std::mem::forget(panics);
                let mut sessions = self.sessions.lock();
                let response = sessions.table.record(request, status, data);
                sessions.end_entry();
                Ok(Applied { response: response?, replayed: false })
            }
        }
    }

    /// On every node: applies a registration, as [`SessionTable::register`] does. Callers that wait for it on this node get the
    /// incarnation.
    ///
    /// # Errors
    /// Those of [`SessionTable::register`].
    pub fn apply_registration(
        &self,
        client: &[u8],
        nonce: &[u8],
        now_ms: u64,
    ) -> Result<u64, Error> {
        let incarnation = self.sessions.lock().table.register(client, nonce, now_ms);
        let key = key_of_registration(client, nonce);
        self.tell(&key, incarnation.clone().map(Told::Incarnation));
        incarnation
    }

    /// Calls what is the user's. Whoever waits for an entry that panics is told that nothing is known.
    fn withdrawn_by_a_panic<R>(&self, entry: &[u8], call: impl FnOnce() -> R) -> R {
        struct Panics<'a>(&'a Node, &'a [u8]);

        impl Drop for Panics<'_> {
            fn drop(&mut self) {
                let proposal = self.0.proposals.lock().remove(self.1);
                drop(proposal); // its channel says so
            }
        }

        let panics = Panics(self, entry);
        let result = call();
        std::mem::forget(panics);
        result
    }

    fn tell(&self, entry: &[u8], outcome: ApplyOutcome) {
        let proposal = self.proposals.lock().remove(entry);
        if let Some(proposal) = proposal {
            // It takes one, and whoever isn't there any more needs none.
            let _ = proposal.try_send(outcome);
        }
    }

    /// Call this when the node starts, and when it becomes the leader, before it serves a request. Raft libraries report that
    /// change.
    ///
    /// Some committed entries may not be applied yet. Until [`caught_up`](Self::caught_up), requests of clients that don't
    /// register go through the log, because the table's replies may belong to earlier requests with the same numbers. This call
    /// also does what [`step_down`](Self::step_down) does.
    ///
    /// A program that never calls this gets answers from the table at any time.
    pub fn catching_up(&self) {
        self.reports.store(true, SeqCst);
        self.step_down();
        let mut sessions = self.sessions.lock();
        sessions.clock = ClusterClock::start(sessions.table.now_ms());
    }

    /// Call this when the node has applied everything that was committed when it became the leader. A Raft leader begins its
    /// term with an empty entry: call it when that entry is applied, on the thread that applies the log, before the next entry.
    pub fn caught_up(&self) {
        self.behind.store(false, SeqCst);
        let mut sessions = self.sessions.lock();
        if sessions.table.now_ms() > sessions.clock.now_ms() {
            sessions.clock = ClusterClock::start(sessions.table.now_ms());
        }
    }

    fn is_behind(&self) -> bool {
        self.behind.load(SeqCst)
    }

    /// Call this on every change of leader or term, before the node proposes new entries. All callers that wait get
    /// [`Unknown`](ErrorKind::Unknown).
    pub fn step_down(&self) {
        if self.reports.load(SeqCst) {
            self.behind.store(true, SeqCst);
        }
        let proposals = std::mem::take(&mut *self.proposals.lock());
        drop(proposals); // a channel that has lost its sender says so
    }

    /// Does what [`SessionTable::keep_alive`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::keep_alive`].
    pub fn keep_alive(&self, client: &[u8], incarnation: u64, now_ms: u64) -> Result<(), Error> {
        self.sessions.lock().table.keep_alive(client, incarnation, now_ms)
    }

    /// Does what [`SessionTable::unregister_incarnation`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::unregister_incarnation`].
    pub fn unregister_incarnation(&self, client: &[u8], incarnation: u64) -> Result<(), Error> {
        self.sessions.lock().table.unregister_incarnation(client, incarnation)
    }

    /// Does what [`SessionTable::unregister`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::unregister`].
    pub fn unregister(&self, client: &[u8]) -> Result<(), Error> {
        self.sessions.lock().table.unregister(client)
    }

    /// The limits. Change some of them, and pass them to [`set_limits`](Self::set_limits).
    pub fn limits(&self) -> Builder {
        self.sessions.lock().table.limits()
    }

    /// Does what [`SessionTable::upgrade`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::upgrade`].
    pub fn upgrade(&self) -> Result<(), Error> {
        self.sessions.lock().table.upgrade()
    }

    /// Does what [`SessionTable::set_limits`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::set_limits`].
    pub fn set_limits(&self, limits: Builder) -> Result<(), Error> {
        self.sessions.lock().table.set_limits(limits)
    }

    /// Does what [`SessionTable::expire`] does. This is an entry of the log, too.
    ///
    /// # Errors
    /// Those of [`SessionTable::expire`].
    pub fn expire(&self, now_ms: u64) -> Result<u64, Error> {
        self.sessions.lock().table.expire(now_ms)
    }

    /// Does what [`SessionTable::freeze`] does. Entries can be applied while the snapshot is written. If another thread
    /// executes an entry, this waits for its end.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): this thread executes an entry, or an entry has panicked.
    pub fn freeze(&self) -> Result<Snapshot, Error> {
        let frozen = {
            let mut sessions = self.sessions.lock();
            if sessions.executing.is_none_or(|thread| thread == thread::current().id()) {
                return sessions.table.freeze();
            }
            let (caller, frozen) = bounded(1);
            sessions.freezing.push(caller);
            frozen
        };
        // The end of the entry answers all who wait.
        frozen.recv().unwrap_or_else(|_| Err(super::refusal::is_open()))
    }

    /// Does what [`SessionTable::save`] does. Call it on the thread that applies the log. No lock is held while `to` is
    /// written.
    ///
    /// # Errors
    /// Those of [`SessionTable::save`]. After an error of `to`, the next save writes all sessions.
    pub fn save<S: Save>(&self, to: &mut S) -> Result<(), S::Error> {
        let mut rows = SavedRows::default();
        self.sessions.lock().table.save(&mut rows)?;
        rows.write_to(to).inspect_err(|_| self.sessions.lock().table.changes = None)
    }

    /// Makes a node with the table that was saved: see [`SessionTable::load`].
    ///
    /// # Errors
    /// Those of [`SessionTable::load`].
    pub fn load<R: AsRef<[u8]>>(
        table: &[u8],
        sessions: impl IntoIterator<Item = R>,
    ) -> Result<Self, Error> {
        SessionTable::load(table, sessions).map(Self::new)
    }

    /// The time for the next entry of this leader: the last time in the log, plus the time since
    /// [`catching_up`](Self::catching_up). See [`ClusterClock`].
    pub fn now_ms(&self) -> u64 {
        let sessions = self.sessions.lock();
        sessions.clock.now_ms().max(sessions.table.now_ms())
    }

    /// Replaces the table by one from the leader's snapshot, and returns the old one. Call [`step_down`](Self::step_down)
    /// before.
    pub fn install(&self, sessions: SessionTable) -> SessionTable {
        let mut inner = self.sessions.lock();
        inner.clock = ClusterClock::start(sessions.now_ms());
        std::mem::replace(&mut inner.table, sessions)
    }

    /// How many sessions there are.
    pub fn len(&self) -> usize {
        self.sessions.lock().table.len()
    }

    /// Whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Ends an entry whose execution panics: it stays open in the table, and nobody waits for its end.
struct EndsEntry<'a>(&'a Node);

impl Drop for EndsEntry<'_> {
    fn drop(&mut self) {
        self.0.sessions.lock().end_entry();
    }
}

/// What follows the client's name has one length.
fn key_of(request: &SessionRequest<'_>) -> Vec<u8> {
    let mut key = Vec::with_capacity(request.client.len() + 17);
    key.push(b'r');
    key.extend_from_slice(request.client);
    key.extend_from_slice(&request.incarnation.to_le_bytes());
    key.extend_from_slice(&request.seq.to_le_bytes());
    key
}

fn key_of_registration(client: &[u8], nonce: &[u8]) -> Vec<u8> {
    let len = u32::try_from(client.len()).unwrap_or(u32::MAX).to_le_bytes();
    [&b"c"[..], &len, client, nonce].concat()
}

/// All of a request; the last byte tells whether there is a digest.
fn entry_of(request: &SessionRequest<'_>) -> Vec<u8> {
    let mut entry = key_of(request);
    entry.extend_from_slice(&request.ack.to_le_bytes());
    if let Some(digest) = &request.digest {
        entry.extend_from_slice(digest.as_bytes());
    }
    entry.push(request.digest.is_some().into());
    entry
}

/// Why a flight couldn't be joined, in the words of sessions.
fn in_flight(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Mismatch => ErrorKind::Conflict.into(),
        ErrorKind::Timeout => not_in_time(),
        _ => error,
    }
}

fn not_in_time() -> Error {
    let detail =
        "the request wasn't applied in time, but may still be; send it again with the same number";
    Error::new(ErrorKind::Timeout, detail)
}

fn not_leading() -> Error {
    let detail = "this node stopped leading, and the request may or may not be executed; send it again with the same number to the next leader";
    Error::new(ErrorKind::Unknown, detail)
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("sessions", &self.len()).finish_non_exhaustive()
    }
}
