//! One request with terms of its own.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::callers::{Asking, Begun, Former};
use super::checks::{check_lease, check_len};
use super::claim::ClaimAttempt;
use super::duties::UniqueKey;
use super::duties::format::ResponseFormat;
use super::lead::{Lead, Refused};
use super::stale::Renewal;
use super::table::StoreTable;
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{FOREVER, ending};
use crate::platform::thread;
use crate::store::{RecordKey, Response};
use crate::table::internal::{Staleness, stale_options};
use crate::table::{OnLeaseExpired, Outcome, Role};

/// What [`begin`](Request::begin) returns.
///
/// ```
/// use onceflight::idempotency::Begin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let receipt = match table.begin("order 7")? {
///     Begin::Lead(lead) => {
///         let receipt = Response::new(201, b"paid"); // do the work here
///         lead.complete(receipt.clone())?;
///         receipt
///     }
///     Begin::Shared(receipt) | Begin::Replayed(receipt) => receipt,
///     Begin::Bypass => Response::new(201, b"paid"), // do your own work
/// };
/// assert_eq!(receipt.data(), b"paid");
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its key"]
#[derive(Debug)]
pub enum Begin<'t> {
    /// This caller does the work, and settles the lead.
    Lead(Lead<'t>),
    /// The response of the leader that this caller waited for, in this process or in another one.
    Shared(Response),
    /// A response that was kept.
    Replayed(Response),
    /// The leader declined to share its response. Do the work yourself; there is nothing to settle.
    Bypass,
}

impl Begin<'_> {
    /// Calls `work` if that is this caller's part.
    pub(crate) fn run(self, work: impl FnOnce() -> Response) -> Outcome<Response> {
        let (value, role) = match self {
            Self::Lead(lead) => {
                let response = work();
                (response.clone(), publish(lead, response))
            }
            Self::Shared(response) => (response, Role::Shared),
            Self::Replayed(response) => (response, Role::Replayed),
            Self::Bypass => (work(), Role::Bypassed),
        };
        Outcome { value, role }
    }
}

/// A request with its own scope, timeout, lease, ttl, fingerprint and flags. What you don't set is as the table has it.
///
/// ```
/// use onceflight::store::MemoryStore;
/// use onceflight::{ErrorKind, IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let order = |tea| table.request("order 7").scope("ada").fingerprint(tea).run(|| Response::new(201, b"paid"));
/// assert_eq!(order("3 teas")?.value.status(), 201);
/// assert_eq!(order("9 teas").unwrap_err().kind(), ErrorKind::Mismatch); // the same key, another payload
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a request does nothing until it begins"]
pub struct Request<'t, 'r> {
    shared: &'t Arc<StoreTable>,
    key: &'r [u8],
    scope: Option<&'r [u8]>,
    fingerprint: Option<&'r [u8]>,
    timeout: Duration,
    lease: Option<Duration>,
    ttl: Option<Duration>,
    staleness: Staleness,
    recover: bool,
    at_most_once: bool,
    former: Option<Arc<Former>>,
    unique: Option<UniqueKey>,
    note: Option<(&'r (dyn fmt::Display + Sync), &'static dyn ResponseFormat)>,
    same_thread: bool,
}

impl<'t, 'r> Request<'t, 'r> {
    pub(super) fn new(shared: &'t Arc<StoreTable>, key: &'r [u8]) -> Self {
        Self {
            shared,
            key,
            scope: None,
            fingerprint: None,
            timeout: FOREVER,
            lease: None,
            ttl: None,
            staleness: shared.config.staleness,
            recover: false,
            at_most_once: shared.config.on_lease_expired == OnLeaseExpired::Hold,
            former: None,
            unique: None,
            note: None,
            same_thread: false,
        }
    }

    /// Keeps equal keys apart, such as `order 7` of two shops: in two scopes they are two keys.
    pub fn scope(mut self, scope: &'r (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.scope = Some(scope.as_ref());
        self
    }

    /// Bytes that identify the payload. If the key is in use with other bytes, the request gets
    /// [`Mismatch`](ErrorKind::Mismatch). No fingerprint equals only no fingerprint.
    pub fn fingerprint(mut self, fingerprint: &'r (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.fingerprint = Some(fingerprint.as_ref());
        self
    }

    /// How long to wait for the leader. With zero the store is asked once. By default there is no limit. A store that is
    /// slow to answer may take up to two seconds more.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The lease, if this request leads. `Duration::MAX` never ends.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// How long the response is kept, if this request leads.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    stale_options!(self => self.staleness);

    /// Allows this request to lead where an earlier attempt may have taken effect. Check its effect before.
    pub fn recover(mut self) -> Self {
        self.recover = true;
        self
    }

    /// Never repeats work that may have happened: if the last leader was lost, this request gets
    /// [`Unknown`](ErrorKind::Unknown), until somebody has decided. If this request leads and is lost, the key stays known
    /// without end. See [`Builder::at_most_once`](super::Builder::at_most_once).
    pub fn at_most_once(mut self) -> Self {
        self.at_most_once = true;
        self
    }

