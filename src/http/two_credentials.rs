//! Notices when one request arrives under two credentials, with a key that isn't unique. The same key and payload of two callers are two
//! operations, and both are executed; but mostly it is one caller, whose token was renewed or whose signature
//! differs, and then a retry has executed the work again.

use std::sync::atomic::{AtomicU64, Ordering};

use super::name::NamedRequest;
use super::policy::Rules;
use super::received::ReceivedRequest;
use crate::fingerprint::Fingerprint;

const SLOTS: usize = 1024;

/// The latest requests, each in the slot of its hash: 32 bits of the request above 32 bits of its caller. Two
/// requests share all of it by chance once in 2⁴² pairs, and that costs a wrong line in a log.
pub(crate) struct LatestCallers(Box<[AtomicU64]>);

impl LatestCallers {
    /// Whether a key that belongs to its caller came with this payload from another caller before. A verified user is never mistaken.
    pub fn differ(
        &self,
        rules: &Rules,
        key: &str,
        received: &ReceivedRequest<'_>,
        named: &NamedRequest,
    ) -> bool {
        let (method, payload) = (received.method.as_bytes(), named.fingerprint.as_bytes());
        let fields = [key.as_bytes(), method, received.path, payload];
        !received.is_verified
            && self.is_new(&Fingerprint::keyed(&rules.secret, fields), &named.scope)
    }

    /// Whether the request came from another caller before.
    fn is_new(&self, request: &Fingerprint, caller: &Fingerprint) -> bool {
        let [slot, request] = [0, 4].map(|from| bits(request, from));
        let caller = bits(caller, 0);
        let slot = &self.0[slot as usize % SLOTS];
        let latest = slot.swap(u64::from(request) << 32 | u64::from(caller), Ordering::Relaxed);
        latest != 0 && latest >> 32 == u64::from(request) && latest << 32 != u64::from(caller) << 32
    }
}

fn bits(fingerprint: &Fingerprint, from: usize) -> u32 {
    let bytes = fingerprint.as_bytes();
    u32::from_le_bytes([bytes[from], bytes[from + 1], bytes[from + 2], bytes[from + 3]])
}

impl Default for LatestCallers {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_noticed_when_its_caller_changes() {
        let callers = LatestCallers::default();
        let [one, other, ada, bob] = ["1", "2", "ada", "bob"].map(|name| Fingerprint::of([name]));
        assert!(!callers.is_new(&one, &ada), "the first");
        assert!(!callers.is_new(&one, &ada), "a retry");
        assert!(!callers.is_new(&other, &bob), "another request");
        assert!(callers.is_new(&one, &bob));
        assert!(!callers.is_new(&one, &bob));
    }
}
