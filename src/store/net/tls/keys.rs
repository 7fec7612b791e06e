//! Loads the private key of a client certificate, and signs handshakes with it.

use std::sync::Arc;

use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use rustls::crypto::KeyProvider;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme as Scheme};

#[derive(Debug)]
pub(super) struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let der = key.secret_der();
        let pair = match key {
            PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der).ok().map(Pair::Rsa),
            PrivateKeyDer::Sec1(_) => CURVES.iter().find_map(|it| it.pair(&it.as_pkcs8(der))),
            _ => (RsaKeyPair::from_pkcs8(der).ok().map(Pair::Rsa))
                .or_else(|| CURVES.iter().find_map(|curve| curve.pair(der)))
                .or_else(|| Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok().map(Pair::Ed)),
        };
        let kinds = "the key isn't one of RSA (2048 to 4096 bits), P-256, P-384 or Ed25519";
        Ok(Arc::new(Key(Arc::new(pair.ok_or_else(|| Error::General(kinds.into()))?))))
    }
}

/// A key pair. The derived `Debug` is safe because `ring` prints only the public part.
#[derive(Debug)]
enum Pair {
    Rsa(RsaKeyPair),
    Curve(EcdsaKeyPair, &'static Curve),
    Ed(Ed25519KeyPair),
}

/// RSA signature schemes in order of preference.
static PADDINGS: [(Scheme, &dyn signature::RsaEncoding); 6] = [
    (Scheme::RSA_PSS_SHA512, &signature::RSA_PSS_SHA512),
    (Scheme::RSA_PSS_SHA384, &signature::RSA_PSS_SHA384),
    (Scheme::RSA_PSS_SHA256, &signature::RSA_PSS_SHA256),
    (Scheme::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_SHA512),
    (Scheme::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_SHA384),
    (Scheme::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_SHA256),
];

#[derive(Debug)]
struct Curve(Scheme, AlgorithmIdentifier, &'static signature::EcdsaSigningAlgorithm);

static CURVES: [Curve; 2] = [
    Curve(
        Scheme::ECDSA_NISTP256_SHA256,
        alg_id::ECDSA_P256,
        &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
    ),
    Curve(
        Scheme::ECDSA_NISTP384_SHA384,
        alg_id::ECDSA_P384,
        &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
    ),
];

impl Curve {
    fn pair(&'static self, pkcs8: &[u8]) -> Option<Pair> {
        let pair = EcdsaKeyPair::from_pkcs8(self.2, pkcs8, &SystemRandom::new()).ok()?;
        Some(Pair::Curve(pair, self))
    }

    /// Converts a SEC1 key ("EC PRIVATE KEY") to PKCS #8, because `ring` cannot read SEC1. The
    /// conversion prepends a version and the curve's name (RFC 5208).
    fn as_pkcs8(&self, sec1: &[u8]) -> Vec<u8> {
        const INTEGER: u8 = 0x02;
        const BYTES: u8 = 0x04;
        const SEQUENCE: u8 = 0x30;
        der(SEQUENCE, &[der(INTEGER, &[0]), der(SEQUENCE, &self.1), der(BYTES, sec1)].concat())
    }
}

/// Encodes one DER value. Only content under 256 bytes is supported, which is enough for keys on
/// the supported curves. Longer content yields an empty value, which `ring` rejects.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    match u8::try_from(content.len()) {
        Ok(len @ ..0x80) => [&[tag, len], content].concat(),
        Ok(len) => [&[tag, 0x81, len], content].concat(),
        Err(_) => Vec::new(),
    }
}

#[derive(Debug)]
struct Key(Arc<Pair>);

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        let is_offered = |scheme: &Scheme| offered.contains(scheme);
        let scheme = match &*self.0 {
            Pair::Rsa(_) => PADDINGS.iter().map(|(scheme, _)| *scheme).find(is_offered),
            Pair::Curve(_, curve) => Some(curve.0).filter(is_offered),
            Pair::Ed(_) => Some(Scheme::ED25519).filter(is_offered),
        };
        Some(Box::new(KeySigner(Arc::clone(&self.0), scheme?)))
    }

    /// rustls uses the public key to detect a key that does not match its certificate.
    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(match &*self.0 {
            Pair::Rsa(pair) => public_key_to_spki(&alg_id::RSA_ENCRYPTION, pair.public_key()),
            Pair::Curve(pair, curve) => public_key_to_spki(&curve.1, pair.public_key()),
            Pair::Ed(pair) => public_key_to_spki(&alg_id::ED25519, pair.public_key()),
        })
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match &*self.0 {
            Pair::Rsa(_) => SignatureAlgorithm::RSA,
            Pair::Curve(..) => SignatureAlgorithm::ECDSA,
            Pair::Ed(_) => SignatureAlgorithm::ED25519,
        }
    }
}

#[derive(Debug)]
struct KeySigner(Arc<Pair>, Scheme);

impl Signer for KeySigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let signed = match &*self.0 {
            Pair::Rsa(pair) => {
                let padding = PADDINGS.iter().find(|(scheme, _)| *scheme == self.1);
                let (_, padding) = padding.expect("`choose_scheme` only selects listed schemes");
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).map(|()| signature)
            }
            Pair::Curve(pair, _) => pair.sign(&random, message).map(|it| it.as_ref().into()),
            Pair::Ed(pair) => Ok(pair.sign(message).as_ref().into()),
        };
        signed.map_err(|_| Error::General("signing with the key in sslkey failed".into()))
    }

    fn scheme(&self) -> Scheme {
        self.1
    }
}
