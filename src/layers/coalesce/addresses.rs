//! Tells the proxy's operator, once, that only the clients' addresses have kept two requests from
//! being coalesced.
//!
//! The first such request for a page has a miss. Later ones don't wait, because the layer has learned
//! that the page depends on the address, so they are detected by comparing the fetches in flight.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use super::fetch::Fetch;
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

    /// Reports a request that differs in `conflicts` from the sender of the fetch that it waited for.
    pub fn on_miss(&self, fetch: &Fetch, conflicts: Aspects) {
        let depends = fetch.sharing.get().and_then(|sharing| sharing.depends.ok());
        if conflicts == Aspects::ADDRESS && self.applies_to(fetch, depends.unwrap_or_default()) {
            self.log_once();
        }
    }

    /// Reports a fetch that other requests can join.
    pub fn on_send(&self, fetch: &Arc<Fetch>) {
        let sent = &fetch.sent;
        if !self.applies_to(fetch, sent.key.aspects) {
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

    /// Returns whether `--coalesce` would share a response that depends on these aspects between
    /// addresses. It would not share a rejection, which also depends on the gateway headers.
    fn applies_to(&self, fetch: &Fetch, depends: Aspects) -> bool {
        fetch.sent.identity.separates_addresses()
            && depends.intersects(Aspects::ADDRESS)
            && !depends.intersects(Aspects::ROUTE)
            && !self.has_logged.load(Relaxed)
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
