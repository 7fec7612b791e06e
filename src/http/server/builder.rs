//! Sets up an [`Idempotency`].

use std::io::{self, Write};
use std::sync::Once;
use std::time::Duration;

use http::{HeaderMap, HeaderName, Method, StatusCode, Uri};

use super::Idempotency;
use crate::http::legacy::Lookback;
use crate::http::name::LatestCallers;
use crate::http::rules::{Keep, Requirement, Rules, options};
use crate::idempotency::IdempotencyTable;

/// The options of an [`Idempotency`].
///
/// | option | default |
/// |-|-|
/// | [`require`](Self::require) | POST and PATCH must have a key, PUT and DELETE may have one |
/// | [`strict_keys`](Self::strict_keys) | off: a key may have quotes or not |
/// | [`principal`](Self::principal), [`verified_principal`](Self::verified_principal) | the header `Authorization` |
/// | [`unique_keys`](Self::unique_keys) | no: only a UUID of version 4 or 7 names its operation |
/// | [`aliases`](Self::aliases) | none: each host is a service of its own, except for `www.` |
/// | [`payload`](Self::payload) | what the body means, and the query |
/// | [`ignore_fields`](Self::ignore_fields) | tokens against forgery and robots, in forms |
/// | [`at_most_once`](Self::at_most_once) | no: what may have happened is executed again |
/// | [`keep`](Self::keep), [`replay_all`](Self::replay_all) | by the response: see the [module](crate::http) |
/// | [`login_pages`](Self::login_pages) | `login`, `signin`, `sso` and the like |
/// | [`strip`](Self::strip) | headers of the connection, `Date`, `Content-Length` |
/// | [`wait`](Self::wait), [`retry_after`](Self::retry_after), [`finish_within`](Self::finish_within) | see `docs/http.md` |
/// | [`max_request`](Self::max_request) | 16 MiB |
/// | [`secret`](Self::secret) | a public one |
/// | [`problems`](Self::problems), [`docs`](Self::docs) | `urn:onceflight:problem:`, none |
/// | [`page`](Self::page) | a plain one |
/// | [`old_names`](Self::old_names) | no; for the time of an upgrade |
/// | [`disabled`](Self::disabled) | no; for tests only |
///
/// How long a response is kept, how large it may be, and what happens after a lost execution are options of the table:
/// [`ttl`](crate::idempotency::Builder::ttl), [`max_response_len`](crate::idempotency::Builder::max_response_len),
/// [`on_lease_expired`](crate::idempotency::Builder::on_lease_expired).
///
/// ```
/// use onceflight::IdempotencyTable;
/// use onceflight::http::{Idempotency, Requirement};
/// use onceflight::store::MemoryStore;
/// use std::sync::Arc;
/// use std::time::Duration;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let idempotency = Idempotency::builder()
///     .require(|method, uri| match uri.path() {
///         "/login" => Requirement::Off,
///         _ => Requirement::usual(method),
///     })
///     .wait(Duration::from_secs(30))
///     .over(table);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Default)]
#[must_use = "a builder does nothing until it has a table"]
pub struct Builder {
    rules: Rules,
}

impl Builder {
    fn with(mut self, set: impl FnOnce(&mut Rules)) -> Self {
        set(&mut self.rules);
        self
    }

    /// Answers a successful POST or PATCH with 201 at first, and with 200 when it is repeated. While the first request is in
    /// progress, others with its key get 409 at once. PUT and DELETE need no key and keep their status. This replaces earlier
    /// settings of [`require`](Self::require) and [`wait`](Self::wait).
    pub fn created_then_ok(mut self) -> Self {
        self.rules.successes = Some((StatusCode::CREATED, StatusCode::OK));
        self.rules.wait = Duration::ZERO;
        self.require(|method, _| Requirement::usual(method))
    }

    /// Decides by method and URL whether a request must have a key. Otherwise calls of gRPC need none.
    pub fn require(
        mut self,
        require: impl Fn(&Method, &Uri) -> Requirement + Send + Sync + 'static,
    ) -> Self {
        self.rules.require = Box::new(require);
        self.rules.requires_calls = true;
        self
    }

    /// Refuses keys without quotes, as the draft standard does (a String of RFC 8941). By default `4f2c81` and `"4f2c81"` are
    /// the same key, because many clients send no quotes.
    pub fn strict_keys(self, strict: bool) -> Self {
        self.with(|rules| rules.strict = strict)
    }

    /// The opposite of [`strict_keys`](Self::strict_keys).
    pub fn lenient_keys(self, lenient: bool) -> Self {
        self.strict_keys(!lenient)
    }

    /// Returns who calls: credentials, or nothing for a guest. Only a retry with the same ones gets the response. With others,
    /// a unique key gets [`CarriedOut`](crate::http::Problem::CarriedOut), and any other key is executed again.
    pub fn principal(
        mut self,
        principal: impl Fn(&HeaderMap) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        self.rules.principal = Box::new(principal);
        self.rules.is_verified = false;
        self
    }

    /// Does what [`principal`](Self::principal) does, for a user whom the server has verified. Then another user has an
    /// operation of their own with the same unique key. Never return a token, or what a client only claims: after a change of
    /// that, a retry would be executed again.
    ///
    /// ```
    /// use onceflight::http::Idempotency;
    ///
    /// // A layer in front has checked the token, and has replaced this header.
    /// let rules = Idempotency::builder().verified_principal(|headers| {
    ///     headers.get("x-user").map(|user| user.as_bytes().to_vec()).unwrap_or_default()
    /// });
    /// ```
    ///
    /// Return an id, and no token: operators read it where the outcome of a request is unknown.
    pub fn verified_principal(
        mut self,
        user: impl Fn(&HeaderMap) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        self.rules.principal = Box::new(user);
        self.rules.is_verified = true;
        self
    }

