//! Requests with an `Idempotency-Key`, and the names of their records.

use std::borrow::Cow;
use std::ffi::c_char;
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::sync::Arc;

use super::code::{CallFailure, ONCEFLIGHT_OK};
use super::http::{check_len, method, onceflight_http, refusable};
use super::key::{bytes, text};
use super::request::{OutFields, Versioned, read};
use super::response::onceflight_response;
use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::http::internal::{HttpRecords, ReceivedRequest};
use crate::http::reply::Recipient;
use crate::http::{Problem, key};
use crate::idempotency::internal::{Former, UniqueKey};
use crate::store::RecordKey;

/// An HTTP request with its body; start from ONCEFLIGHT_HTTP_REQUEST_INIT. The library reads it only during
/// the call.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_http_request {
    /// sizeof(onceflight_http_request).
    pub struct_size: usize,
    /// Such as "POST".
    pub method: *const c_char,
    /// The header Idempotency-Key, or X-Idempotency-Key.
    pub key: *const u8,
    /// In bytes.
    pub key_len: usize,
    /// Who calls. Only the same caller gets a kept response. Pass an identity that was verified, or the
    /// header Authorization. Never pass what a client only claims.
    pub principal: *const u8,
    /// In bytes.
    pub principal_len: usize,
    /// The path, without the query.
    pub path: *const u8,
    /// In bytes.
    pub path_len: usize,
    /// The part after the question mark. NULL: there is none.
    pub query: *const u8,
    /// In bytes.
    pub query_len: usize,
    /// The header Content-Type, or an empty one: the payload is the body, and counts by what it means. NULL:
    /// the payload counts by its bytes.
    pub content_type: *const u8,
    /// In bytes.
    pub content_type_len: usize,
    /// What tells payloads apart: the body, or those parts of it that matter.
    pub payload: *const u8,
    /// In bytes.
    pub payload_len: usize,
    /// The body's length, in bytes.
    pub body_len: usize,
    /// The header X-Forwarded-Host, if there is one, or Host, or an empty one. NULL: hosts aren't told apart, and records are named as in release 0.1.
    pub host: *const u8,
    /// In bytes.
    pub host_len: usize,
    /// "http" or "https", as the client wrote it: X-Forwarded-Proto, if there is one. NULL: it isn't known.
    pub scheme: *const c_char,
    /// The header Cookie. A Set-Cookie is replayed only to the client that has the same cookies. NULL: none.
    pub cookie: *const u8,
    /// In bytes.
    pub cookie_len: usize,
    /// The header Content-Encoding. NULL: there is none.
    pub content_encoding: *const u8,
    /// In bytes.
    pub content_encoding_len: usize,
    /// Who calls, as this server has said it with release 0.1, if that differs. NULL: the principal.
    pub former_principal: *const u8,
    /// In bytes.
    pub former_principal_len: usize,
    /// 1: the path's percent-encoding was undone.
    pub path_is_decoded: u32,
    /// The header Accept: where it prefers HTML, a refusal is a page for people. NULL: there is none.
    pub accept: *const u8,
    /// In bytes.
    pub accept_len: usize,
    /// The header Origin: a replay has no Access-Control- headers that were meant for another one. NULL: there is none.
    pub origin: *const u8,
    /// In bytes.
    pub origin_len: usize,
    /// 1: it has the header Onceflight-Attempt, so a onceflight proxy sent it. Then answers tell the proxy what became of
    /// the key.
    pub is_from_proxy: u64,
    /// 1: the server has verified the user in principal. If two verified users send the same unique key, both requests are
    /// executed.
    pub is_verified: u64,
}

// SAFETY: repr(C), struct_size first, integers and raw pointers only.
unsafe impl Versioned for onceflight_http_request {
    const FIRST: usize = std::mem::offset_of!(Self, host);
}

/// The longest name: a scope in hexadecimal digits, a key, and a host.
const LONGEST_NAME: usize = 32 + key::LONGEST + 1 + key::LONGEST_HOST;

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
}

const _: () = assert!(LONGEST_NAME <= 544);

// SAFETY: repr(C), struct_size first, integers and bytes only.
unsafe impl Versioned for onceflight_http_name {
    const FIRST: usize = std::mem::offset_of!(Self, name_len);
}

