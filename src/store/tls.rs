//! TLS to servers: which certificates are taken, and what to do about one that isn't.
//!
//! The parameters of a store's URL are libpq's: `sslrootcert`, `sslcert`, `sslkey`. The provider of cryptography is
//! this module's own: a process may have another one, or none.

mod keys;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod provider;
mod records;

use std::error::Error as StdError;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DEFAULT_VERSIONS, DigitallySignedStruct,
    RootCertStore, SignatureScheme, SupportedProtocolVersion,
};

use crate::error::{Error, ErrorKind};

/// What a URL says about TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    pub verify: Verify,
    /// `sslrootcert`: the authorities that are trusted. None, or `system`: the system's.
    pub roots: Option<PathBuf>,
    /// `sslcert` and `sslkey`: who the client is.
    pub client: Option<(PathBuf, PathBuf)>,
    pub versions: Versions,
}

/// Of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Versions {
    #[default]
    Usual,
    Only(&'static SupportedProtocolVersion),
}

/// What of a server's certificate is looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verify {
    /// Whether a trusted authority signed it, for the name that the server was called by.
    #[default]
    Name,
    /// Whether a trusted authority signed it.
    Authority,
    /// Nothing: whoever is in between may read and answer.
    Nothing,
}

/// What connections are made with.
///
/// # Errors
/// [`Invalid`](ErrorKind::Invalid): a file can't be used.
pub(crate) fn config(options: &TlsOptions) -> Result<Arc<ClientConfig>, Error> {
    let provider = provider();
    let verifier = Arc::new(Verifier::new(options, &provider)?);
    let versions = match &options.versions {
        Versions::Usual => DEFAULT_VERSIONS,
        Versions::Only(version) => std::slice::from_ref(version),
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(|error| invalid(&error))?
        .dangerous() // the verifier is ours
        .with_custom_certificate_verifier(verifier);
    let Some((certificate, key)) = &options.client else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let chain = certificates("sslcert", certificate)?;
    let text = read(key).and_then(|text| PrivateKeyDer::from_pem_slice(&text));
    let key = text.map_err(|error| unusable("sslkey", key, &error))?;
    let config = builder.with_client_auth_cert(chain, key);
    let mut config = config.map_err(|error| invalid(&format!("sslcert and sslkey: {error}")))?;
    // Memcached refuses to resume the session of a client that has a certificate: its second connection would fail.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(provider::provider())
}

/// What went wrong with TLS, and the way out. `None`: something else did.
pub(crate) fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref() {
            return Some(explain_tls(error));
        }
        // An `io::Error` has what it was made of, but doesn't name it as its source.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = inner.map_or_else(|| error.source(), |inner| Some(inner));
    }
    None
}

fn explain_tls(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => explain_certificate(error),
        rustls::Error::InvalidMessage(_) => "it doesn't speak TLS on this port".into(),
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
                "it demands a client certificate; name its files with sslcert and sslkey".into()
            }
            // Before TLS 1.3 nothing else is said for want of a certificate.
            AlertDescription::HandshakeFailure => {
                "it refused the TLS handshake; it may demand a client certificate \
                 (name its files with sslcert and sslkey), have an unsupported key such as P-521 \
                 (use P-256, P-384, Ed25519 or RSA), or support only other versions of TLS"
                    .into()
            }
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied
            | AlertDescription::DecryptError => {
                format!("it doesn't accept the client certificate in sslcert ({alert:?})")
            }
            _ => format!("it ended the TLS connection ({alert:?})"),
        },
        other => format!("TLS failed: {other}"),
    }
}

fn explain_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::NotValidForNameContext { expected, presented } => {
            let kind = if matches!(expected, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
            let expected = expected.to_str();
            if presented.is_empty() {
                return format!(
                    "its certificate has no names, since its common name doesn't count; \
                     reissue it with subjectAltName={kind}:{expected}"
                );
            }
            let plain = |name: &String| {
                let name = name.split_once('(').map_or(&**name, |(_kind, name)| name);
                name.trim_matches([')', '"']).to_owned()
            };
            let names = presented.iter().map(plain).collect::<Vec<_>>().join(", ");
            format!("its certificate is for {names}, and not for {expected}; write one of its names in the URL")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired; renew it on the server, or correct this machine's clock".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate isn't valid yet; correct this machine's clock, or the server's certificate".into()
        }
        // The second: by another one of the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "its certificate is signed by an authority that this system doesn't trust; \
             name the file with that authority's certificate with sslrootcert"
            .into(),
        // rustls has no name for this one, only the text of its parser.
        CertificateError::Other(error) if error.to_string() == "UnsupportedCertVersion" => {
            "its certificate has the old format X.509 version 1, which can't name a server; \
             reissue it with a subjectAltName"
                .into()
        }
        other => format!("its certificate can't be accepted: {other}"),
    }
}

