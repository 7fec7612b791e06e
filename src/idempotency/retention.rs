//! How long the store keeps a record.

use std::time::Duration;

/// The default TTL with `at_most_once`. It stands for no expiry, and fits into
/// [`Nanos`](crate::platform::clock::Nanos), whose range is 584 years.
pub(crate) const PERMANENT_TTL: Duration = Duration::from_hours(500 * 365 * 24);

/// Returns how long the store remembers a lost or cancelled lead for its successor.
pub(crate) fn retention(ttl: Duration) -> Duration {
    match ttl {
        PERMANENT_TTL => Duration::from_hours(24),
        // The fingerprint, attempt and checkpoint are needed even if responses aren't stored.
        Duration::ZERO => Duration::from_secs(60),
        // A lost lead that never expires would count as a blocked key.
        ttl => ttl.min(PERMANENT_TTL),
    }
}