    /// What earlier releases may have called its record.
    pub(crate) fn former(mut self, former: Option<Arc<Former>>) -> Self {
        self.former = former;
        self
    }

    /// Its key names an operation, and its fingerprint has its caller's mark.
    #[cfg(feature = "http")]
    pub(crate) fn unique(mut self, unique: UniqueKey) -> Self {
        self.unique = Some(unique);
        self
    }

    /// Which request it is, for operators. The text is made only if it may be stored.
    #[cfg(feature = "http")]
    pub(crate) fn note(
        mut self,
        text: &'r (dyn fmt::Display + Sync),
        format: &'static dyn ResponseFormat,
    ) -> Self {
        self.note = Some((text, format));
        self
    }

    /// Promises to settle the lead on this thread. Then a wait that would never end is found, and returns
    /// [`WouldDeadlock`](ErrorKind::WouldDeadlock).
    pub fn same_thread(mut self) -> Self {
        self.same_thread = true;
        self
    }

    /// Leads, or waits for the response.
    ///
    /// # Errors
    /// [`Store`](ErrorKind::Store): the store can't be reached, and nothing was executed. [`NotKept`](ErrorKind::NotKept): the
    /// work was done, but its response wasn't kept. [`Mismatch`](ErrorKind::Mismatch), [`Timeout`](ErrorKind::Timeout),
    /// [`Unknown`](ErrorKind::Unknown), [`Cancelled`](ErrorKind::Cancelled), [`TooLarge`](ErrorKind::TooLarge),
    /// [`Overloaded`](ErrorKind::Overloaded), [`WouldDeadlock`](ErrorKind::WouldDeadlock), [`Closed`](ErrorKind::Closed),
    /// [`Forked`](ErrorKind::Forked).
    pub fn begin(self) -> Result<Begin<'t>, Error> {
        self.begin_as(self.asking()?)
    }

    pub(crate) fn begin_as(&self, asking: Asking) -> Result<Begin<'t>, Error> {
        Ok(match ClaimAttempt::new(self.shared, asking, None).run().map_err(Error::for_rust)? {
            Begun::Lead(led) => Begin::Lead(Lead::new(self.shared, led)),
            Begun::Shared(response) => Begin::Shared(response),
            Begun::Replayed(response) => Begin::Replayed(response),
            Begun::Bypass => Begin::Bypass,
        })
    }

    /// Calls `work`, or waits for the caller that is calling it.
    ///
    /// If `work` panics, the key is abandoned, and the panic continues. If the response can't be stored, this caller gets it
    /// anyway: see [`Role::NotKept`], [`Role::Overtaken`] and [`Role::Unrecorded`].
    pub fn run(self, work: impl FnOnce() -> Response) -> Result<Outcome<Response>, Error> {
        Ok(self.same_thread().begin()?.run(work))
    }

    pub(crate) fn shared(&self) -> &'t Arc<StoreTable> {
        self.shared
    }

    pub(crate) fn asking(&self) -> Result<Asking, Error> {
        let config = &self.shared.config;
        let (limit, way_out) = (("max_key_len", config.max_key_len), "use a shorter one");
        check_len("key", self.key.len(), limit, way_out)?;
        check_len("fingerprint", self.fingerprint.unwrap_or_default().len(), limit, way_out)?;
        check_lease(self.lease)?;
        Ok(Asking {
            key: Arc::new(RecordKey::new(self.scope.unwrap_or(&config.scope), self.key)?),
            fingerprint: self.fingerprint.map(Into::into),
            timeout: self.timeout,
            lease: ending(self.lease.unwrap_or(config.lease)),
            ttl: self.ttl.unwrap_or(self.shared.ttl(self.at_most_once)),
            renewal: Renewal::of(self.staleness, self.at_most_once)?,
            recover: self.recover,
            at_most_once: self.at_most_once,
            former: self.former.clone(),
            is_found: self.unique.is_some(), // only its leader looks under other names
            unique: self.unique.clone(),
            note: self.note.and_then(|(text, it)| self.shared.note(self.at_most_once, text, it)),
            thread: if self.same_thread { thread::serial() } else { 0 },
        })
    }
}

/// Stores and shares what `run` has made. Of what is too large, the store is told that there was something, so that
/// nobody executes the work again.
pub(crate) fn publish(lead: Lead<'_>, response: Response) -> Role {
    match lead.complete(response) {
        Ok(()) => Role::Led,
        Err(Refused { error, response, lead: Some(lead) })
            if error.kind() == ErrorKind::TooLarge =>
        {
            match lead.complete_unkept(response.status()) {
                Ok(()) => Role::NotKept,
                Err(error) if error.kind() == ErrorKind::Stale => Role::Overtaken,
                Err(_) => Role::Unrecorded,
            }
        }
        Err(Refused { lead: Some(_), .. }) => Role::Unrecorded,
        Err(_) => Role::Overtaken,
    }
}

impl fmt::Debug for Request<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