/// Looks at a server's certificate, as far as it was told to.
#[derive(Debug)]
struct Verifier {
    verify: Verify,
    roots: RootCertStore,
    /// What was named as an authority may also be the server's own certificate, signed by itself.
    known: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(options: &TlsOptions, provider: &CryptoProvider) -> Result<Self, Error> {
        let (mut roots, mut known) = (RootCertStore::empty(), Vec::new());
        let named = options.roots.as_deref().filter(|path| *path != Path::new("system"));
        if let Some(path) = named {
            known = certificates("sslrootcert", path)?;
            for certificate in &known {
                let added = roots.add(certificate.clone());
                added.map_err(|error| unusable("sslrootcert", path, &error))?;
            }
        } else if options.verify != Verify::Nothing {
            // One that can't be read is no reason to refuse all others.
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if roots.is_empty() {
                return Err(invalid(
                    &"this system has no certificates of authorities: install them (Debian: ca-certificates), \
                      or name a file with sslrootcert",
                ));
            }
        }
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { verify: options.verify, roots, known, algorithms })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verify == Verify::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, between, now, algorithms) {
            // The dates are looked at first. What else there is to say of an authority's certificate doesn't matter here.
            Err(error) if is_out_of_date(&error) || !self.known.contains(certificate) => {
                return Err(error);
            }
            _ => {}
        }
        if self.verify == Verify::Name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    // A signature proves only that the server has the key of its certificate. Where that may be anybody's, it proves nothing,
    // and the check would refuse certificates that libpq takes.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.verify == Verify::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.verify == Verify::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn is_out_of_date(error: &rustls::Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let rustls::Error::InvalidCertificate(error) = error else { return false };
    matches!(error, Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
}

/// All certificates of a file; at least one.
fn certificates(parameter: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all = read(path).and_then(|text| CertificateDer::pem_slice_iter(&text).collect());
    let all = all.and_then(
        |all: Vec<_>| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) },
    );
    all.map_err(|error| unusable(parameter, path, &error))
}

/// A PEM file as editors save it: some put a byte-order mark before the text, which would hide its first item.
fn read(path: &Path) -> Result<Vec<u8>, pem::Error> {
    let mut text = fs::read(path).map_err(pem::Error::Io)?;
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Err(pem::Error::Io(io::Error::other("it is UTF-16: save it as UTF-8")));
    }
    if text.starts_with("\u{feff}".as_bytes()) {
        text.drain(..3);
    }
    Ok(text)
}

