//! `Idempotency-Key` for HTTP servers, on the types of the `http` crate.
//!
//! A client that got no answer sends its request again, with the same key. It gets the response of the first request, and the
//! work is done once, over the store of an [`IdempotencyTable`]. The header is that of the IETF's draft
//! (draft-ietf-httpapi-idempotency-key-header), and refusals are problem documents (RFC 9457): [`Problem`] lists them.
//!
//! The response decides what a retry gets:
//!
//! | the response says | the key |
//! |-|-|
//! | that the request was executed | replays the response |
//! | that nothing happened: a status for which [`Keep::usual`] says so, or any 4xx or 503 with `Retry-After` | is free |
//! | that it may have happened: any other 5xx, or a panic | is executed again, as the next attempt; or is held ([`OnLeaseExpired::Hold`](crate::OnLeaseExpired)) |
//! | something else, by the header `Onceflight-Keep`: `yes`, `no`, `unknown`, or a time such as `24h` | follows the header |
//!
//! `docs/http.md` is the guide: it has all answers and statuses.
//!
//! `docs/design/http.md` says which file does what.

pub(crate) mod answer;
mod asked;
mod builder;
mod call;
mod callers;
pub(crate) mod cookies;
pub(crate) mod defaults;
mod execution;
pub(crate) mod grpc;
pub(crate) mod key;
mod multipart;
mod name;
pub(crate) mod page;
mod policy;
#[cfg(feature = "tower")]
pub(crate) mod preflight;
mod problem;
pub(crate) mod record;
mod redirect;
mod replay;
pub(crate) mod reply;
mod same;
mod settle;
pub(crate) mod settlement;
mod transaction;
pub(crate) mod unique;
pub(crate) mod verdict;

#[cfg(feature = "capi")]
pub(crate) mod internal {
    //! What the C ABI builds on: the same rules, for requests that aren't of the crate `http`.
    pub(crate) use super::asked::ReceivedRequest;
    pub(crate) use super::callers::LatestCallers;
    pub(crate) use super::policy::Rules;
    pub(crate) use super::unique::HttpRecords;
}

use std::fmt;
use std::sync::Arc;

use http::{HeaderMap, Request, Response, StatusCode};

pub use builder::Builder;
pub use execution::Execution;
pub use policy::{Keep, Requirement};
pub use problem::Problem;

use crate::asynchronous::StoreBegin;
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::idempotency::internal::{Former, UniqueKey};
use crate::idempotency::{self, Begin, IdempotencyTable};
use crate::store::RecordKey;
#[cfg(feature = "tower")]
pub use asked::Caller;
use asked::{ReceivedRequest, Remembered};
use callers::LatestCallers;
use name::NamedRequest;
use policy::Rules;
use unique::{HttpRecords, OperationName};

/// Executes requests with the same `Idempotency-Key` once.
///
/// Share it by reference or in an `Arc`, and call it from any thread. It blocks for the store, and for other requests with the
/// same key.
///
/// | your server | use |
/// |-|-|
/// | has whole requests and responses | [`handle`](Self::handle) |
/// | writes to the database that has the records | [`handle_in`](Self::handle_in) |
/// | is built on `tower` | `onceflight::layers::IdempotencyLayer` |
/// | streams | the steps of `handle`: [`identify`](Self::identify), [`begin`](Self::begin), [`settle_for`](Self::settle_for), [`first_to`](Self::first_to), [`replay_for`](Self::replay_for), [`refusal`](Self::refusal) |
///
/// ```
/// use http::{Request, Response, StatusCode};
/// use onceflight::http::Idempotency;
/// use onceflight::IdempotencyTable;
/// # use onceflight::store::MemoryStore;
/// # use std::sync::Arc;
///
/// // IdempotencyTable::open("sqlite:payments.db"), with the feature `sqlite`
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let idempotency = Idempotency::builder().at_most_once(true).over(table);
/// let pay = || {
///     let request = Request::post("/payments")
///         .header("idempotency-key", "\"4f2c81\"")
///         .body("100 cents to Ada")
///         .unwrap();
///     idempotency.handle(request, |_| {
///         Response::builder().status(201).body(b"paid".to_vec()).unwrap()
///     })
/// };
/// let (first, retry) = (pay(), pay());
/// assert_eq!(first.status(), StatusCode::CREATED);
/// assert_eq!((retry.status(), retry.body()), (first.status(), first.body()));
/// assert_eq!(retry.headers()["idempotent-replayed"], "true");
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct Idempotency {
    table: IdempotencyTable,
    pub(crate) rules: Rules,
    callers: LatestCallers,
}

