//! Options at three levels: the middleware's defaults, named profiles, and per-request options. A
//! profile replaces the defaults, and per-request options override both.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use ureq::http::HeaderName;
use ureq::http::header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION};

use super::event::Event;
use crate::error::{Error, ErrorKind};

/// Default time that a request waits for the response to an identical request.
pub(super) const DEFAULT_WAIT: Duration = Duration::from_secs(30);

/// Default time after which a wait for an identical request is logged.
const DEFAULT_LOG_WAIT_AFTER: Duration = Duration::from_secs(30);

type OnEvent = Box<dyn Fn(&Event) + Send + Sync>;

/// Options that control how requests are coalesced.
///
/// | Option | Default |
/// |-|-|
/// | `enabled` | `true` |
/// | `ttl` | 0: nothing is cached, except by [`mutation_ttl`](Builder::mutation_ttl) |
/// | `wait` | 30 s |
/// | `max_request`, `max_response` | 1 MiB, 16 MiB |
/// | `ignored` | none |
///
/// ```
/// use onceflight::client::Options;
/// use std::time::Duration;
///
/// let options = Options { ttl: Duration::from_secs(1), ..Options::default() };
/// assert!(options.enabled);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether requests are coalesced.
    pub enabled: bool,
    /// How long a response is cached for later requests. Failures, including 5xx, are never cached.
    pub ttl: Duration,
    /// How long a request waits for an identical request. After this time, the waiting request is
    /// sent separately.
    ///
    /// A POST or PATCH without an `Idempotency-Key` isn't safe to repeat, so it isn't sent. If
    /// `wait` has its default value of 30 s, such a request keeps waiting indefinitely. With any
    /// other value, it fails with [`Timeout`](crate::ErrorKind::Timeout).
    pub wait: Duration,
    /// Maximum size of a coalesced request body, in bytes. A larger request is sent separately,
    /// with chunked encoding if it has no `Content-Length`.
    pub max_request: usize,
    /// Maximum size of a shared response body, in bytes.
    pub max_response: usize,
    /// Headers that are ignored when comparing requests. `Authorization`, `Cookie` and
    /// `Proxy-Authorization` are always compared.
    pub ignored: Vec<HeaderName>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            enabled: true,
            ttl: Duration::ZERO,
            wait: DEFAULT_WAIT,
            max_request: 1 << 20,
            max_response: 16 << 20,
            ignored: Vec::new(),
        }
    }
}

impl Options {
    pub(super) fn ignores(&self, name: &HeaderName) -> bool {
        const CREDENTIALS: [HeaderName; 3] = [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION];
        self.ignored.contains(name) && !CREDENTIALS.contains(name)
    }
}

/// Per-request options. Add them to the request's extensions.
///
/// ```no_run
/// use onceflight::client::{Coalesce, Wish};
///
/// let agent = ureq::Agent::config_builder().middleware(Coalesce::new()).build().new_agent();
/// let alone = agent.get("https://example.com/report").extension(Wish::off()).call()?;
/// # Ok::<(), ureq::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Wish {
    enabled: Option<bool>,
    ttl: Option<Duration>,
    pub(super) stale_for: Option<Duration>,
    pub(super) renew_before: Option<Duration>,
    wait: Option<Duration>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) caller: Option<Vec<u8>>,
    pub(super) reads: bool,
    profile: Option<String>,
}

impl Wish {
    /// Enables coalescing for the request, even if it is disabled by default.
    pub fn new() -> Self {
        Self { enabled: Some(true), ..Self::default() }
    }

    /// Disables coalescing for the request.
    pub fn off() -> Self {
        Self { enabled: Some(false), ..Self::default() }
    }

    /// Uses the options of the named [profile](Builder::profile).
    #[must_use]
    pub fn profile(self, name: impl Into<String>) -> Self {
        Self { profile: Some(name.into()), ..self }
    }

    /// Sets how long the response is cached for later requests.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// See [`Builder::stale_for`].
    #[must_use]
    pub fn stale_for(self, time: Duration) -> Self {
        Self { stale_for: Some(time), ..self }
    }