/// Returns what the record of a request is called: begin with http_name = name. ONCEFLIGHT_REFUSED: as with
/// onceflight_http_check.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_identify(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    name: *mut onceflight_http_name,
    response: *mut *mut onceflight_response,
) -> i32 {
    // SAFETY: the caller's pointers, for this call.
    unsafe {
        refusable(http, response, |http| {
            let out = OutFields::reset(name, "name")?;
            let mut made = onceflight_http_name::zeroed();
            let request = HttpRequest::read(request)?;
            let named = http.name(&request, &mut made);
            if named.is_ok() {
                out.put(&made);
            }
            Ok(named.map(|()| ONCEFLIGHT_OK).map_err(|problem| (problem, request.asked.recipient)))
        })
    }
}

/// A request that was checked.
pub(super) struct HttpRequest<'a> {
    /// `None`: it has no such header.
    pub key: Option<&'a [u8]>,
    pub asked: ReceivedRequest<'a>,
    former_principal: Option<&'a [u8]>,
    body_len: usize,
}

impl HttpRequest<'_> {
    /// # Safety
    /// As for `read`, and its bytes are readable while the result lives.
    pub unsafe fn read(request: *const onceflight_http_request) -> Result<Self, CallFailure> {
        // SAFETY: the caller's promise.
        let it = unsafe { read(request, Versioned::zeroed(), "request") }?;
        // SAFETY: the caller's promise.
        let some = |data: *const u8, len, what| unsafe {
            bytes(data, len, what).map(|bytes| (!data.is_null()).then_some(bytes))
        };
        let scheme = if it.scheme.is_null() {
            None
        } else {
            // SAFETY: the caller's promise.
            Some(unsafe { text(it.scheme, "scheme") }?.to_bytes())
        };
        let content_type = some(it.content_type, it.content_type_len, "content_type")?;
        let accept = some(it.accept, it.accept_len, "accept")?;
        let origin = some(it.origin, it.origin_len, "origin")?;
        Ok(Self {
            key: some(it.key, it.key_len, "key")?,
            asked: ReceivedRequest {
                // SAFETY: the caller's promise.
                method: unsafe { method(it.method) }?,
                host: some(it.host, it.host_len, "host")?,
                scheme,
                path: some(it.path, it.path_len, "path")?.unwrap_or_default(),
                path_is_decoded: it.path_is_decoded != 0,
                query: some(it.query, it.query_len, "query")?,
                principal: some(it.principal, it.principal_len, "principal")?.unwrap_or_default(),
                is_verified: it.is_verified != 0,
                caller: None,
                cookies: Cow::Borrowed(
                    some(it.cookie, it.cookie_len, "cookie")?.unwrap_or_default(),
                ),
                content_type,
                content_encoding: some(
                    it.content_encoding,
                    it.content_encoding_len,
                    "content_encoding",
                )?,
                payload: some(it.payload, it.payload_len, "payload")?.unwrap_or_default(),
                recipient: Recipient::new(it.is_from_proxy != 0, [accept, origin, content_type]),
            },
            former_principal: some(
                it.former_principal,
                it.former_principal_len,
                "former_principal",
            )?,
            body_len: it.body_len,
        })
    }
}