/// The identity of a request with a key: see [`Idempotency::identify`].
///
/// ```
/// use http::Request;
/// use onceflight::IdempotencyTable;
/// use onceflight::http::{Idempotency, Problem};
/// use onceflight::store::MemoryStore;
/// use std::sync::Arc;
///
/// let idempotency = Idempotency::new(IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap());
/// let request = Request::post("/payments").header("idempotency-key", "\"4f2c81\"").body("100 cents").unwrap();
/// let keyed = idempotency.identify(&request)?.expect("it has a key");
/// assert_eq!(keyed.key, "4f2c81");
/// # Ok::<(), Problem>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed {
    /// The client's key, without quotes.
    pub key: String,
    named: NamedRequest,
    /// `None`: the key belongs to its caller.
    operation: Option<OperationName>,
    /// Whether a record may be under the name with the caller, though the key is unique.
    needs_own: bool,
    /// What release 0.1 may have called it.
    former: Option<Arc<Former>>,
    pub(crate) asked: Remembered,
    /// It came under other credentials before.
    is_from_another: bool,
}

impl Keyed {
    /// A warning for the server's log: the same key and payload came with other credentials before, so both requests are
    /// executed.
    pub fn warning(&self) -> Option<Error> {
        let text = "an Idempotency-Key came with one payload under two credentials, so both requests are executed; if they \
                    are from one caller, send a UUID as the key, or choose a principal that a retry doesn't change";
        self.is_from_another.then(|| Error::new(ErrorKind::Invalid, text))
    }

    /// What its record is called.
    #[cfg(feature = "tower")]
    pub(crate) fn record(&self) -> Result<RecordKey, Error> {
        match &self.operation {
            Some(operation) => RecordKey::new(operation.scope, &operation.key),
            None => RecordKey::new(self.named.scope, &self.named.key),
        }
    }
}

impl Idempotency {
    /// Uses this table, with the defaults of [`Builder`].
    pub fn new(table: IdempotencyTable) -> Self {
        Self::builder().over(table)
    }

    /// Sets the options.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Answers a request. It calls `handler` if the request is to be executed. A request without a key that needs none is
    /// executed, and the store isn't asked.
    ///
    /// If `handler` panics, the panic continues, and the key is settled as after a 500. If the store doesn't take the response,
    /// the client gets it anyway.
    ///
    /// The response's extensions have an [`Error`] for the server's log if the table failed, if a request was refused (409,
    /// 422), or if there is a [`warning`](Keyed::warning).
    pub fn handle<B: AsRef<[u8]>>(
        &self,
        mut request: Request<B>,
        handler: impl FnOnce(Request<B>) -> Response<Vec<u8>>,
    ) -> Response<Vec<u8>> {
        let keyed = match self.identify(&request) {
            Ok(Some(keyed)) => keyed,
            Ok(None) => {
                let is_for_proxy = verdict::is_for_proxy(request.headers());
                let mut response = self.unkeyed(request, handler);
                verdict::forget(is_for_proxy, response.headers_mut());
                return response;
            }
            Err(problem) => return self.refusal_to(request.headers(), &problem),
        };
        let (method, to) = (request.method().clone(), &keyed.asked.recipient);
        match self.begin(&keyed) {
            Ok(Begin::Lead(lead)) => {
                request.extensions_mut().insert(Execution::of(&keyed.key, &lead));
                let mut response = handler(request);
                let content = settle::whole(&response);
                let (settlement, settled) = self.conclude(Some(&keyed), lead, &response, content);
                if let Some(error) = settled.err().or_else(|| keyed.warning()) {
                    response.extensions_mut().insert(error);
                }
                self.first_with(settlement.told, &method, response)
            }
            Ok(Begin::Shared(kept) | Begin::Replayed(kept)) => {
                self.replay_for(&keyed, &method, &kept)
            }
            // Not by us: a table of the same keys that declines leaves nothing to answer with.
            Ok(Begin::Bypass) => self.refuse(to, &Problem::InProgress),
            Err(error) => self.refused(to, &Problem::of(&error), error),
        }
    }

