//! TLS configuration for clients and for the backend.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::text_file;

const PEM_ADVICE: &str = "use the PEM format, and save it as UTF-8";

#[allow(deprecated)] // `ring` has no post-quantum key exchange, but the provider that does takes minutes to build.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A server or client certificate and its key. They come from two PEM files, and can be reloaded.
#[derive(Debug)]
pub struct Certificate {
    /// The common prefix of the certificate's flag and the key's flag, such as `--tls`. Error
    /// messages use the prefix to name the flags.
    flags: &'static str,
    files: [String; 2],
    current: RwLock<Arc<CertifiedKey>>,
}

impl Certificate {
    /// # Errors
    /// The message names the invalid file and the cause.
    pub fn read(flags: &'static str, certificate: &str, key: &str) -> Result<Arc<Self>, String> {
        let current = RwLock::new(Arc::new(load_certified_key(flags, certificate, key)?));
        Ok(Arc::new(Self { flags, files: [certificate.into(), key.into()], current }))
    }

    /// Loads the current contents of the files.
    ///
    /// # Errors
    /// The message names the invalid file and the cause.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let [certificate, key] = &self.files;
        load_certified_key(self.flags, certificate, key)
    }

    /// Replaces the certificate for new connections.
    pub fn replace(&self, new: CertifiedKey) {
        *self.current.write() = Arc::new(new);
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn load_certified_key(flags: &str, certificate: &str, key: &str) -> Result<CertifiedKey, String> {
    let chain_error = |error: pem::Error| format!("{flags}-cert: {certificate}: {error}");
    let key_error = |error: pem::Error| match error {
        pem::Error::NoItemsFound => format!("{flags}-key: {key} contains no key; {PEM_ADVICE}"),
        error => format!("{flags}-key: {key}: {error}"),
    };
    let read = |path| text_file::read(path).map_err(pem::Error::Io);
    let chain = read(certificate)
        .and_then(|text| CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>())
        .map_err(chain_error)?;
    if chain.is_empty() {
        return Err(format!("{flags}-cert: {certificate} contains no certificate; {PEM_ADVICE}"));
    }
    let text = read(key).map_err(key_error)?;
    if text.windows(9).any(|word| word == b"ENCRYPTED") {
        return Err(format!(
            "{flags}-key: {key} has a passphrase; remove it with openssl pkey -in {key}"
        ));
    }
    let secret = PrivateKeyDer::from_pem_slice(&text).map_err(key_error)?;
    CertifiedKey::from_der(chain, secret, &provider())
        .map_err(|error| format!("{flags}-cert and {flags}-key: {error}"))
}

/// Builds the acceptor for clients, which offers HTTP/2 and HTTP/1.1.
///
/// # Errors
/// Fails if the provider supports no safe TLS version.
pub fn acceptor(certificate: Arc<Certificate>) -> Result<TlsAcceptor, String> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Builds the HTTP/1.1 and HTTP/2 connectors for a backend, trusting the system's CAs.
///
/// # Errors
/// Fails if the system has no CA certificates.
pub fn connectors(
    client_certificate: Option<Arc<Certificate>>,
) -> Result<[TlsConnector; 2], String> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        let why = found.errors.first().map_or(String::new(), |error| format!(": {error}"));
        return Err(format!(
            "no trusted CA certificates were found{why}; set SSL_CERT_FILE to a file that \
             contains them"
        ));
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let http1 = match client_certificate {
        Some(certificate) => config.with_client_cert_resolver(certificate),
        None => config.with_no_client_auth(),
    };
    let mut http2 = http1.clone();
    http2.alpn_protocols = vec![b"h2".into()];
    Ok([http1, http2].map(|config| TlsConnector::from(Arc::new(config))))
}

/// Adds a remedy to a handshake error. `openssl req -x509` creates a CA certificate by default.
/// rustls rejects a CA certificate as a server certificate, but its error does not say how to
/// create a valid one.
pub fn with_advice(error: io::Error) -> io::Error {
    if !error.to_string().contains("CaUsedAsEndEntity") {
        return error;
    }
    let advice = "create a self-signed certificate with -addext basicConstraints=CA:FALSE, and set \
         SSL_CERT_FILE to its path";
    io::Error::new(
        error.kind(),
        format!(
            "invalid peer certificate: a CA certificate was used as the server certificate; {advice}"
        ),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::Certificate;
    use test_support::authority::Authority;

    #[test]
    fn pem_files_tolerate_bom_and_crlf() {
        let authority = Authority::new();
        let with = |edit: fn(&str) -> Vec<u8>| {
            let (certificate, key) = authority.issue("DNS:localhost");
            for file in [&certificate, &key] {
                fs::write(file, edit(&fs::read_to_string(file).unwrap())).unwrap();
            }
            Certificate::read("--tls", certificate.to_str().unwrap(), key.to_str().unwrap())
                .map(drop)
        };
        assert_eq!(Ok(()), with(|text| format!("\u{feff}{text}").into()));
        assert_eq!(Ok(()), with(|text| text.replace('\n', "\r\n").into()));
        assert_eq!(Ok(()), with(|text| text.trim_end().into()));
        let locked = with(|text| text.replace("PRIVATE", "ENCRYPTED PRIVATE").into());
        assert!(locked.unwrap_err().contains("has a passphrase"));
        let wide = with(|text| {
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
        });
        let error = wide.unwrap_err();
        assert!(error.contains("--tls-cert") && error.contains("save it as UTF-8"), "{error}");
    }
}
