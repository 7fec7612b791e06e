//! A cache of the items that this store wrote for its own leads. With the cache, the store can
//! settle such a lead without reading its item first.
//!
//! A CAS value is only meaningful within one server process. A restarted server loses its items and
//! resets its CAS counter, so a new item can get the CAS value of a lost item. A cached item is
//! therefore used only on a connection that was already open when the item was written. Such a
//! connection proves that the server has not restarted.
//!
//! The cache holds at most [`MAX_ENTRIES`] items of up to [`MAX_ITEM_SIZE`] bytes. A miss costs one
//! read.

use std::collections::HashMap;

use super::wire::FoundItem;
use crate::platform::clock::Timestamp;
use crate::platform::sync::Mutex;
use crate::store::Held;

const MAX_ENTRIES: usize = 8192;
const MAX_ITEM_SIZE: usize = 2048;

#[derive(Default)]
pub(super) struct LeadCache(Mutex<HashMap<Held, CachedLead>>);

/// The item that a lead wrote.
pub(super) struct CachedLead {
    pub found: FoundItem,
    /// A time no later than the write.
    pub since: Timestamp,
}

impl LeadCache {
    pub fn insert(&self, held: Held, lead: CachedLead) {
        if lead.found.value.len() > MAX_ITEM_SIZE {
            return;
        }
        let mut leads = self.0.lock();
        if leads.len() >= MAX_ENTRIES
            && let Some(any) = leads.keys().next().copied()
        {
            leads.remove(&any);
        }
        leads.insert(held, lead);
    }

    /// Removes and returns an entry. An entry can be used only once, because settling changes the
    /// item.
    pub fn take(&self, held: Held) -> Option<CachedLead> {
        self.0.lock().remove(&held)
    }
}