    /// Has a request executed that goes without a key.
    fn unkeyed<B>(
        &self,
        mut request: Request<B>,
        handler: impl FnOnce(Request<B>) -> Response<Vec<u8>>,
    ) -> Response<Vec<u8>> {
        let Some(execution) = self.unrecorded(&request) else { return handler(request) };
        request.extensions_mut().insert(execution);
        let method = request.method().clone();
        self.first_to(&method, handler(request))
    }

    /// With keys disabled: what a handler finds that expects an execution.
    pub(crate) fn unrecorded<B>(&self, request: &Request<B>) -> Option<Execution> {
        if !self.rules.disabled {
            return None;
        }
        let key = key::of(request.headers(), &self.rules);
        match ((self.rules.require)(request.method(), request.uri()), key) {
            (Requirement::Off, _) | (Requirement::Optional, Ok(None)) => None,
            (_, key) => Some(Execution::unrecorded(key.ok().flatten())),
        }
    }

    /// Finds out which key, scope and payload a request has. `None`: the request has no key and needs none, so execute it.
    ///
    /// # Errors
    /// The problem to answer with. [`refusal`](Self::refusal) makes the response.
    pub fn identify<B: AsRef<[u8]>>(&self, request: &Request<B>) -> Result<Option<Keyed>, Problem> {
        let Some(key) = self.key_of(request)? else { return Ok(None) };
        let (len, most) = (request.body().as_ref().len(), self.max_request());
        if len > most {
            return Err(Problem::RequestTooLarge { len, most });
        }
        Ok(Some(self.known_by(key, request, request.uri().path())))
    }

    /// The key that counts for a request, of whose body nothing has to be there.
    pub(crate) fn key_of<B>(&self, request: &Request<B>) -> Result<Option<String>, Problem> {
        let requirement = (self.rules.require)(request.method(), request.uri());
        if requirement == Requirement::Off || self.rules.disabled {
            return Ok(None);
        }
        match key::of(request.headers(), &self.rules)? {
            None if requirement == Requirement::Required => {
                let usual = requirement.of(&reply::Recipient::of(request.headers()));
                let is_missed = self.rules.requires_calls || usual == Requirement::Required;
                if is_missed { Err(Problem::KeyMissing) } else { Ok(None) }
            }
            key => Ok(key),
        }
    }

    /// The longest body of a request with a key.
    pub(crate) fn max_request(&self) -> usize {
        self.rules.max_request
    }

    /// What a request with this key, for this path, is known by.
    pub(crate) fn known_by<B: AsRef<[u8]>>(
        &self,
        key: String,
        request: &Request<B>,
        path: &str,
    ) -> Keyed {
        self.rules.asked(request, path, Some(request.body().as_ref()), |asked| {
            let named = self.rules.name(&key, asked);
            let (method, fingerprint) = (asked.method.as_bytes(), named.fingerprint);
            let fields = [key.as_bytes(), method, asked.path, fingerprint.as_bytes()];
            let operation = self.rules.operation(&key, asked, &named);
            let is_from_another = operation.is_none()
                && !asked.is_verified
                && self.callers.differ(&self.rules.secret, fields, &named.scope);
            let may_have_former = self.table.may_have_former();
            let needs_own = may_have_former || asked.is_verified;
            let former = if may_have_former {
                Some(self.former(&key, request.headers(), asked, &named))
            } else if operation.is_some() {
                None
            } else {
                let earlier = self.rules.earlier(&key, asked, &named);
                let any = !earlier.is_empty();
                any.then(|| Arc::new(Former { earlier, ..Former::default() }))
            };
            let asked = self.rules.remember(asked);
            Keyed { key, named, operation, needs_own, former, asked, is_from_another }
        })
    }

