//! Connects `tokio-postgres` to `tokio-rustls`.
//!
//! Cargo has no way to make a dependency conditional on two features at once. A ready-made adapter
//! crate would have to be a dependency of either `tls` or `postgres`. The `tls` feature would then
//! pull in the Postgres driver, or the `postgres` feature would pull in rustls.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ring::digest::{Algorithm, SHA256, SHA384, SHA512, digest};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::{TlsConnector, client};

/// Performs the TLS handshake with one Postgres server.
pub(crate) struct Connector {
    pub config: Arc<ClientConfig>,
    pub host: String,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> TlsConnect<S> for Connector {
    type Stream = Stream<S>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream<S>>> + Send>>;

    fn connect(self, socket: S) -> Self::Future {
        Box::pin(async move {
            let name = ServerName::try_from(self.host)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            TlsConnector::from(self.config).connect(name, socket).await.map(Stream)
        })
    }
}

pub(crate) struct Stream<S>(client::TlsStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        let certificate = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        certificate
            .and_then(|certificate| server_end_point(certificate))
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Computes the `tls-server-end-point` channel binding of RFC 5929: the hash of the certificate,
/// computed with the hash function that the certificate's signature uses. Returns `None` if the
/// signature algorithm names no hash function, as with Ed25519.
fn server_end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    const SEQUENCE: u8 = 0x30;
    const OBJECT_IDENTIFIER: u8 = 0x06;
    // A certificate is a sequence of the signed data, the signature algorithm and the signature.
    let (fields, _) = split_der(SEQUENCE, certificate)?;
    let (_signed, fields) = split_der(SEQUENCE, fields)?;
    let (algorithm, _) = split_der(SEQUENCE, fields)?;
    let (identifier, _) = split_der(OBJECT_IDENTIFIER, algorithm)?;
    Some(digest(hash_function(identifier)?, certificate).as_ref().to_vec())
}

fn hash_function(signature_algorithm: &[u8]) -> Option<&'static Algorithm> {
    const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01"; // 1.2.840.113549.1.1
    const ECDSA: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x03"; // 1.2.840.10045.4.3
    let (last_arc, family) = signature_algorithm.split_last()?;
    match (family, last_arc) {
        // Arc 5 is RSA with SHA-1, which the RFC replaces with SHA-256.
        (RSA, 5 | 11) | (ECDSA, 2) => Some(&SHA256),
        (RSA, 12) | (ECDSA, 3) => Some(&SHA384),
        (RSA, 13) | (ECDSA, 4) => Some(&SHA512),
        _ => None,
    }
}

/// Returns the content of the first value in DER input, and the input that follows that value.
/// Returns `None` if the value is malformed or has a different tag.
fn split_der(tag: u8, input: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&first, input) = input.strip_prefix(&[tag])?.split_first()?;
    match first {
        0..=0x7f => input.split_at_checked(first.into()),
        // TLS limits the size of a certificate, so a length always fits in three bytes.
        0x81..=0x83 => {
            let (length, input) = input.split_at_checked((first & 0x7f).into())?;
            input.split_at_checked(length.iter().fold(0, |sum, &byte| sum << 8 | usize::from(byte)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn self_signed(options: &str) -> Vec<u8> {
        let arguments = "req -x509 -nodes -subj /CN=test -keyout /dev/null -outform DER";
        let mut openssl = Command::new("openssl");
        let output = openssl.args(arguments.split(' ')).args(options.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    #[test]
    fn channel_binding_uses_the_hash_function_of_the_signature() {
        let rsa = "-newkey rsa:1024";
        let ecdsa = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
        for (key, hash, expected) in [
            (rsa, "-sha1", &SHA256),
            (rsa, "-sha256", &SHA256),
            (rsa, "-sha384", &SHA384),
            (rsa, "-sha512", &SHA512),
            (ecdsa, "-sha256", &SHA256),
            (ecdsa, "-sha384", &SHA384),
            (ecdsa, "-sha512", &SHA512),
        ] {
            let certificate = self_signed(&format!("{key} {hash}"));
            let expected = digest(expected, &certificate).as_ref().to_vec();
            assert_eq!(server_end_point(&certificate), Some(expected), "{key} {hash}");
        }
        assert_eq!(server_end_point(&self_signed("-newkey ed25519")), None);
    }

    #[test]
    fn truncated_certificate_has_no_channel_binding() {
        let certificate = self_signed("-newkey rsa:1024 -sha256");
        for length in 0..certificate.len() {
            assert_eq!(server_end_point(&certificate[..length]), None, "{length}");
        }
    }
}
