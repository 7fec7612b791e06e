//! Interoperability tests against rustls's own provider.

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::crypto::cipher::{InboundOpaqueMessage, Iv, Tls12AeadAlgorithm, Tls13AeadAlgorithm};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{
    ClientConfig, ClientConnection, Connection, ContentType, ProtocolVersion, RootCertStore,
    ServerConfig, ServerConnection,
};

use super::*;

#[allow(deprecated)] // it has no key exchange that withstands quantum computers
fn theirs() -> CryptoProvider {
    crypto::ring::default_provider()
}

/// A self-signed certificate for `localhost`, and its key.
struct Identity(CertificateDer<'static>, PrivateKeyDer<'static>);

/// Generates an identity with a PKCS #8 key. `kind` is the argument of `openssl -newkey`.
fn identity(kind: &str) -> Identity {
    let new = "req -x509 -nodes -keyout /dev/stdout -subj /CN=test -addext subjectAltName=DNS:localhost \
        -addext basicConstraints=CA:FALSE -newkey";
    let made = openssl(&format!("{new} {kind}"), b"");
    let certificate = CertificateDer::from_pem_slice(&made).unwrap();
    Identity(certificate, PrivateKeyDer::from_pem_slice(&made).unwrap())
}

fn in_old_format(Identity(certificate, key): &Identity) -> Identity {
    let made = openssl("pkey -inform DER -traditional", key.secret_der());
    Identity(certificate.clone(), PrivateKeyDer::from_pem_slice(&made).unwrap())
}

fn openssl(words: &str, input: &[u8]) -> Vec<u8> {
    let mut openssl = Command::new("openssl");
    openssl.args(words.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut running = openssl.spawn().unwrap();
    running.stdin.take().unwrap().write_all(input).unwrap();
    running.wait_with_output().unwrap().stdout
}

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";

/// Completes a handshake between a client with our provider and a server with `provider`.
fn connected(provider: CryptoProvider, Identity(certificate, key): &Identity) -> [Connection; 2] {
    let version = provider.cipher_suites[0].version();
    let server = ServerConfig::builder_with_provider(provider.into());
    let server = server.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    let server = server.with_single_cert(vec![certificate.clone()], key.clone_key()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let client = ClientConfig::builder_with_provider(super::provider().into());
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let client = ClientConnection::new(Arc::new(client), "localhost".try_into().unwrap());
    let mut client = Connection::from(client.unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    while client.wants_write() || server.wants_write() {
        receive(&mut server, &sent(&mut client)).unwrap();
        receive(&mut client, &sent(&mut server)).unwrap();
    }
    assert!(!client.is_handshaking());
    [client, server]
}

fn sent(from: &mut Connection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    bytes
}

/// Feeds records to a connection and returns their plaintext.
fn receive(to: &mut Connection, mut bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    while !bytes.is_empty() {
        to.read_tls(&mut bytes).unwrap();
        let start = content.len();
        content.resize(start + to.process_new_packets()?.plaintext_bytes_to_read(), 0);
        to.reader().read_exact(&mut content[start..]).unwrap();
    }
    Ok(content)
}

#[test]
fn every_suite_and_curve_round_trips_and_rejects_tampering() {
    let rsa = identity("rsa:2048");
    let curve = identity(P256);
    let data: Vec<u8> = (0..=250).cycle().take(40_000).collect();
    for suite in theirs().cipher_suites {
        for group in theirs().kx_groups {
            let only =
                CryptoProvider { cipher_suites: vec![suite], kx_groups: vec![group], ..theirs() };
            let is_rsa = suite.usable_for_signature_algorithm(rustls::SignatureAlgorithm::RSA);
            let [mut client, mut server] = connected(only, if is_rsa { &rsa } else { &curve });
            client.writer().write_all(&data).unwrap();
            assert!(receive(&mut server, &sent(&mut client)).unwrap() == data, "{suite:?}");
            server.writer().write_all(&data).unwrap();
            assert!(receive(&mut client, &sent(&mut server)).unwrap() == data, "{suite:?}");

            server.writer().write_all(b"paid").unwrap();
            let mut changed = sent(&mut server);
            let at = changed.len() - 18;
            changed[at] ^= 1;
            assert_eq!(receive(&mut client, &changed), Err(Error::DecryptError), "{suite:?}");
        }
    }
}

/// TLS 1.2 records carry their nonce explicitly, so the peer would not notice a repeated one.
#[test]
fn record_nonces_are_unique() {
    let gcm = crypto::ring::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
    let only = CryptoProvider { cipher_suites: vec![gcm], ..theirs() };
    let [mut client, _] = connected(only, &identity(P256));
    let nonces = (0..300).map(|_| {
        client.writer().write_all(b"paid").unwrap();
        sent(&mut client)[5..13].to_vec()
    });
    assert_eq!(nonces.collect::<std::collections::BTreeSet<_>>().len(), 300);
}

#[test]
fn truncated_record_is_rejected() {
    let key = || [7; 32].into();
    let all = [
        Tls13AeadAlgorithm::decrypter(&AES_256, key(), Iv::from([0; 12])),
        Tls12AeadAlgorithm::decrypter(&AES_256, key(), &[0; 4]),
        Tls12AeadAlgorithm::decrypter(&CHACHA, key(), &[0; 12]),
    ];
    for mut decrypter in all {
        for len in 0..=25 {
            let typ = ContentType::ApplicationData;
            let mut bytes = vec![0; len];
            let record = InboundOpaqueMessage::new(typ, ProtocolVersion::TLSv1_2, &mut bytes);
            assert_eq!(decrypter.decrypt(record, 0).err(), Some(Error::DecryptError));
        }
    }
}

#[test]
fn every_kind_of_key_signs_in_every_format() {
    let new = ["rsa:2048", P256, P384, "ed25519"].map(identity);
    let old: Vec<_> = new[..3].iter().map(in_old_format).collect();
    assert!(old.iter().all(|it| !matches!(it.1, PrivateKeyDer::Pkcs8(_))));
    for identity in old.iter().chain(&new) {
        connected(theirs(), identity);
        let certificate = webpki::EndEntityCert::try_from(&identity.0).unwrap();
        let [ours, other] = [provider(), theirs()]
            .map(|it| it.key_provider.load_private_key(identity.1.clone_key()).unwrap());
        assert_eq!((ours.public_key(), ours.algorithm()), (other.public_key(), other.algorithm()));
        for &(scheme, algorithms) in theirs().signature_verification_algorithms.mapping {
            let signer = ours.choose_scheme(&[scheme]);
            assert_eq!(signer.is_some(), other.choose_scheme(&[scheme]).is_some(), "{scheme:?}");
            let Some(signer) = signer else { continue };
            let signature = signer.sign(b"hello").unwrap();
            certificate.verify_signature(algorithms[0], b"hello", &signature).unwrap();
        }
    }
}

#[test]
fn signature_schemes_map_to_same_algorithms_as_rustls() {
    let names = |provider: CryptoProvider| {
        let mapping = provider.signature_verification_algorithms.mapping.iter();
        let each =
            mapping.flat_map(|(scheme, algorithms)| algorithms.iter().map(move |it| (scheme, it)));
        each.map(|(scheme, it)| (*scheme, it.public_key_alg_id(), it.signature_alg_id()))
            .collect::<Vec<_>>()
    };
    assert_eq!(names(provider()), names(theirs()));
}
