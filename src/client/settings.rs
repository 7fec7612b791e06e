//! Reads the ureq settings that a caller has configured on its agent or request.
//!
//! ureq exposes these settings only to name resolvers. To read them, this module runs a dummy
//! request on a special agent. That agent's resolver records the settings and then fails before any
//! I/O.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::time::Duration;

use ureq::config::{Config, ConfigBuilder};
use ureq::http::request::Parts;
use ureq::http::{Request, Response, Uri};
use ureq::typestate::HttpCrateScope;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;
use ureq::{Agent, Body, RequestExt, Timeout};

#[derive(Clone, Copy, Debug)]
pub(super) struct CallSettings {
    /// Whether a 4xx or 5xx status is returned as an error.
    pub status_as_error: bool,
    /// The timeout for the whole request.
    pub global: Option<Duration>,
    per_call: Option<Duration>,
    recv_response: Option<Duration>,
    /// A hash of the settings that affect the response: the headers that ureq adds and its redirect
    /// policy.
    pub config_hash: u64,
}

impl From<&Config> for CallSettings {
    fn from(config: &Config) -> Self {
        let timeouts = config.timeouts();
        let headers = (config.accept(), config.accept_encoding(), config.user_agent());
        let redirects = (config.max_redirects(), config.max_redirects_will_error());
        let mut config_hash = DefaultHasher::new();
        format!("{headers:?} {redirects:?} {:?}", config.redirect_auth_headers())
            .hash(&mut config_hash);
        Self {
            status_as_error: config.http_status_as_error(),
            global: timeouts.global,
            per_call: timeouts.per_call,
            recv_response: timeouts.recv_response,
            config_hash: config_hash.finish(),
        }
    }
}

thread_local! {
    static RECORDED_SETTINGS: Cell<Option<CallSettings>> = const { Cell::new(None) };
}

#[derive(Debug)]
struct SettingsProbe;

impl Resolver for SettingsProbe {
    fn resolve(
        &self,
        _: &Uri,
        config: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        RECORDED_SETTINGS.set(Some(config.into()));
        Err(ureq::Error::HostNotFound)
    }
}

/// Returns the settings of a request that a middleware has received.
pub(super) fn of(parts: &Parts) -> CallSettings {
    read(with_extensions_of(parts).middleware_config())
}

/// Returns the settings with which `agent` would send a request.
pub(super) fn of_agent(agent: &Agent, parts: &Parts) -> CallSettings {
    read(Some(agent.configure_request(with_extensions_of(parts))))
}

fn read(request: Option<ConfigBuilder<HttpCrateScope<()>>>) -> CallSettings {
    static PROBE: LazyLock<Agent> =
        LazyLock::new(|| Agent::with_parts(Config::default(), (), SettingsProbe));
    RECORDED_SETTINGS.set(None);
    if let Some(request) = request {
        let _ = PROBE.run(request.proxy(None).build());
    }
    // A request with a zero timeout fails before it reaches the resolver.
    let expired = CallSettings {
        status_as_error: true,
        global: Some(Duration::ZERO),
        per_call: None,
        recv_response: None,
        config_hash: 0,
    };
    RECORDED_SETTINGS.take().unwrap_or(expired)
}

fn with_extensions_of(parts: &Parts) -> Request<()> {
    let mut request = Request::new(());
    *request.uri_mut() = Uri::from_static("https://settings.invalid/");
    *request.extensions_mut() = parts.extensions.clone();
    request
}

impl CallSettings {
    /// Returns a copy that treats every status as a response.
    pub fn with_any_status(self) -> Self {
        Self { status_as_error: false, ..self }
    }

    /// Returns the caller's shortest response timeout and which setting it comes from.
    pub fn shortest_timeout(&self) -> Option<(Duration, Timeout)> {
        let timeouts = [
            (self.global, Timeout::Global),
            (self.per_call, Timeout::PerCall),
            (self.recv_response, Timeout::RecvResponse),
        ];
        let timeouts = timeouts.into_iter().filter_map(|(time, which)| Some((time?, which)));
        timeouts.min_by_key(|(time, _)| *time)
    }

    /// Configures a request for sending. `waited` is the time that the caller has already spent
    /// waiting for an identical request, and is deducted from its timeouts. Error statuses are
    /// returned as responses, because followers may need the response even if this caller wants an
    /// error.
    pub fn prepare(&self, parts: &mut Parts, waited: Duration) {
        if let Some(request) = with_extensions_of(parts).middleware_config() {
            let remaining =
                |timeout: Option<Duration>| timeout.map(|time| time.saturating_sub(waited));
            let request =
                request.http_status_as_error(false).timeout_global(remaining(self.global));
            let request = request.timeout_per_call(remaining(self.per_call)).build();
            parts.extensions = request.into_parts().0.extensions;
        }
    }

    /// Applies the caller's `http_status_as_error` setting to a response.
    pub fn apply(&self, response: Response<Body>) -> Result<Response<Body>, ureq::Error> {
        let status = response.status();
        if self.status_as_error && (status.is_client_error() || status.is_server_error()) {
            return Err(ureq::Error::StatusCode(status.as_u16()));
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use ureq::SendBody;
    use ureq::middleware::MiddlewareNext;

    use super::*;

    /// A follower that becomes the leader must not get its full timeout a second time.
    #[test]
    fn waiting_counts_against_timeout() {
        let second = Duration::from_secs(1);
        let seen = move |request: Request<SendBody>, _: MiddlewareNext<'_>| {
            let mut parts = request.into_parts().0;
            of(&parts).prepare(&mut parts, second);
            let remaining = of(&parts);
            assert_eq!((remaining.global, remaining.per_call), (Some(2 * second), Some(second)));
            assert!(!remaining.status_as_error);
            remaining.prepare(&mut parts, 5 * second);
            assert_eq!(of(&parts).shortest_timeout(), Some((Duration::ZERO, Timeout::Global)));
            Err(ureq::Error::HostNotFound)
        };
        let config = Config::builder().timeout_global(Some(3 * second)).middleware(seen);
        let agent: Agent = config.timeout_per_call(Some(2 * second)).build().into();
        assert!(matches!(agent.get("http://a.invalid").call(), Err(ureq::Error::HostNotFound)));
    }
}