    /// Returns who called by the names of the first release, if they were others. For our proxy.
    #[doc(hidden)]
    pub fn former_principal(
        self,
        principal: impl Fn(&HeaderMap) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        self.with(|rules| rules.former_principal = Some(Box::new(principal)))
    }

    /// Hosts that are one service: the same key at any of them is the same key. `*` is any host.
    ///
    /// ```
    /// use onceflight::http::Idempotency;
    ///
    /// let rules = Idempotency::builder().aliases(["shop.example", "shop.example.org"]);
    /// ```
    pub fn aliases(self, hosts: impl IntoIterator<Item: AsRef<str>>) -> Self {
        self.with(|rules| rules.alias(hosts))
    }

    /// Returns what identifies the payload, in place of what the body means: some of its fields, for example. The query string
    /// always counts.
    pub fn payload(
        self,
        payload: impl Fn(&Uri, &HeaderMap, &[u8]) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        self.with(|rules| rules.payload = Some(Box::new(payload)))
    }

    /// Fields of forms and members of JSON, at any depth, that don't count in a payload, because a retry has them anew: `sent_at`,
    /// for example.
    pub fn ignore_fields(self, names: impl IntoIterator<Item: Into<String>>) -> Self {
        self.with(|rules| rules.ignored_fields.extend(names.into_iter().map(Into::into)))
    }

    /// Decides by status what a response says about its request. The default is [`Keep::usual`].
    pub fn keep(self, keep: impl Fn(StatusCode) -> Keep + Send + Sync + 'static) -> Self {
        self.with(|rules| rules.keep = Box::new(keep))
    }

    /// Which paths are login pages, in place of the default. A redirect to one of them that leads back to this request says
    /// that it wasn't executed. A page is a part of a path, such as `login`, or a whole path, such as `/account/enter`.
    pub fn login_pages(self, pages: impl IntoIterator<Item: Into<String>>) -> Self {
        self.with(|rules| rules.login_pages = pages.into_iter().map(Into::into).collect())
    }

    /// Leaves a header out of the response that is kept, such as one with a secret of the caller.
    pub fn strip(self, name: HeaderName) -> Self {
        self.with(|rules| rules.strip.push(name))
    }

    /// The beginning of a problem's type. The problem's name follows it.
    pub fn problems(self, base: impl Into<String>) -> Self {
        self.with(|rules| rules.problems = base.into())
    }

    /// A page where clients read about keys. It is the `Link` of a problem.
    pub fn docs(self, url: impl Into<String>) -> Self {
        self.with(|rules| rules.docs = Some(url.into()))
    }

    /// The page for people who are refused something, in place of the usual one. Browsers ask for HTML and get it; programs get
    /// the problem document. These parts are filled in: `{title}` says what happened, `{payment}` whether they have paid, and
    /// `{advice}` what to do; `{status}` is the status, and `{name}` the last part of the [problem's](crate::http::Problem) type.
    pub fn page(self, template: impl Into<String>) -> Self {
        self.with(|rules| rules.page = Some(template.into()))
    }

    options! {
        /// Says that all keys are random. Then each names its operation, whoever calls, as a UUID of version 4 or 7 always does.
        /// Don't set it if two clients may send the same key, such as `order-7` or a hash of the order: only one would be executed.
        unique_keys: bool,

        /// The principal of a caller without credentials, if that isn't empty. For our proxy.
        #[doc(hidden)]
        nobody: Vec<u8>,

        /// Never executes a request again that may have been executed: for payments, orders and whatever else costs money. After a
        /// 500, a crash or a lost connection, retries get 409 `outcome-unknown` until somebody has decided.
        /// [`idempotency::Builder::at_most_once`](crate::idempotency::Builder::at_most_once) says how long such a key stays.
        at_most_once: bool,

        /// Replays every answer, whatever it says, as the draft standard has it. So a declined card stays declined for this key.
        replay_all: bool,

        /// Names records as builds up to commit 0fa65cf do, and compares payloads by their bytes. Set it while such a build serves the
        /// same store. Without it, this build finds the old one's records, but the old one doesn't find this one's.
        old_names: bool,

        /// How long a request waits for another one with its key. With zero it gets 409 at once.
        wait: Duration,

        /// How long a client should wait before it tries again, in whole seconds.
        retry_after: Duration,

        /// How long the layer reads a stream after its client has left, so that a retry finds all of it. Then the stream counts as
        /// broken off.
        finish_within: Duration,

        /// The longest body of a request with a key, in bytes.
        max_request: usize,

        /// The secret with which callers and payloads are hashed in the store. All processes over one store need the same one, as
        /// long as there are records. With the public one, somebody who reads the store can test guesses of credentials.
        secret: [u8; 16],

        /// Turns keys off, for tests of handlers. Every request is executed, the store isn't asked, and nothing is kept. Handlers
        /// that expect an [`Execution`](super::Execution) find one.
        ///
        /// The process prints a warning on stderr. There is no environment variable for this, so that no forgotten setting can turn
        /// the protection off on a server.
        disabled: bool,
    }

    /// Uses this table. Its own scope isn't used.
    pub fn over(self, table: IdempotencyTable) -> Idempotency {
        if self.rules.disabled {
            warn();
        }
        Idempotency {
            table,
            rules: self.rules,
            callers: LatestCallers::default(),
            lookback: Lookback::default(),
        }
    }
}

/// Says, once a process, that there is no safety. To stderr, since there is no log that everybody has; and
/// not by `eprintln`, which panics where there is no stderr.
fn warn() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _ = writeln!(
            io::stderr(),
            "onceflight: Idempotency-Keys are disabled, so every request is executed, also when it is repeated. Use this \
             for tests only."
        );
    });
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}
