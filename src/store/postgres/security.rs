//! Whether a connection is encrypted, and whose certificate is taken: `sslmode` and what goes with it, as in libpq.
//!
//! | `sslmode` | is tried | the server's certificate |
//! |-|-|-|
//! | `disable` | without TLS | |
//! | `allow` | without, then with it | isn't looked at |
//! | `prefer`, the default | with TLS, then without | isn't looked at |
//! | `require` | with TLS | isn't looked at |
//! | `verify-ca` | with TLS | is signed by an authority of `sslrootcert`, or else of the system's |
//! | `verify-full` | with TLS | and is for the host in the URL |
//!
//! With `sslrootcert`, the weaker ones look at it as `verify-ca` does. `sslrootcert=system` means `verify-full`.

#[cfg(feature = "tls")]
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use super::wire::{Driver, Wire};
use crate::error::{Error, ErrorKind};
#[cfg(feature = "tls")]
use crate::store::tls::{self, TlsOptions, Verify};
#[cfg(feature = "tls")]
use rustls::version::{TLS12, TLS13};
#[cfg(feature = "tls")]
use std::sync::Arc;

/// What a URL says of it.
#[cfg_attr(not(feature = "tls"), allow(dead_code))] // only `mode` matters
pub(super) struct AskedSecurity {
    pub mode: Option<String>,
    pub roots: Option<String>,
    pub certificate: Option<String>,
    pub key: Option<String>,
    /// `sslsni`: tells the server, in clear, which host is meant.
    pub names_host: bool,
    /// `ssl_min_protocol_version` and `ssl_max_protocol_version`.
    pub lowest: Option<String>,
    pub highest: Option<String>,
}

/// What connections are made with.
pub(super) struct Security {
    /// In the order in which they are tried.
    pub(super) modes: &'static [SslMode],
    #[cfg(feature = "tls")]
    tls: Option<Arc<rustls::ClientConfig>>,
    /// Limits the warning about a fallback to one per store, instead of one per connection.
    #[cfg(feature = "tls")]
    has_warned: AtomicBool,
}

/// For sockets that are files, too.
pub(super) const PLAIN: &[SslMode] = &[SslMode::Disable];

impl Security {
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): the URL, or a file that it names. [`Unsupported`](ErrorKind::Unsupported): there is
    /// no TLS in this build.
    #[cfg(feature = "tls")]
    pub(super) fn new(asked: &AskedSecurity) -> Result<Self, Error> {
        let system = asked.roots.as_deref() == Some("system");
        let usual = if system { "verify-full" } else { "prefer" };
        let authority = if asked.roots.is_some() { Verify::Authority } else { Verify::Nothing };
        let (modes, verify): (&[_], _) = match asked.mode.as_deref().unwrap_or(usual) {
            "disable" => return Ok(Self { modes: PLAIN, tls: None, has_warned: false.into() }),
            "verify-full" => (&[SslMode::Require], Verify::Name),
            _ if system => return Err(invalid("sslrootcert=system needs sslmode=verify-full")),
            "allow" => (&[SslMode::Disable, SslMode::Require], authority),
            "prefer" => (&[SslMode::Prefer, SslMode::Disable], authority),
            "require" => (&[SslMode::Require], authority),
            "verify-ca" => (&[SslMode::Require], Verify::Authority),
            _ => return Err(invalid(MODES)),
        };
        let client = match (&asked.certificate, &asked.key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            _ => return Err(invalid("it has only one of sslcert and sslkey; name both")),
        };
        let roots = asked.roots.as_ref().map(Into::into);
        let options = TlsOptions { verify, roots, client, versions: versions(asked)? };
        let mut config = tls::config(&options)?.as_ref().clone();
        config.enable_sni = asked.names_host;
        config.alpn_protocols = vec![b"postgresql".into()];
        Ok(Self { modes, tls: Some(Arc::new(config)), has_warned: false.into() })
    }

    #[cfg(not(feature = "tls"))]
    pub(super) fn new(asked: &AskedSecurity) -> Result<Self, Error> {
        match asked.mode.as_deref() {
            None | Some("disable" | "allow" | "prefer") => Ok(Self { modes: PLAIN }),
            Some("require" | "verify-ca" | "verify-full") => Err(Error::new(
                ErrorKind::Unsupported,
                "this build has no TLS; build with the feature `tls`, or remove sslmode from the URL",
            )),
            Some(_) => Err(invalid(MODES)),
        }
    }

    /// Warns that a connection is retried in plain text, if its TLS handshake in `mode` failed.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables, clippy::unused_self))]
    pub(super) fn warn_of_fallback(
        &self,
        mode: SslMode,
        server: &str,
        error: &tokio_postgres::Error,
    ) {
        #[cfg(feature = "tls")]
        if mode == SslMode::Prefer
            && let Some(cause) = tls::explain(error)
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            log::warn!(
                target: "onceflight",
                "the TLS handshake with {server} failed, so the connection falls back to plain \
                 text: {cause}. Set sslmode=require to forbid this, or sslmode=disable to accept it"
            );
        }
    }

    /// Logs in over a socket to `host`.
    pub(super) async fn log_in(
        &self,
        mode: SslMode,
        host: &str,
        config: &Config,
        wire: Wire,
    ) -> Result<(Client, Box<dyn Driver>), tokio_postgres::Error> {
        let mut config = config.clone();
        config.ssl_mode(mode);
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let tls = tls::postgres::Connector { config: Arc::clone(tls), host: host.into() };
            let (client, driver) = config.connect_raw(wire, tls).await?;
            return Ok((client, Box::new(driver)));
        }
        #[cfg(not(feature = "tls"))]
        let _ = host;
        let (client, driver) = config.connect_raw(wire, NoTls).await?;
        Ok((client, Box::new(driver)))
    }
}

/// Those of TLS. Older ones than 1.2 nobody speaks any more.
#[cfg(feature = "tls")]
fn versions(asked: &AskedSecurity) -> Result<tls::Versions, Error> {
    let read = |name: &str, value: &Option<String>| match value.as_deref().map(str::to_lowercase) {
        None => Ok(None),
        Some(it) if it == "tlsv1.3" => Ok(Some(3)),
        Some(it) if it == "tlsv1.2" => Ok(Some(2)),
        Some(it) if name == "ssl_min_protocol_version" && it.starts_with("tlsv1") => Ok(Some(2)),
        Some(_) => Err(invalid(&format!("{name} must be TLSv1.2 or TLSv1.3"))),
    };
    let lowest = read("ssl_min_protocol_version", &asked.lowest)?.unwrap_or(2);
    match (lowest, read("ssl_max_protocol_version", &asked.highest)?.unwrap_or(3)) {
        (2, 3) => Ok(tls::Versions::Usual),
        (2, 2) => Ok(tls::Versions::Only(&TLS12)),
        (3, 3) => Ok(tls::Versions::Only(&TLS13)),
        _ => Err(invalid("ssl_min_protocol_version is above ssl_max_protocol_version")),
    }
}

/// Whether the next mode may fare better: TLS failed, or the server lets nobody in that way.
pub(super) fn is_about_tls(error: &tokio_postgres::Error) -> bool {
    #[cfg(feature = "tls")]
    if tls::explain(error).is_some() {
        return true;
    }
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

const MODES: &str = "sslmode must be disable, allow, prefer, require, verify-ca or verify-full";

pub(super) fn invalid(detail: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("this Postgres URL can't be used: {detail}"))
}