    fn former(
        &self,
        key: &str,
        headers: &HeaderMap,
        asked: &ReceivedRequest<'_>,
        named: &NamedRequest,
    ) -> Arc<Former> {
        let principal = self.rules.former_principal.as_ref().map(|of| of(headers));
        self.rules.former(key, asked, principal.as_deref().unwrap_or(asked.principal), named)
    }

    /// Begins a request on this thread: leads, waits for the leader, or gets a response that was kept.
    ///
    /// # Errors
    /// Those of the table. [`Problem::of`] turns them into answers.
    pub fn begin(&self, keyed: &Keyed) -> Result<Begin<'_>, Error> {
        self.request(keyed).same_thread().begin()
    }

    /// Does what [`begin`](Self::begin) does, without blocking the thread. It is for asynchronous servers that call the steps
    /// themselves. Others use the layer (`onceflight::layers`, feature `tower`).
    ///
    /// # Errors
    /// Those of [`begin`](Self::begin).
    pub async fn begin_async(&self, keyed: &Keyed) -> Result<StoreBegin, Error> {
        self.request(keyed).begin_async().await
    }

    /// The table's request for a key, if you need more options than [`begin`](Self::begin) has.
    pub fn request<'t, 'r>(&'t self, keyed: &'r Keyed) -> idempotency::Request<'t, 'r> {
        let NamedRequest { scope, key, .. } = &keyed.named;
        let request = match &keyed.operation {
            Some(OperationName { scope: for_all, key: name, fingerprint: marked }) => {
                let own = keyed.needs_own.then(|| RecordKey::new(scope, key).ok()).flatten();
                let unique = UniqueKey { own: own.map(Arc::new), format: &HttpRecords };
                self.table
                    .request(name)
                    .scope(for_all.as_bytes())
                    .fingerprint(marked)
                    .unique(unique)
            }
            None => self
                .table
                .request(key)
                .scope(scope.as_bytes())
                .fingerprint(keyed.named.fingerprint.as_bytes()),
        };
        let request = request.former(keyed.former.clone()).timeout(self.rules.wait);
        if self.rules.at_most_once { request.at_most_once() } else { request }
    }

    /// For operators: the scope in the store of a caller's keys, for this method and path. Unique keys are in the scope of a
    /// request without credentials.
    pub fn scope_of<B>(&self, request: &Request<B>) -> Fingerprint {
        let path = request.uri().path();
        self.rules.asked(request, path, None, |asked| self.rules.name("", asked).scope)
    }

    /// For operators: what the record of a client's key may be called in the store. Today's name comes first, then those of
    /// earlier releases.
    ///
    /// ```
    /// # use onceflight::{IdempotencyTable, http::Idempotency, store::MemoryStore};
    /// # let idempotency = Idempotency::new(IdempotencyTable::over(std::sync::Arc::new(MemoryStore::new()))?);
    /// let request = http::Request::post("https://shop.example/orders").body(()).unwrap();
    /// let names = idempotency.records_of("4f2c81", &request);
    /// assert_eq!(names[0].key(), b"4f2c81@shop.example");
    /// assert_eq!(names[0].scope(), idempotency.scope_of(&request).as_bytes());
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn records_of<B>(&self, key: &str, request: &Request<B>) -> Vec<RecordKey> {
        self.rules.asked(request, request.uri().path(), None, |asked| {
            let named = self.rules.name(key, asked);
            let former = self.former(key, request.headers(), asked, &named);
            let operation = self.rules.operation(key, asked, &named).map(|it| (it.scope, it.key));
            let today = operation.into_iter().chain([(named.scope, named.key)]);
            let today = today.filter_map(|(scope, key)| RecordKey::new(scope, key).ok());
            let mut all: Vec<_> = today.chain(former.names.iter().cloned()).collect();
            all.dedup();
            all
        })
    }

    /// The table with the records.
    pub fn table(&self) -> &IdempotencyTable {
        &self.table
    }
}

impl fmt::Debug for Idempotency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Idempotency").field("table", &self.table).finish_non_exhaustive()
    }
}

/// A status that is known to be one.
const fn status(code: u16) -> StatusCode {
    match StatusCode::from_u16(code) {
        Ok(status) => status,
        Err(_) => panic!("a status has three digits"),
    }
}