    /// See [`Builder::renew_before`].
    #[must_use]
    pub fn renew_before(self, time: Duration) -> Self {
        Self { renew_before: Some(time), ..self }
    }

    /// Sets how long the request waits for an identical one.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Sets a custom key. Requests with the same key are identical; their methods, URLs,
    /// credentials and bodies are not compared.
    #[must_use]
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(key.as_ref().to_vec()), ..self }
    }

    /// Identifies the user on whose behalf the request is sent, so that this user's identical
    /// concurrent writes are sent once. A second click within 500 ms gets the first response too.
    /// The response to a read isn't shared with other users if it is marked `private` or
    /// `no-store`. An empty value identifies nobody.
    #[must_use]
    pub fn caller(self, caller: impl AsRef<[u8]>) -> Self {
        let caller = caller.as_ref();
        Self { caller: (!caller.is_empty()).then(|| caller.to_vec()), ..self }
    }

    /// Marks a POST, such as a search, as having no side effects. GraphQL queries are detected
    /// automatically.
    #[must_use]
    pub fn reads(self) -> Self {
        Self { reads: true, ..self }
    }
}

/// Configures a [`Coalesce`](super::Coalesce). See [`Options`] for the defaults.
///
/// ```
/// use onceflight::client::{Coalesce, EventKind};
/// use std::time::Duration;
///
/// let coalesce = Coalesce::builder()
///     .ttl(Duration::from_secs(1))
///     .on_event(|event| {
///         if event.kind == EventKind::Shared {
///             println!("another request had the response after {:?}", event.took);
///         }
///     })
///     .build();
/// let agent: ureq::Agent = ureq::Agent::config_builder().middleware(coalesce).build().into();
/// ```
#[derive(Default)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct Builder {
    pub(super) defaults: Options,
    has_ttl: bool,
    mutation_ttl: Option<Duration>,
    merge_writes: bool,
    pub(super) stale_for: Duration,
    pub(super) renew_before: Duration,
    log_wait_after: Option<Duration>,
    profiles: HashMap<String, Options>,
    pub(super) on_event: Option<OnEvent>,
}

impl Builder {
    /// Sets whether requests without a [`Wish`] are coalesced.
    pub fn enabled(mut self, enabled: bool) -> Self {
        self.defaults.enabled = enabled;
        self
    }

