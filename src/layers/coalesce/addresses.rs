//! Tells the proxy's operator, once, that only the clients' addresses have kept two requests from
//! being coalesced.
//!
//! Such requests don't wait for each other, so they are detected by comparing the fetches in flight.
//! A page counts only after a response has shown that it is shareable, but not public.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use super::fetch::Fetch;
use super::hints::Hints;
use super::identity::{Aspects, Resource};
use crate::platform::sync::Mutex;

/// The number of recent fetches that are remembered. A collision only delays the advice.
const SLOTS: usize = 256;

pub(super) struct AddressAdvice {
    has_logged: AtomicBool,
    /// The latest fetch of each resource whose key includes the address.
    latest: Box<[Mutex<Weak<Fetch>>]>,
}

impl AddressAdvice {
    pub fn new() -> Self {
        let latest = (0..SLOTS).map(|_| Mutex::new(Weak::new())).collect();
        Self { has_logged: AtomicBool::new(false), latest }
    }

    /// Reports a fetch that other requests can join.
    pub fn on_send(&self, fetch: &Arc<Fetch>, hints: &Hints) {
        let sent = &fetch.sent;
        if !self.applies_to(fetch, hints) {
            return;
        }
        let Resource(hash) = sent.compared.resource();
        let slot = &self.latest[usize::try_from(hash % SLOTS as u64).unwrap_or(0)];
        let previous = mem::replace(&mut *slot.lock(), Arc::downgrade(fetch));
        let Some(previous) = previous.upgrade() else { return };
        let Resource(previous_hash) = previous.sent.compared.resource();
        if previous_hash == hash
            && previous.is_awaiting_head()
            && sent.compared.differences(&previous.sent.compared) & sent.key.aspects
                == Aspects::ADDRESS
        {
            self.log_once();
        }
    }

    /// Returns whether `--coalesce` would have shared the page's latest response between addresses.
    /// It would not share a rejection, which also depends on the gateway headers.
    fn applies_to(&self, fetch: &Fetch, hints: &Hints) -> bool {
        let sent = &fetch.sent;
        sent.identity.separates_addresses()
            && !self.has_logged.load(Relaxed)
            && hints.learned(sent.compared.resource()) & Aspects::GATEWAY == Aspects::ADDRESS
    }

    fn log_once(&self) {
        if !self.has_logged.swap(true, Relaxed) {
            log::warn!(
                target: "onceflight",
                "identical requests from different addresses were not coalesced, because the \
                 backend may show a page only to some addresses. If it never does, add --coalesce \
                 get,head. Otherwise declare the pages that are for everybody, with --public or \
                 Cache-Control: public"
            );
        }
    }
}
