//! Replaces responses under a guard through the C ABI, as Python's `renew()` does.
#![allow(unsafe_code, reason = "only the C ABI has guards")]

use std::ffi::CString;
use std::ptr::{null, null_mut};
use std::time::Duration;

use onceflight::ffi::*;

use crate::caller::{LEASE, STORE_TIMEOUT};

/// A table of the C ABI. It is never freed, because a worker runs until it is killed.
pub struct Renewer(*mut onceflight_table);

// SAFETY: a table may be used from any number of threads.
unsafe impl Sync for Renewer {}

impl Renewer {
    pub fn open(url: &str, scope: &str) -> Option<Self> {
        let url = CString::new(url).unwrap();
        let mut table = null_mut();
        // SAFETY: all pointers are live, and the options are freed once.
        let code = unsafe {
            let options = onceflight_options_new();
            onceflight_options_set_scope(options, scope.as_ptr(), scope.len());
            onceflight_options_set_lease_ms(options, millis(LEASE));
            onceflight_options_set_store_timeout_ms(options, millis(STORE_TIMEOUT));
            let code = onceflight_table_open(url.as_ptr(), options, &raw mut table);
            onceflight_options_free(options);
            code
        };
        (code == ONCEFLIGHT_OK).then_some(Self(table))
    }

    /// Replaces the key's response with the result of `work`. Returns whether it was stored.
    pub fn renew(
        &self,
        key: &str,
        ttl: Duration,
        stale_for: Duration,
        work: impl FnOnce() -> Vec<u8>,
    ) -> bool {
        let request = |flags| onceflight_request {
            struct_size: size_of::<onceflight_request>(),
            key: key.as_ptr(),
            key_len: key.len(),
            fingerprint: null(),
            fingerprint_len: 0,
            timeout_ms: millis(LEASE),
            lease_ms: ONCEFLIGHT_DEFAULT,
            ttl_ms: millis(ttl),
            flags,
            http_name: null(),
            stale_for_ms: millis(stale_for),
            renew_before_ms: 0,
        };
        let mut guard = 0;
        let mut response = null_mut();
        // SAFETY: all pointers are live. No guard is completed, so there is no response to free.
        let code = unsafe {
            onceflight_begin_request(
                self.0,
                &request(ONCEFLIGHT_GUARD),
                &raw mut guard,
                &raw mut response,
            )
        };
        if code != ONCEFLIGHT_LEAD {
            assert!(matches!(code, ONCEFLIGHT_E_TIMEOUT | ONCEFLIGHT_E_STORE), "code {code}");
            return false;
        }
        let data = work();
        // SAFETY: all pointers are live.
        let code = unsafe {
            let code =
                onceflight_replace(self.0, &request(0), guard, 200, data.as_ptr(), data.len());
            onceflight_abandon(self.0, guard);
            code
        };
        let expected =
            [ONCEFLIGHT_OK, ONCEFLIGHT_E_STALE, ONCEFLIGHT_E_TIMEOUT, ONCEFLIGHT_E_STORE];
        assert!(expected.contains(&code), "code {code}");
        code == ONCEFLIGHT_OK
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap()
}
