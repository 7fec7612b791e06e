//! A rustls crypto provider that delegates to `ring`. This file, `keys.rs` and `records.rs` contain
//! only identifiers and formats, and implement no cryptographic algorithm.
//!
//! rustls has an equivalent provider behind its `ring` feature. However, Cargo enables features for
//! the whole program, and rustls panics if a program has two providers and selects neither.
//! Enabling that feature could therefore break a program that uses rustls with another provider.
//! With rustls 0.24, the `rustls-ring` crate can replace these files.

use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{aead, agreement, digest, hmac};
use rustls::crypto::hash::{self, HashAlgorithm};
use rustls::crypto::tls12::PrfUsingHmac;
use rustls::crypto::tls13::HkdfUsingHmac;
use rustls::crypto::{
    self, ActiveKeyExchange, CipherSuiteCommon, CryptoProvider, GetRandomFailed,
    KeyExchangeAlgorithm, SecureRandom, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use rustls::{
    CipherSuite, Error, NamedGroup, PeerMisbehaved, SignatureScheme as Scheme,
    SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite,
};
use webpki::ring as algorithms;

use super::keys::KeyLoader;
use super::records::Cipher;

pub(super) fn provider() -> CryptoProvider {
    let new = TLS13.iter().map(SupportedCipherSuite::Tls13);
    let old = TLS12.iter().map(SupportedCipherSuite::Tls12);
    CryptoProvider {
        cipher_suites: new.chain(old).collect(),
        kx_groups: GROUPS.iter().map(|group| group as &dyn SupportedKxGroup).collect(),
        signature_verification_algorithms: SIGNATURES,
        secure_random: &Random,
        key_provider: &KeyLoader,
    }
}

static SHA256: Sha = Sha(HashAlgorithm::SHA256, &hmac::HMAC_SHA256);
static SHA384: Sha = Sha(HashAlgorithm::SHA384, &hmac::HMAC_SHA384);

/// The confidentiality limit for AES-GCM: rustls updates a key after this many records.
const GCM_RECORDS: u64 = 1 << 24;

static AES_128: Cipher = Cipher { algorithm: &aead::AES_128_GCM, max_records: GCM_RECORDS };
static AES_256: Cipher = Cipher { algorithm: &aead::AES_256_GCM, max_records: GCM_RECORDS };
static CHACHA: Cipher = Cipher { algorithm: &aead::CHACHA20_POLY1305, max_records: u64::MAX };

macro_rules! suite {
    (@common $name:ident, $cipher:ident, $sha:ident) => {
        CipherSuiteCommon {
            suite: CipherSuite::$name,
            hash_provider: &$sha,
            confidentiality_limit: $cipher.max_records,
        }
    };
    ($name:ident, $cipher:ident, $sha:ident) => {
        Tls13CipherSuite {
            common: suite!(@common $name, $cipher, $sha),
            hkdf_provider: &HkdfUsingHmac(&$sha),
            aead_alg: &$cipher,
            quic: None,
        }
    };
    ($name:ident, $cipher:ident, $sha:ident, $schemes:ident) => {
        Tls12CipherSuite {
            common: suite!(@common $name, $cipher, $sha),
            prf_provider: &PrfUsingHmac(&$sha),
            kx: KeyExchangeAlgorithm::ECDHE,
            sign: $schemes,
            aead_alg: &$cipher,
        }
    };
}

static TLS13: [Tls13CipherSuite; 3] = [
    suite!(TLS13_AES_256_GCM_SHA384, AES_256, SHA384),
    suite!(TLS13_AES_128_GCM_SHA256, AES_128, SHA256),
    suite!(TLS13_CHACHA20_POLY1305_SHA256, CHACHA, SHA256),
];

static TLS12: [Tls12CipherSuite; 6] = [
    suite!(TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, AES_256, SHA384, CURVES),
    suite!(TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, AES_128, SHA256, CURVES),
    suite!(TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, CHACHA, SHA256, CURVES),
    suite!(TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, AES_256, SHA384, RSA),
    suite!(TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, AES_128, SHA256, RSA),
    suite!(TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, CHACHA, SHA256, RSA),
];

const CURVES: &[Scheme] =
    &[Scheme::ED25519, Scheme::ECDSA_NISTP384_SHA384, Scheme::ECDSA_NISTP256_SHA256];

const RSA: &[Scheme] = &[
    Scheme::RSA_PSS_SHA512,
    Scheme::RSA_PSS_SHA384,
    Scheme::RSA_PSS_SHA256,
    Scheme::RSA_PKCS1_SHA512,
    Scheme::RSA_PKCS1_SHA384,
    Scheme::RSA_PKCS1_SHA256,
];

static SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    // Algorithms for certificate signatures.
    all: webpki::ALL_VERIFICATION_ALGS,
    // Algorithms for handshake signatures. In TLS 1.2 a scheme does not determine its curve; TLS
    // 1.3 uses only the first algorithm of each scheme.
    mapping: &[
        (
            Scheme::ECDSA_NISTP384_SHA384,
            &[algorithms::ECDSA_P384_SHA384, algorithms::ECDSA_P256_SHA384],
        ),
        (
            Scheme::ECDSA_NISTP256_SHA256,
            &[algorithms::ECDSA_P256_SHA256, algorithms::ECDSA_P384_SHA256],
        ),
        (Scheme::ED25519, &[algorithms::ED25519]),
        (Scheme::RSA_PSS_SHA512, &[algorithms::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA384, &[algorithms::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (Scheme::RSA_PSS_SHA256, &[algorithms::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (Scheme::RSA_PKCS1_SHA512, &[algorithms::RSA_PKCS1_2048_8192_SHA512]),
        (Scheme::RSA_PKCS1_SHA384, &[algorithms::RSA_PKCS1_2048_8192_SHA384]),
        (Scheme::RSA_PKCS1_SHA256, &[algorithms::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

static GROUPS: [Group; 3] = [
    Group(NamedGroup::X25519, &agreement::X25519),
    Group(NamedGroup::secp256r1, &agreement::ECDH_P256),
    Group(NamedGroup::secp384r1, &agreement::ECDH_P384),
];

#[derive(Debug)]
struct Random;

impl SecureRandom for Random {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        SystemRandom::new().fill(bytes).map_err(|_| GetRandomFailed)
    }
}

/// A hash function and its HMAC.
struct Sha(HashAlgorithm, &'static hmac::Algorithm);

impl hash::Hash for Sha {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(HashContext(digest::Context::new(self.1.digest_algorithm())))
    }

    fn hash(&self, data: &[u8]) -> hash::Output {
        hash::Output::new(digest::digest(self.1.digest_algorithm(), data).as_ref())
    }

    fn output_len(&self) -> usize {
        self.1.digest_algorithm().output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0
    }
}

#[derive(Clone)]
struct HashContext(digest::Context);

impl hash::Context for HashContext {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(self: Box<Self>) -> hash::Output {
        hash::Output::new(self.0.finish().as_ref())
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(self.clone())
    }

    fn fork_finish(&self) -> hash::Output {
        self.fork().finish()
    }
}

impl crypto::hmac::Hmac for Sha {
    fn with_key(&self, key: &[u8]) -> Box<dyn crypto::hmac::Key> {
        Box::new(HmacKey(hmac::Key::new(*self.1, key)))
    }

    fn hash_output_len(&self) -> usize {
        hash::Hash::output_len(self)
    }
}

struct HmacKey(hmac::Key);

impl crypto::hmac::Key for HmacKey {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> crypto::hmac::Tag {
        let mut signing = hmac::Context::with_key(&self.0);
        for part in [&[first], middle, &[last]].into_iter().flatten() {
            signing.update(part);
        }
        crypto::hmac::Tag::new(signing.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        self.0.algorithm().digest_algorithm().output_len()
    }
}

/// An elliptic-curve group for key exchange.
#[derive(Clone, Copy, Debug)]
struct Group(NamedGroup, &'static agreement::Algorithm);

impl SupportedKxGroup for Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = agreement::EphemeralPrivateKey::generate(self.1, &SystemRandom::new());
        let private = private.map_err(|_| GetRandomFailed)?;
        let public = private.compute_public_key().map_err(|_| GetRandomFailed)?;
        Ok(Box::new(Exchange { group: *self, private, public }))
    }

    fn name(&self) -> NamedGroup {
        self.0
    }
}

struct Exchange {
    group: Group,
    private: agreement::EphemeralPrivateKey,
    public: agreement::PublicKey,
}

impl ActiveKeyExchange for Exchange {
    /// `ring` rejects a point that is compressed, is not on the curve or has a small order.
    fn complete(self: Box<Self>, theirs: &[u8]) -> Result<SharedSecret, Error> {
        let theirs = agreement::UnparsedPublicKey::new(self.group.1, theirs);
        agreement::agree_ephemeral(self.private, &theirs, |secret| SharedSecret::from(secret))
            .map_err(|_| PeerMisbehaved::InvalidKeyShare.into())
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        self.group.0
    }
}

// The tests use rustls's own provider as the peer, which only the `cli` feature enables.
#[cfg(all(test, feature = "cli"))]
mod tests;