    /// Sets how long responses are cached, for all methods.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        (self.defaults.ttl, self.has_ttl) = (ttl, true);
        self
    }

    /// Sets whether identical concurrent writes are merged even if they have neither a key nor a
    /// [caller](Wish::caller). Enable this only if all writes are for one person, because two
    /// customers' equal payments would otherwise become one. A [`ttl`](Self::ttl) or a
    /// [`mutation_ttl`](Self::mutation_ttl) above 0 has the same effect.
    pub fn merge_writes(mut self, merge: bool) -> Self {
        self.merge_writes = merge;
        self
    }

    /// Sets the minimum time for which the response to a POST, PUT, PATCH or DELETE is cached, so
    /// that the second click of a double click receives it. A response with
    /// `Cache-Control: no-store` is cached for exactly this long.
    ///
    /// For a request with a [caller](Wish::caller), the default is 500 ms, or [`ttl`](Self::ttl) if
    /// you have set a shorter TTL. Without a caller the default is 0, because identical writes may
    /// come from two users or be intentional. [`Wish::ttl`] can lower this minimum for one request.
    pub fn mutation_ttl(mut self, ttl: Duration) -> Self {
        self.mutation_ttl = Some(ttl);
        self
    }

    /// Sets how long a stale response may be served after its TTL has passed. This applies only to
    /// reads. The first request that finds the stale response is sent to the server, while all
    /// other requests get the stale response immediately. If the request that was sent fails, its
    /// caller gets the stale response too.
    pub fn stale_for(mut self, time: Duration) -> Self {
        self.stale_for = time;
        self
    }

    /// Makes the response to a read [stale](Self::stale_for) early, when only `time` remains of its
    /// TTL.
    pub fn renew_before(mut self, time: Duration) -> Self {
        self.renew_before = time;
        self
    }

    /// Sets how long a request waits for an identical one. See [`Options::wait`].
    pub fn wait(mut self, wait: Duration) -> Self {
        self.defaults.wait = wait;
        self
    }

    /// Sets when a warning reports that callers wait for a request that makes no progress. The time
    /// counts from the first caller that waited, even if that caller has given up, and starts again
    /// with each chunk of the response. Defaults to 30 s. Raise it above the duration of your long
    /// polls, and above the pauses in your streams.
    pub fn log_wait_after(mut self, time: Duration) -> Self {
        self.log_wait_after = Some(time);
        self
    }

    /// Sets the maximum body sizes, in bytes, of a coalesced request and of a shared response.
    pub fn max_body(mut self, request: usize, response: usize) -> Self {
        (self.defaults.max_request, self.defaults.max_response) = (request, response);
        self
    }

    /// Ignores a header, such as a trace ID, when comparing requests.
    pub fn ignore_header(mut self, name: HeaderName) -> Self {
        self.defaults.ignored.push(name);
        self
    }

    /// Defines a named set of options that requests can select with [`Wish::profile`].
    pub fn profile(mut self, name: impl Into<String>, options: Options) -> Self {
        self.profiles.insert(name.into(), options);
        self
    }

    /// Sets a callback that runs once whenever a coalesced request finishes. The callback runs on
    /// the thread that read the response.
    pub fn on_event(mut self, on_event: impl Fn(&Event) + Send + Sync + 'static) -> Self {
        self.on_event = Some(Box::new(on_event));
        self
    }

    /// Returns the time after which a wait is logged.
    pub(super) fn long_wait(&self) -> Duration {
        self.log_wait_after.unwrap_or(DEFAULT_LOG_WAIT_AFTER)
    }

    /// Resolves the options for one request.
    pub(super) fn options(&self, overrides: &Wish) -> Result<Options, ureq::Error> {
        let base = match &overrides.profile {
            None => &self.defaults,
            Some(name) => self.profiles.get(name).ok_or_else(|| {
                let detail =
                    format!("there is no profile {name}; add it when you build the middleware");
                ureq::Error::Other(Error::new(ErrorKind::Invalid, detail).into())
            })?,
        };
        Ok(Options {
            enabled: overrides.enabled.unwrap_or(base.enabled),
            ttl: overrides.ttl.unwrap_or(base.ttl),
            wait: overrides.wait.unwrap_or(base.wait),
            ..base.clone()
        })
    }

    /// Returns whether a write without a key joins an identical one.
    pub(super) fn merges_write(&self, overrides: &Wish, options: &Options) -> bool {
        let has_ttl = !options.ttl.is_zero() || self.mutation_ttl.is_some_and(|ttl| !ttl.is_zero());
        overrides.caller.is_some() || self.merge_writes || has_ttl
    }

    /// Returns the minimum TTL for the response to a write, or zero for a read.
    pub(super) fn window(&self, overrides: &Wish, reads: bool) -> Duration {
        const DOUBLE_CLICK: Duration = Duration::from_millis(500);
        let default = if self.has_ttl { self.defaults.ttl.min(DOUBLE_CLICK) } else { DOUBLE_CLICK };
        let min_ttl = self.mutation_ttl.or(overrides.caller.as_ref().map(|_| default));
        let min_ttl = min_ttl.filter(|_| !reads).unwrap_or_default();
        overrides.ttl.map_or(min_ttl, |ttl| ttl.min(min_ttl))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("defaults", &self.defaults).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutation_ttl_defaults_to_500_ms_or_shorter_ttl() {
        let ms = Duration::from_millis;
        for (builder, ttl, mutation_ttl) in [
            (Builder::default(), ms(0), ms(500)),
            (Builder::default().ttl(ms(0)), ms(0), ms(0)),
            (Builder::default().ttl(ms(9000)), ms(9000), ms(500)),
            (Builder::default().mutation_ttl(ms(100)).ttl(ms(9000)), ms(9000), ms(100)),
            (Builder::default().ttl(ms(0)).mutation_ttl(ms(100)), ms(0), ms(100)),
        ] {
            assert_eq!(builder.defaults.ttl, ttl);
            assert_eq!(builder.window(&Wish::new().caller("ada"), false), mutation_ttl);
        }
    }
}