impl onceflight_http {
    fn name(
        &self,
        request: &HttpRequest<'_>,
        name: &mut onceflight_http_name,
    ) -> Result<(), Problem> {
        let rules = &self.rules;
        let HttpRequest { key, asked, former_principal, body_len } = request;
        let key = key::read(key.unwrap_or_default(), rules.strict)?;
        check_len(rules, *body_len)?;
        let named = rules.name(&key, asked);
        let fields =
            [key.as_bytes(), asked.method.as_bytes(), asked.path, named.fingerprint.as_bytes()];
        let operation = rules.operation(&key, asked, &named);
        let may_repeat = operation.is_none() && !asked.is_verified;
        name.is_from_another =
            (may_repeat && self.callers.differ(&rules.secret, fields, &named.scope)).into();
        name.fingerprint = *named.fingerprint.as_bytes();
        let [earlier, first] = rules.former_fingerprints(asked);
        // There are two places, and the latest releases count most.
        let [earlier, first] = named.fuller.map_or([earlier, first], |fuller| [fuller, earlier]);
        let is_old = asked.host.is_none() || rules.old_names;
        let has_earlier = !is_old || earlier != first;
        name.is_old = is_old.into();
        name.has_earlier = has_earlier.into();
        // In place of what it has begun with.
        let second = if named.fingerprint == earlier { first } else { earlier };
        name.earlier_fingerprint = if has_earlier { *second.as_bytes() } else { [0; 16] };
        name.first_fingerprint = *first.as_bytes();
        // A program that begins with this text keeps hosts apart by the digits.
        let scope = match named.key.strip_prefix(&*key) {
            Some("") | None => named.scope,
            Some(host) => {
                Fingerprint::keyed(&rules.secret, [named.scope.as_bytes(), host.as_bytes()])
            }
        };
        name.key_len = put(&mut name.key, &scope, &key);
        name.name_len = put(&mut name.name, &named.scope, &named.key);
        if let Some(operation) = operation {
            name.marked_len = operation.fingerprint.len();
            name.marked_fingerprint[..name.marked_len].copy_from_slice(&operation.fingerprint);
            name.operation_len = put(&mut name.operation, &operation.scope, &operation.key);
        }
        for principal in [Some(asked.principal), *former_principal].into_iter().flatten() {
            let scope = rules.scope(principal, asked.method, asked.path);
            name.former_scopes[name.former_count as usize] = *scope.as_bytes();
            name.former_count += 1;
        }
        Ok(())
    }
}

/// Writes the name of a key, and returns its length.
fn put(name: &mut [u8], scope: &Fingerprint, key: &str) -> usize {
    let text = format!("{scope}{key}");
    name[..text.len()].copy_from_slice(text.as_bytes());
    text.len()
}

/// What a begin reads of a name. It is no reference, since the struct of an earlier header is shorter.
#[derive(Clone, Copy)]
pub(super) struct HttpName<'a>(NonNull<onceflight_http_name>, PhantomData<&'a ()>);

/// A field of a name.
macro_rules! field {
    ($name:expr, $field:ident) => {
        // SAFETY: `read` has checked the size for the fields before `operation_len`, and `is_unique` does for the others.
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
        *field!(self, struct_size) >= size_of::<onceflight_http_name>()
            && *field!(self, operation_len) > 0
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

    /// As a store has it.
    pub fn record(self, table_scope: &[u8]) -> Result<RecordKey, Error> {
        self.in_store(self.text(), table_scope)
    }

    /// A table with a scope of its own keeps that.
    fn in_store(self, text: &[u8], table_scope: &[u8]) -> Result<RecordKey, Error> {
        let is_common = table_scope.is_empty() && *field!(self, is_old) == 0;
        match digits(text).filter(|_| is_common) {
            Some(scope) => RecordKey::new(scope, &text[DIGITS..]),
            None => RecordKey::new(table_scope, text),
        }
    }

    pub fn unique(self, table_scope: &[u8]) -> Result<Option<UniqueKey>, Error> {
        if !self.is_unique() {
            return Ok(None);
        }
        let own = self.in_store(self.own_text(), table_scope)?;
        Ok(Some(UniqueKey { own: Some(Arc::new(own)), format: &HttpRecords }))
    }

    pub fn former(self, table_scope: &[u8]) -> Result<Arc<Former>, Error> {
        let (key, len) = (field!(self, key), *field!(self, key_len));
        let key = &key[DIGITS.min(len)..len.min(key.len())];
        let scopes = field!(self, former_scopes).iter().take(*field!(self, former_count) as usize);
        let mut names = Vec::new();
        for &scope in scopes {
            let scope = Fingerprint::from(scope).to_string();
            names.push(RecordKey::new(table_scope, [scope.as_bytes(), key].concat())?);
        }
        let today = self.record(table_scope)?;
        names.retain(|name| *name != today);
        let fingerprints = [field!(self, earlier_fingerprint), field!(self, first_fingerprint)];
        Ok(Arc::new(Former {
            earlier: Vec::new(),
            names,
            fingerprints: fingerprints.iter().map(|it| Arc::from(&it[..])).collect(),
        }))
    }
}

/// The hexadecimal digits of a scope.
pub(super) const DIGITS: usize = 32;

/// The scope that a name begins with.
pub(super) fn digits(name: &[u8]) -> Option<[u8; 16]> {
    let text = str::from_utf8(name.get(..DIGITS)?).ok()?;
    u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes)
}
