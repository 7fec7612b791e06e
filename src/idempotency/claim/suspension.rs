//! Delays a takeover after this process was suspended, because the leader may have been suspended
//! at the same time and might be about to send a heartbeat.

use std::time::Duration;

use crate::idempotency::calls::{Calls, Purpose};
use crate::platform::clock::{self, Timestamp};
use crate::store::{RecordKey, RecordState};

/// Interval between reads of the record. Stores send no notification for a heartbeat.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the key has no expired lease, or `grace_until` has passed. `has_seen_leader` says
/// that the caller already follows a leader.
pub(super) async fn wait_for_heartbeat(
    calls: &Calls,
    key: &RecordKey,
    has_seen_leader: bool,
    grace_until: Timestamp,
) {
    while !clock::passed(grace_until) {
        let call = calls.start(Purpose::Optional { limit: clock::left_until(grace_until) });
        match call.read(key).await {
            Ok(Some(record))
                if record.state != RecordState::InProgress
                    || record.lease_left != Some(Duration::ZERO) =>
            {
                return;
            }
            Ok(None) if !has_seen_leader => return,
            // An error is retried, because the network might still be reconnecting. A missing
            // record is retried too, because an expired lead looks absent if its TTL is short.
            _ => call.sleep(POLL_INTERVAL).await,
        }
    }
}
