//! How a table behaves, in memory or over a store.

use std::time::Duration;

use super::flight::Staleness;
use super::policy::{OnCancel, OnLeaseExpired};
use crate::error::Error;
use crate::platform::clock::{self, FOREVER, Span};

/// Methods of a builder that set one field of its `config`: `method(argument: Type) = field`.
macro_rules! config_options {
    ($($(#[$about:meta])* $method:ident($value:ident: $type:ty) = $field:ident;)+) => {$(
        $(#[$about])*
        pub fn $method(mut self, $value: $type) -> Self {
            self.config.$field = $value;
            self
        }
    )+};
}
pub(crate) use config_options;

/// The methods `stale_for` and `renew_before` of a builder or a request. The expression is its `Staleness`.
macro_rules! stale_options {
    ($this:ident => $staleness:expr) => {
        /// How long after its ttl a result is *stale*. The first caller that finds it so leads, and renews it. All others get the old
        /// result at once, as `Replayed`. If the renewal has no result to keep, the old one stays, and the log says so.
        ///
        /// With `run_detached`, and with `run_async` in tokio, that first caller doesn't wait either. A ttl of zero keeps nothing.
        /// `at_most_once` refuses this option.
        pub fn stale_for(mut $this, time: std::time::Duration) -> Self {
            $staleness.stale_for = $crate::platform::clock::span(time);
            $this
        }

        /// How long before the end of its ttl a result is [stale](Self::stale_for). So a result that is in demand is renewed before it
        /// expires.
        pub fn renew_before(mut $this, time: std::time::Duration) -> Self {
            $staleness.renew_before = $crate::platform::clock::span(time);
            $this
        }
    };
}
pub(crate) use stale_options;

#[derive(Clone, Debug)]
pub(crate) struct TableConfig {
    /// How long a response is kept.
    pub ttl: Duration,
    /// Whether the program has set that. If not, `at_most_once` keeps a response in a store for good.
    pub is_ttl_set: bool,
    pub staleness: Staleness,
    pub lease: Duration,
    pub heartbeat: bool,
    pub max_lead: Duration,
    pub offer: Duration,
    pub log_wait_after: Duration,
    pub max_in_flight: usize,
    pub max_waiters: usize,
    pub on_cancel: OnCancel,
    pub on_lease_expired: OnLeaseExpired,
    /// Where keys and responses are bytes.
    pub max_key_len: usize,
    pub max_response_len: usize,
    /// In memory.
    pub max_completed: usize,
    pub max_bytes: usize,
    pub max_weight: usize,
    /// Over a store.
    pub scope: Box<[u8]>,
    pub store_timeout: Duration,
    /// `None`: as `store_timeout`.
    pub open_timeout: Option<Duration>,
}

impl Default for TableConfig {
    fn default() -> Self {
        Self {
            ttl: Duration::ZERO,
            is_ttl_set: false,
            staleness: Staleness::default(),
            lease: FOREVER,
            heartbeat: false,
            max_lead: FOREVER,
            offer: Duration::from_secs(5),
            log_wait_after: Duration::from_secs(30),
            max_in_flight: 1 << 20,
            max_waiters: 1 << 14,
            on_cancel: OnCancel::default(),
            on_lease_expired: OnLeaseExpired::default(),
            max_key_len: 64 << 10,
            max_response_len: 16 << 20,
            max_completed: 1 << 20,
            max_bytes: 256 << 20,
            max_weight: usize::MAX,
            scope: Box::default(),
            store_timeout: Duration::from_secs(5),
            open_timeout: None,
        }
    }
}

impl TableConfig {
    /// The defaults of a table over a store. Responses outlive the process, and others can tell only by its lease that it is gone.
    pub fn over_store() -> Self {
        Self {
            ttl: Duration::from_secs(24 * 3600),
            lease: Duration::from_secs(30),
            heartbeat: true,
            ..Self::default()
        }
    }

    /// Refuses options that contradict each other.
    pub fn check(&self) -> Result<(), Error> {
        self.staleness.check(self.on_lease_expired == OnLeaseExpired::Hold)
    }

    /// How long a lead is safe that asked for `lease`. A heartbeat renews a lead for as long as its
    /// process lives, up to `max_lead`; in memory the table lives and dies with that process, so
    /// the renewals that would come are granted at once.
    pub fn lease_of(&self, lease: Duration) -> Span {
        let granted = self.heartbeat && lease != FOREVER;
        clock::span(if granted { lease.max(self.max_lead) } else { lease })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::clock::ENDLESS;

    /// Catches a job of eleven minutes that two servers do at once.
    #[test]
    fn a_heartbeat_has_no_end_unless_one_is_set() {
        let config = TableConfig::over_store();
        assert!(config.heartbeat);
        assert_eq!(FOREVER, config.max_lead);
        assert_eq!(ENDLESS, config.lease_of(Duration::from_secs(30)));
    }
}
