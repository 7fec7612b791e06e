//! What the record of an HTTP request is called: `onceflight_http_identify` writes it, and a begin reads it.

use std::marker::PhantomData;
use std::ptr::NonNull;

use super::code::CallFailure;
use crate::fingerprint::Fingerprint;

/// What the record of an HTTP request is called; start from ONCEFLIGHT_HTTP_NAME_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_http_name {
    /// sizeof(onceflight_http_name).
    pub struct_size: usize,
    /// The length of key, in bytes.
    pub key_len: usize,
    /// 1: two callers have sent the same key and payload, and each request is executed. Usually this is one
    /// caller whose credentials have changed: log a warning.
    pub is_from_another: u32,
    /// 1: if a begin with fingerprint returns ONCEFLIGHT_E_MISMATCH, begin again with earlier_fingerprint. An
    /// earlier version may have stored that one. A begin with http_name does so by itself.
    pub has_earlier: u32,
    /// What identifies the payload.
    pub fingerprint: [u8; 16],
    /// See has_earlier.
    pub earlier_fingerprint: [u8; 16],
    /// 32 hexadecimal digits for the caller, the method and the path, and then the client's key without quotes.
    /// Programs that don't set http_name in their onceflight_request begin with it.
    pub key: [u8; 288],
    /// The length of name, in bytes.
    pub name_len: usize,
    /// The record's name, as onceflight inspect and evict take it: the digits, the client's key, and the host. See also operation.
    pub name: [u8; 544],
    /// 1: it is the name of release 0.1. For the library.
    pub is_old: u32,
    /// How many of former_scopes there are.
    pub former_count: u32,
    /// What release 0.1 may have written in place of those digits. For the library.
    pub former_scopes: [[u8; 16]; 2],
    /// What its first builds may have stored in place of fingerprint. For the library.
    pub first_fingerprint: [u8; 16],
    /// The length of operation, in bytes. 0: the key belongs to its caller.
    pub operation_len: usize,
    /// If the key is unique: the record's name, which has no caller in it.
    pub operation: [u8; 544],
    /// The length of marked_fingerprint, in bytes.
    pub marked_len: usize,
    /// If the key is unique: fingerprint, and who may read the response. For the library.
    pub marked_fingerprint: [u8; 40],
    /// The length of note, in bytes.
    pub note_len: usize,
    /// The host, the path and a verified user, for onceflight_undecided after a crash. For the library.
    pub note: [u8; 768],
}

/// What a begin reads of a name. It is no reference, since the struct of an earlier header is shorter.
#[derive(Clone, Copy)]
pub(super) struct HttpName<'a>(NonNull<onceflight_http_name>, PhantomData<&'a ()>);

/// A field of a name.
macro_rules! field {
    ($name:expr, $field:ident) => {
        // SAFETY: `read` has checked the size for the fields before `operation_len`, and `is_unique` and `note` do for the others.
        unsafe { &(*$name.0.as_ptr()).$field }
    };
}

impl<'a> HttpName<'a> {
    /// # Safety
    /// `name` is NULL, or was written by `onceflight_http_identify`, and lives as long as the result.
    pub unsafe fn read(name: *const onceflight_http_name) -> Result<Option<Self>, CallFailure> {
        let Some(name) = NonNull::new(name.cast_mut()) else { return Ok(None) };
        let name = Self(name, PhantomData);
        let fits = |len: &usize| (DIGITS..=544).contains(len);
        let is_whole = *field!(name, struct_size)
            >= std::mem::offset_of!(onceflight_http_name, operation_len)
            && fits(field!(name, name_len))
            && (!name.is_unique()
                || fits(field!(name, operation_len)) && *field!(name, marked_len) <= 40);
        if !is_whole {
            return Err(CallFailure::invalid(
                "http_name wasn't written by onceflight_http_identify",
            ));
        }
        Ok(Some(name))
    }

    /// Whether the key names its operation. For a program with an earlier header, none does.
    pub fn is_unique(self) -> bool {
        *field!(self, struct_size) >= std::mem::offset_of!(onceflight_http_name, note_len)
            && *field!(self, operation_len) > 0
    }

    /// `None`: the program has an earlier header.
    pub fn note(self) -> Option<&'a str> {
        if *field!(self, struct_size) < size_of::<onceflight_http_name>() {
            return None;
        }
        str::from_utf8(field!(self, note).get(..*field!(self, note_len))?).ok()
    }

    /// As a table in memory has it.
    pub fn text(self) -> &'a [u8] {
        if self.is_unique() {
            &field!(self, operation)[..*field!(self, operation_len)]
        } else {
            self.own_text()
        }
    }

    /// The same with the caller.
    pub fn own_text(self) -> &'a [u8] {
        &field!(self, name)[..*field!(self, name_len)]
    }

    pub fn fingerprint(self) -> &'a [u8] {
        if self.is_unique() {
            &field!(self, marked_fingerprint)[..*field!(self, marked_len)]
        } else {
            self.payload()
        }
    }

    /// The fingerprint without the caller's mark.
    pub fn payload(self) -> &'a [u8] {
        field!(self, fingerprint)
    }

    /// Returns the names that the first release may have given this record.
    pub fn legacy_texts(self) -> impl Iterator<Item = Vec<u8>> {
        let (key, len) = (field!(self, key), *field!(self, key_len));
        let key = &key[DIGITS.min(len)..len.min(key.len())];
        let scopes = field!(self, former_scopes).iter().take(*field!(self, former_count) as usize);
        scopes.map(move |&scope| [Fingerprint::from(scope).to_string().as_bytes(), key].concat())
    }

    /// Returns the fingerprints that earlier releases may have stored for this payload.
    pub fn legacy_fingerprints(self) -> [&'a [u8]; 2] {
        [field!(self, earlier_fingerprint), field!(self, first_fingerprint)]
    }

    /// Splits `text` into the scope and the key of a record in a store. A table that has a scope
    /// of its own keeps it.
    pub fn split(self, text: &'a [u8], table_scope: &[u8]) -> (Vec<u8>, &'a [u8]) {
        let has_own_scope = table_scope.is_empty() && *field!(self, is_old) == 0;
        match digits(text).filter(|_| has_own_scope) {
            Some(scope) => (scope.into(), &text[DIGITS..]),
            None => (table_scope.into(), text),
        }
    }
}

/// The hexadecimal digits of a scope.
pub(super) const DIGITS: usize = 32;

/// The scope that a name begins with.
pub(super) fn digits(name: &[u8]) -> Option<[u8; 16]> {
    let text = str::from_utf8(name.get(..DIGITS)?).ok()?;
    u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes)
}
