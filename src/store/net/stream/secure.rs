//! The TLS parameters of a URL, and the TLS handshake. Both need the `tls` feature.

use std::fmt;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;

use super::{Layer, Socket};
use crate::error::{Error, ErrorKind};
#[cfg(feature = "tls")]
use crate::store::net::{tls, trust};

#[cfg(feature = "tls")]
type Config = std::sync::Arc<rustls::ClientConfig>;
#[cfg(not(feature = "tls"))]
type Config = std::convert::Infallible;

/// The error that a full memcached sends in plain text, even on a port with TLS.
#[cfg(feature = "tls")]
const MEMCACHED_IS_FULL: &[u8] = b"ERROR Too many open connections";

/// The TLS configuration for new connections.
#[derive(Clone)]
pub(in crate::store) struct Tls(Config);

// The only mutable state is the session cache, whose lock is poisoned by a panic.
impl UnwindSafe for Tls {}
impl RefUnwindSafe for Tls {}

/// The TLS parameters of a URL, as in libpq: `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Clone, Default)]
pub(in crate::store) struct Parameters {
    mode: Option<String>,
    roots: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Parameters {
    /// Stores a parameter. Returns `false` if it is not a TLS parameter.
    pub fn take(&mut self, name: &str, value: &str) -> bool {
        match name {
            "sslmode" => self.mode = Some(value.into()),
            "sslrootcert" => self.roots = Some(value.into()),
            "sslcert" => self.certificate = Some(value.into()),
            "sslkey" => self.key = Some(value.into()),
            _ => return false,
        }
        true
    }

    /// Builds the TLS configuration. `secure` is whether the URL's scheme requires TLS.
    ///
    /// # Errors
    /// - [`Invalid`](ErrorKind::Invalid) if the parameters conflict or name unusable files.
    /// - [`Unsupported`](ErrorKind::Unsupported) if this build has no TLS.
    pub fn config(self, secure: bool) -> Result<Option<Tls>, Error> {
        let Self { mode, roots, certificate, key } = &self;
        if secure {
            return self.tls().map(Some);
        }
        if mode.is_none() && roots.is_none() && certificate.is_none() && key.is_none() {
            return Ok(None);
        }
        let detail = "sslmode, sslrootcert, sslcert and sslkey are for TLS; begin the URL with \
                      rediss://, rediss-cluster:// or memcacheds://";
        Err(Error::new(ErrorKind::Invalid, detail))
    }

    #[cfg(not(feature = "tls"))]
    #[allow(clippy::unused_self, reason = "it is used where there is TLS")]
    fn tls(self) -> Result<Tls, Error> {
        Err(Error::new(
            ErrorKind::Unsupported,
            "this build has no TLS; build with the feature `tls`",
        ))
    }

    #[cfg(feature = "tls")]
    fn tls(self) -> Result<Tls, Error> {
        use tls::Verify;
        let invalid = |detail| Err(Error::new(ErrorKind::Invalid, detail));
        let verify = match (self.mode.as_deref(), &self.roots) {
            (None | Some("verify-full"), _) => Verify::Name,
            // As in libpq, `require` with a root certificate means `verify-ca`.
            (Some("verify-ca"), _) | (Some("require"), Some(_)) => Verify::Authority,
            (Some("require"), None) => Verify::Nothing,
            _ => return invalid("sslmode must be verify-full, verify-ca or require"),
        };
        let client = match (self.certificate, self.key) {
            (None, None) => None,
            // One file may contain both the certificate and the key.
            (Some(certificate), key) => Some((certificate.clone(), key.unwrap_or(certificate))),
            (None, Some(_)) => return invalid("there is an sslkey, but no sslcert; name both"),
        };
        tls::config(&tls::TlsOptions {
            verify,
            roots: self.roots,
            client,
            ..tls::TlsOptions::default()
        })
        .map(Tls)
    }
}

impl Tls {
    #[cfg(not(feature = "tls"))]
    pub(super) fn handshake(&self, _: Socket, _: &str) -> io::Result<Layer> {
        match self.0 {}
    }

    /// Performs the TLS handshake, and returns once it is complete. The error has the kind
    /// `ResourceBusy` if the server reports that it is full.
    #[cfg(feature = "tls")]
    pub(super) fn handshake(&self, mut socket: Socket, host: &str) -> io::Result<Layer> {
        let name = host.to_owned().try_into().map_err(io::Error::other)?;
        let config = std::sync::Arc::clone(&self.0);
        let mut session = rustls::ClientConnection::new(config, name).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(|error| {
                if error.kind() == io::ErrorKind::TimedOut && socket.first_bytes.is_empty() {
                    let why = "its response is not TLS; it may not support TLS on this port";
                    return io::Error::new(error.kind(), why);
                }
                if socket.first_bytes.starts_with(MEMCACHED_IS_FULL) {
                    let why = "it has too many open connections";
                    return io::Error::new(io::ErrorKind::ResourceBusy, why);
                }
                explain_tls_error(error)
            })?;
        }
        Ok(Layer::Secure(Box::new(rustls::StreamOwned::new(session, socket))))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

/// Replaces a TLS error with one that states the cause and the remedy. The kind of the new error is
/// `Unsupported`, because the server is reachable and retrying will not help. Other errors are
/// unchanged.
#[cfg(feature = "tls")]
pub(super) fn explain_tls_error(error: io::Error) -> io::Error {
    match tls::explain(&error) {
        Some(why) if tls::is_bad_certificate(&error) => trust::untrusted(why),
        Some(why) => io::Error::new(io::ErrorKind::Unsupported, why),
        None => error,
    }
}
