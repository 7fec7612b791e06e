//! Encryption and decryption of TLS records.
//!
//! | Protocol | Layout of an encrypted record |
//! |-|-|
//! | TLS 1.3 (RFC 8446, 5.2) | Encrypted content and content type; tag |
//! | TLS 1.2 with AES-GCM (RFC 5288) | Last 8 bytes of the nonce; encrypted content; tag |
//! | TLS 1.2 with ChaCha20 (RFC 7905) | Encrypted content; tag |

use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, KeyBlockShape, MessageDecrypter,
    MessageEncrypter, NONCE_LEN, Nonce, OutboundOpaqueMessage, OutboundPlainMessage,
    PrefixedPayload, Tls12AeadAlgorithm, Tls13AeadAlgorithm, UnsupportedOperationError,
    make_tls12_aad, make_tls13_aad,
};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion};

/// The maximum plaintext length of a record.
const MAX_CONTENT: usize = 1 << 14;

const TAG_LEN: usize = aead::MAX_TAG_LEN;

pub(super) struct Cipher {
    pub algorithm: &'static aead::Algorithm,
    /// The number of records that one key may encrypt.
    pub max_records: u64,
}

impl Cipher {
    /// `LessSafeKey` leaves nonce uniqueness to the caller, and rustls guarantees it.
    fn key(&self, key: &AeadKey) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(self.algorithm, key.as_ref()).expect("it has `key_len`"))
    }

    /// Returns the length of the explicit nonce at the start of a TLS 1.2 record.
    fn explicit_nonce_len(&self) -> usize {
        if self.algorithm == &aead::CHACHA20_POLY1305 { 0 } else { 8 }
    }

    fn tls12(&self, key: &AeadKey, fixed_iv: &[u8], explicit_nonce: &[u8]) -> Box<Tls12> {
        let iv = Iv::copy(&[fixed_iv, explicit_nonce].concat());
        Box::new(Tls12 { key: self.key(key), iv, explicit_nonce_len: self.explicit_nonce_len() })
    }
}

impl Tls13AeadAlgorithm for Cipher {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(Tls13 { key: self.key(&key), iv })
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(Tls13 { key: self.key(&key), iv })
    }

    fn key_len(&self) -> usize {
        self.algorithm.key_len()
    }

    /// Key extraction is only needed for kernel TLS, which no store uses.
    fn extract_keys(
        &self,
        _: AeadKey,
        _: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

impl Tls12AeadAlgorithm for Cipher {
    fn encrypter(
        &self,
        key: AeadKey,
        fixed_iv: &[u8],
        explicit_nonce: &[u8],
    ) -> Box<dyn MessageEncrypter> {
        self.tls12(&key, fixed_iv, explicit_nonce)
    }

    fn decrypter(&self, key: AeadKey, fixed_iv: &[u8]) -> Box<dyn MessageDecrypter> {
        self.tls12(&key, fixed_iv, &[0; NONCE_LEN][..self.explicit_nonce_len()])
    }

    fn key_block_shape(&self) -> KeyBlockShape {
        KeyBlockShape {
            enc_key_len: self.algorithm.key_len(),
            fixed_iv_len: NONCE_LEN - self.explicit_nonce_len(),
            explicit_nonce_len: self.explicit_nonce_len(),
        }
    }

    fn extract_keys(
        &self,
        _: AeadKey,
        _: &[u8],
        _: &[u8],
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// One direction of a connection.
struct Tls13 {
    key: LessSafeKey,
    iv: Iv,
}

impl MessageEncrypter for Tls13 {
    fn encrypt(
        &mut self,
        plain: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let len = self.encrypted_payload_len(plain.payload.len());
        let mut record = PrefixedPayload::with_capacity(len);
        record.extend_from_chunks(&plain.payload);
        record.extend_from_slice(&[plain.typ.into()]);
        seal(&self.key, &Nonce::new(&self.iv, sequence), &make_tls13_aad(len), &mut record, 0)?;
        // Every encrypted TLS 1.3 record has the outer type and version of TLS 1.2 application
        // data.
        let typ = ContentType::ApplicationData;
        let version = ProtocolVersion::TLSv1_2;
        Ok(OutboundOpaqueMessage::new(typ, version, record))
    }

    fn encrypted_payload_len(&self, content: usize) -> usize {
        content + 1 + TAG_LEN
    }
}

impl MessageDecrypter for Tls13 {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let aad = make_tls13_aad(record.payload.len());
        let len = open(&self.key, &Nonce::new(&self.iv, sequence), &aad, &mut record.payload)?;
        record.payload.truncate(len);
        record.into_tls13_unpadded_message()
    }
}

struct Tls12 {
    key: LessSafeKey,
    iv: Iv,
    explicit_nonce_len: usize,
}

impl MessageEncrypter for Tls12 {
    fn encrypt(
        &mut self,
        plain: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let nonce = Nonce::new(&self.iv, sequence);
        let len = plain.payload.len();
        let mut record = PrefixedPayload::with_capacity(self.encrypted_payload_len(len));
        record.extend_from_slice(&nonce.0[NONCE_LEN - self.explicit_nonce_len..]);
        record.extend_from_chunks(&plain.payload);
        let aad = make_tls12_aad(sequence, plain.typ, plain.version, len);
        seal(&self.key, &nonce, &aad, &mut record, self.explicit_nonce_len)?;
        Ok(OutboundOpaqueMessage::new(plain.typ, plain.version, record))
    }

    fn encrypted_payload_len(&self, content: usize) -> usize {
        self.explicit_nonce_len + content + TAG_LEN
    }
}

impl MessageDecrypter for Tls12 {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let len = record.payload.len().checked_sub(self.explicit_nonce_len + TAG_LEN);
        let len = len.ok_or(Error::DecryptError)?;
        let aad = make_tls12_aad(sequence, record.typ, record.version, len);
        let (explicit_nonce, sealed) = record.payload.split_at_mut(self.explicit_nonce_len);
        let mut nonce = Nonce::new(&self.iv, sequence);
        nonce.0[NONCE_LEN - self.explicit_nonce_len..].copy_from_slice(explicit_nonce);
        if open(&self.key, &nonce, &aad, sealed)? > MAX_CONTENT {
            return Err(Error::PeerSentOversizedRecord);
        }
        Ok(record.into_plain_message_range(self.explicit_nonce_len..self.explicit_nonce_len + len))
    }
}

/// Encrypts a record in place from offset `start`, and appends the tag.
fn seal(
    key: &LessSafeKey,
    nonce: &Nonce,
    aad: &[u8],
    record: &mut PrefixedPayload,
    start: usize,
) -> Result<(), Error> {
    let nonce = aead::Nonce::assume_unique_for_key(nonce.0);
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(aad), &mut record.as_mut()[start..]);
    record.extend_from_slice(tag.map_err(|_| Error::EncryptError)?.as_ref());
    Ok(())
}

/// Checks the tag, and decrypts in place. Returns the length without the tag.
fn open(key: &LessSafeKey, nonce: &Nonce, aad: &[u8], sealed: &mut [u8]) -> Result<usize, Error> {
    let nonce = aead::Nonce::assume_unique_for_key(nonce.0);
    let opened = key.open_in_place(nonce, Aad::from(aad), sealed);
    opened.map(|content| content.len()).map_err(|_| Error::DecryptError)
}
