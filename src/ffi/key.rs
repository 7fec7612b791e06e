//! Bytes from C, request keys and fingerprints.

use std::ffi::{CStr, c_char};

use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::out::DeferredOut;
use crate::fingerprint::{Fingerprint, RequestKey};

/// Borrowed bytes.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_slice {
    /// The bytes. This may be NULL if `len` is 0.
    pub data: *const u8,
    /// The length of `data`.
    pub len: usize,
}

/// Returns the caller's bytes. NULL is allowed if the length is 0.
///
/// # Safety
/// `data` points to `len` bytes that are not modified while the slice lives.
#[inline]
pub(super) unsafe fn bytes<'a>(
    data: *const u8,
    len: usize,
    argument: &'static str,
) -> Result<&'a [u8], CallFailure> {
    if len == 0 {
        return Ok(&[]);
    }
    if data.is_null() {
        return Err(CallFailure::null(argument));
    }
    if isize::try_from(len).is_err() {
        return Err(CallFailure::invalid(format!(
            "the length of {argument} is larger than any memory; is it negative?"
        )));
    }
    // SAFETY: the pointer is not NULL, the size is at most `isize::MAX`, and the caller guarantees
    // that the memory is readable.
    Ok(unsafe { std::slice::from_raw_parts(data, len) })
}

/// Returns the caller's text.
///
/// # Safety
/// `text` is NULL or ends with a NUL, and is not modified while the slice lives.
pub(super) unsafe fn text<'a>(
    text: *const c_char,
    argument: &'static str,
) -> Result<&'a CStr, CallFailure> {
    if text.is_null() {
        return Err(CallFailure::null(argument));
    }
    // SAFETY: the pointer is not NULL, and the caller guarantees that it is valid.
    Ok(unsafe { CStr::from_ptr(text) })
}

/// # Safety
/// `slices` points to `count` slices. Each slice meets the requirements of `bytes`.
pub(super) unsafe fn slices<'a>(
    slices: *const onceflight_slice,
    count: usize,
    argument: &'static str,
) -> Result<Vec<&'a [u8]>, CallFailure> {
    if count == 0 {
        return Ok(Vec::new());
    }
    if slices.is_null() {
        return Err(CallFailure::null(argument));
    }
    if count > isize::MAX as usize / size_of::<onceflight_slice>() {
        return Err(CallFailure::invalid(format!(
            "the number of {argument} is larger than any memory; is it negative?"
        )));
    }
    // SAFETY: the pointer is not NULL, the size is at most `isize::MAX`, and the caller guarantees
    // that the memory is readable.
    let slices = unsafe { std::slice::from_raw_parts(slices, count) };
    // SAFETY: the caller upholds this function's safety contract.
    slices.iter().map(|slice| unsafe { bytes(slice.data, slice.len, argument) }).collect()
}

/// # Safety
/// `secret` is NULL or points to 16 bytes.
unsafe fn read_secret(secret: *const u8) -> Option<[u8; 16]> {
    // SAFETY: the caller guarantees that the bytes are valid, and they need no alignment.
    unsafe { secret.cast::<[u8; 16]>().as_ref() }.copied()
}

/// Derives a 16-byte key from an HTTP request's method, URL, relevant headers and body.
///
/// Each header is one slice, "Name: value". The case of names is ignored, and so is the order of
/// headers with different names. `key` is zeroed on failure.
///
/// `secret` has 16 bytes. NULL selects a random secret for this process, which suits an in-memory
/// table. With a store, pass the same secret in every process.
///
/// @retval ONCEFLIGHT_E_INVALID A header has no colon, a name that RFC 9110 forbids (such as one
/// with a trailing space), or a value with CR, LF or NUL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_request_key(
    method: *const c_char,
    url: *const c_char,
    headers: *const onceflight_slice,
    header_count: usize,
    body: *const u8,
    body_len: usize,
    secret: *const u8,
    key: *mut u8,
) -> i32 {
    entry(|| {
        // SAFETY: the header's rules for pointers cover the requirements of each helper.
        let (out, method, url, headers, body, chosen) = unsafe {
            (
                DeferredOut::new(key.cast::<[u8; 16]>(), "key")?,
                text(method, "method")?,
                text(url, "url")?,
                slices(headers, header_count, "headers")?,
                bytes(body, body_len, "body")?,
                read_secret(secret),
            )
        };
        let mut request = RequestKey::new(method.to_bytes(), url.to_bytes());
        for line in headers {
            if request.header_line(line).is_none() {
                return Err(CallFailure::invalid(
                    "a header isn't valid; pass each as one line, \"Name: value\"",
                ));
            }
        }
        request.body(body);
        let created =
            chosen.map_or_else(|| request.finish(), |secret| request.finish_with(&secret));
        out.put(*created.as_bytes());
        Ok(ONCEFLIGHT_OK)
    })
}

/// Derives a 16-byte fingerprint from the fields of a payload.
///
/// Field boundaries matter: the fields "ab" and "c" have a different fingerprint from the fields
/// "a" and "bc". `secret` has 16 bytes, and NULL selects a fixed secret that is the same in all
/// processes. `fingerprint` is zeroed on failure.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_fingerprint(
    fields: *const onceflight_slice,
    count: usize,
    secret: *const u8,
    fingerprint: *mut u8,
) -> i32 {
    entry(|| {
        // SAFETY: the header's rules for pointers cover the requirements of each helper.
        let (out, fields, secret) = unsafe {
            let out = DeferredOut::new(fingerprint.cast::<[u8; 16]>(), "fingerprint")?;
            (out, slices(fields, count, "fields")?, read_secret(secret))
        };
        out.put(*Fingerprint::keyed(&secret.unwrap_or(Fingerprint::PUBLIC_KEY), fields).as_bytes());
        Ok(ONCEFLIGHT_OK)
    })
}