fn unusable(parameter: &str, path: &Path, error: &(dyn StdError + 'static)) -> Error {
    let path = path.display();
    let why = match error.downcast_ref::<pem::Error>() {
        Some(pem::Error::Io(error)) => error.to_string(),
        Some(pem::Error::NoItemsFound) if parameter == "sslkey" => {
            "there is no private key in it in PEM format, without a passphrase".into()
        }
        Some(pem::Error::NoItemsFound) => "there is no certificate in it in PEM format".into(),
        _ => error.to_string(),
    };
    invalid(&format!("{parameter} {path}: {why}"))
}

fn invalid(detail: &dyn ToString) -> Error {
    Error::new(ErrorKind::Invalid, detail.to_string())
}

#[cfg(test)]
#[path = "../../tests/support/authority.rs"]
mod authority;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustls::server::WebPkiClientVerifier;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConnection, ServerConfig, ServerConnection};

    use super::authority::Authority;
    use super::*;

    type Files = (PathBuf, PathBuf);

    fn trusting(authority: &Authority, verify: Verify) -> TlsOptions {
        TlsOptions { verify, roots: Some(authority.certificate()), ..TlsOptions::default() }
    }

    /// A server with that certificate, which demands one of its clients if it is told whose.
    fn server((certificate, key): &Files, demands: Option<&Authority>) -> ServerConnection {
        let provider = provider();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = match demands {
            None => builder.with_no_client_auth(),
            Some(authority) => {
                let mut roots = RootCertStore::empty();
                roots
                    .add_parsable_certificates(certificates("", &authority.certificate()).unwrap());
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
        };
        let chain = certificates("", certificate).unwrap();
        let key = PrivateKeyDer::from_pem_file(key).unwrap();
        ServerConnection::new(Arc::new(builder.with_single_cert(chain, key).unwrap())).unwrap()
    }

    /// A client's handshake with a server that it calls `localhost`: what it says of a failure.
    fn shake(options: &TlsOptions, mut server: ServerConnection) -> Result<(), String> {
        let config = config(options).expect("options");
        let mut client = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        while client.wants_write() || server.wants_write() {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).unwrap();
            }
            let mut sent = &bytes[..];
            while !sent.is_empty() {
                server.read_tls(&mut sent).unwrap();
                let _refused = server.process_new_packets(); // which it tells the client
            }
            bytes = Vec::new();
            while server.wants_write() {
                server.write_tls(&mut bytes).unwrap();
            }
            let mut sent = &bytes[..];
            while !sent.is_empty() {
                client.read_tls(&mut sent).unwrap();
                let read = client.process_new_packets().map_err(io::Error::other);
                read.map_err(|error| explain(&error).expect("TLS failed"))?;
            }
        }
        assert!(!client.is_handshaking());
        Ok(())
    }

    #[test]
    fn a_certificate_counts_if_name_date_and_authority_do() {
        let (ours, other) = (Authority::new(), Authority::new());
        let fails = |verify, files: &Files| shake(&trusting(&ours, verify), server(files, None));
        let good = ours.issue("DNS:localhost");
        assert_eq!(fails(Verify::Name, &good), Ok(()));
        let wrong = [
            (ours.issue("DNS:example.com,IP:127.0.0.1"), "is for example.com, 127.0.0.1"),
            (ours.issue_expired("DNS:localhost"), "has expired"),
            (other.issue("DNS:localhost"), "sslrootcert"),
        ];
        for (at, (files, why)) in wrong.iter().enumerate() {
            let error = fails(Verify::Name, files).expect_err(why);
            assert!(error.contains(why), "{error}");
            assert_eq!(fails(Verify::Authority, files).is_ok(), at == 0, "{why}");
            assert_eq!(fails(Verify::Nothing, files), Ok(()));
        }
        // The system's certificates don't have ours.
        let error = shake(&TlsOptions::default(), server(&good, None)).expect_err("unknown");
        assert!(error.contains("sslrootcert"), "{error}");
    }

    #[test]
    fn a_server_may_sign_for_itself_if_its_certificate_is_named() {
        let (ours, other) = (Authority::new(), Authority::new());
        let own = (ours.certificate(), ours.certificate().with_extension("key"));
        assert_eq!(shake(&trusting(&ours, Verify::Authority), server(&own, None)), Ok(()));
        assert!(shake(&trusting(&other, Verify::Authority), server(&own, None)).is_err());
        let error = shake(&trusting(&ours, Verify::Name), server(&own, None)).expect_err("no name");
        assert!(error.ends_with("reissue it with subjectAltName=DNS:localhost"), "{error}");
        // Nor does its time end later for that.
        let old = ours.issue_expired("DNS:localhost");
        let options = TlsOptions { roots: Some(old.0.clone()), ..TlsOptions::default() };
        let error = shake(&options, server(&old, None)).expect_err("expired");
        assert!(error.contains("has expired"), "{error}");
    }

    /// A certificate of X.509 version 1, and its key: what old instructions make.
    fn version_1(authority: &Authority) -> Files {
        let certificate = authority.certificate().with_file_name("version-1.crt");
        let (key, plain) = (certificate.with_extension("key"), certificate.with_extension("cnf"));
        fs::write(&plain, "[req]\ndistinguished_name = name\n[name]\n").unwrap();
        // OpenSSL makes one without extensions if it is older than 3.2, and newer ones if they are told to.
        let made = ["-x509v1", "-sha256"].into_iter().any(|version| {
            let mut command = Command::new("openssl");
            command.args("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' '));
            command.args(["-subj", "/CN=localhost", version, "-config"]).arg(&plain);
            command.arg("-out").arg(&certificate).arg("-keyout").arg(&key);
            command.output().unwrap().status.success()
        });
        assert!(made);
        (certificate, key)
    }

    /// Catches `sslmode=require` that refuses such a server, and `prefer` that talks to it without TLS.
    #[test]
    fn a_certificate_of_version_1_will_do_where_none_is_checked() {
        let authority = Authority::new();
        let (certificate, key) = version_1(&authority);
        for version in [&TLS12, &TLS13] {
            let server = || {
                let chain = certificates("", &certificate).unwrap();
                let key = PrivateKeyDer::from_pem_file(&key).unwrap();
                let key = provider().key_provider.load_private_key(key).unwrap();
                let shown = SingleCertAndKey::from(CertifiedKey::new(chain, key));
                let config = ServerConfig::builder_with_provider(provider())
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(shown));
                ServerConnection::new(Arc::new(config)).unwrap()
            };
            assert_eq!(shake(&trusting(&authority, Verify::Nothing), server()), Ok(()));
            for verify in [Verify::Authority, Verify::Name] {
                let error = shake(&trusting(&authority, verify), server()).expect_err("version 1");
                assert!(error.contains("reissue it with a subjectAltName"), "{error}");
            }
        }
    }

    #[test]
    fn a_client_shows_its_certificate_to_a_server_that_demands_one() {
        let (ours, other) = (Authority::new(), Authority::new());
        let server = || server(&ours.issue("DNS:localhost"), Some(&ours));
        let with = |client| TlsOptions { client, ..trusting(&ours, Verify::Name) };
        assert_eq!(shake(&with(Some(ours.issue("DNS:client"))), server()), Ok(()));
        let error = shake(&with(None), server()).expect_err("no certificate");
        assert!(error.contains("name its files with sslcert and sslkey"), "{error}");
        let error = shake(&with(Some(other.issue("DNS:client"))), server()).expect_err("another's");
        assert!(error.contains("doesn't accept"), "{error}");
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        type Edit = fn(&str) -> Vec<u8>;
        let authority = Authority::new();
        let edited = |edit: Edit| {
            let (certificate, key) = authority.issue("DNS:client");
            for file in [&certificate, &key] {
                fs::write(file, edit(&fs::read_to_string(file).unwrap())).unwrap();
            }
            config(&TlsOptions {
                roots: Some(certificate.clone()),
                client: Some((certificate, key)),
                ..TlsOptions::default()
            })
        };
        let same: [Edit; 3] = [
            |text| format!("\u{feff}{text}").into(),
            |text| text.replace('\n', "\r\n").into(),
            |text| text.trim_end().into(),
        ];
        for edit in same {
            edited(edit).unwrap();
        }
        let wide: Edit =
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let error = edited(wide).expect_err("UTF-16").to_string();
        assert!(error.contains("sslrootcert") && error.contains("save it as UTF-8"), "{error}");
    }

    #[test]
    fn files_that_are_of_no_use_are_named() {
        let authority = Authority::new();
        let (certificate, key) = authority.issue("DNS:client");
        let fails = |options: TlsOptions, why: &str| {
            let error = config(&options).expect_err(why);
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(error.to_string().contains(why), "{error}");
        };
        let roots = |path: &Path| TlsOptions { roots: Some(path.into()), ..TlsOptions::default() };
        fails(roots(Path::new("/nowhere.pem")), "sslrootcert /nowhere.pem: No such file");
        fails(roots(&key), "no certificate in it");
        let client = |certificate: &Path, key: &Path| TlsOptions {
            client: Some((certificate.into(), key.into())),
            ..TlsOptions::default()
        };
        fails(client(&certificate, &certificate), "no private key in it");
        fails(client(&key, &key), "sslcert");
        fails(client(&certificate, &authority.issue("DNS:other").1), "sslcert and sslkey");
        let torn = key.with_extension("torn");
        fs::write(&torn, "-----BEGIN PRIVATE KEY-----\n").unwrap();
        fails(client(&certificate, &torn), "sslkey");
        // The system's may be asked for by name, as in libpq.
        assert!(config(&roots(Path::new("system"))).is_ok());
    }
}
