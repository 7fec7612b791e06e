//! Detects when the same key and payload arrive with two different credentials. This applies only
//! to keys that aren't unique (see `unique.rs`). The two requests count as separate operations, and
//! both are executed. Usually, however, they come from one caller whose token or signature has
//! changed, so its retry has repeated the work.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Names;
use crate::fingerprint::Fingerprint;
use crate::http::request::ReceivedRequest;
use crate::http::rules::Rules;

const SLOTS: usize = 1024;

/// A hash table of recent requests. The upper 32 bits of a slot are a hash of the request, and the
/// lower 32 bits are a hash of its caller. One in 2⁴² pairs of requests collides, which only causes
/// a spurious warning.
pub(crate) struct LatestCallers(Box<[AtomicU64]>);

impl LatestCallers {
    /// Records this request's caller, and returns whether the same key and payload were recently
    /// sent by another caller. Unique keys and verified users are exempt, because they can't be
    /// misidentified.
    pub fn record_caller(
        &self,
        rules: &Rules,
        key: &str,
        received: &ReceivedRequest<'_>,
        Names { own, operation }: &Names,
    ) -> bool {
        if operation.is_some() || received.is_verified {
            return false;
        }
        let method = received.method.as_bytes();
        let payload = own.fingerprint.as_bytes();
        let request = [key.as_bytes(), method, received.path, payload];
        let request = Fingerprint::keyed(&rules.secret, request);
        let slot = bits(&request, 0);
        let request = bits(&request, 1);
        let caller = bits(&own.scope, 0);
        let slot = &self.0[slot as usize % SLOTS];
        let latest = slot.swap(u64::from(request) << 32 | u64::from(caller), Ordering::Relaxed);
        latest != 0 && latest >> 32 == u64::from(request) && latest << 32 != u64::from(caller) << 32
    }
}

fn bits(fingerprint: &Fingerprint, nth: usize) -> u32 {
    u32::from_le_bytes(fingerprint.as_bytes().as_chunks().0[nth])
}

impl Default for LatestCallers {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}
