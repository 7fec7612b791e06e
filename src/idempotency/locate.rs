//! What a request's record is called now, for an operator. A refused client waits for this, so a quarter of a second has to do.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::callers::Asking;
use super::duties::reader::{Met, meet};
use super::former::binds;
use super::pool::{Lane, OnAlarm, PoolAlarm};
use super::request::Request;
use super::table::StoreTable;
use crate::error::Error;
use crate::platform::clock;
use crate::platform::oneshot;
use crate::platform::sync::Mutex;
use crate::store::RecordKey;

const SOON: Duration = Duration::from_millis(250);

/// Who waits for the name, until the alarm rings.
struct NameAsker(Mutex<Option<oneshot::Sender<RecordKey>>>);

impl OnAlarm for NameAsker {
    fn ring(self: Arc<Self>) {
        let _too_late = self.0.lock().take(); // dropped with nothing locked
    }
}

impl StoreTable {
    /// The record of a unique key is its operation's, unless that is free or another user's.
    fn find_unique_name(&self, asking: &mut Asking, deadline: Instant) -> Result<(), Error> {
        let mine = asking.fingerprint.clone().unwrap_or_default();
        let is_meant = self.store.read(&asking.key, deadline)?.is_some_and(|record| {
            let stored = record.fingerprint.as_deref().unwrap_or_default();
            binds(&record) && meet(&mine, stored) != Met::AnotherUser
        });
        match asking.unique.as_ref().and_then(|unique| unique.own.clone()) {
            Some(own) if !is_meant => {
                asking.go_to(own);
                asking.is_found = false;
                self.find_former_name(asking, deadline)
            }
            _ => Ok(()),
        }
    }
}

impl Request<'_, '_> {
    /// Threads of the table ask the store. `None`: it doesn't answer in time, or they are all busy.
    pub(crate) fn record(&self) -> impl Future<Output = Option<RecordKey>> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let asker = Arc::new(NameAsker(Mutex::new(Some(sender))));
        let (shared, asking) = (Arc::clone(self.shared()), self.asking());
        let alarm = PoolAlarm::new(&shared.pool, Arc::downgrade(&asker) as Weak<dyn OnAlarm>);
        let (until, pool) = (clock::instant_after(SOON), shared.pool.clone());
        let is_in_memory = shared.is_in_memory();
        let look = move || {
            let Ok(mut asking) = asking else { return };
            let found = match asking.unique {
                Some(_) => shared.find_unique_name(&mut asking, until),
                None => shared.find_former_name(&mut asking, until),
            };
            let sender = asker.0.lock().take();
            if let (Ok(()), Some(sender)) = (found, sender) {
                sender.send(RecordKey::clone(&asking.key));
            }
        };
        if is_in_memory {
            look();
        } else {
            alarm.ring_at(clock::from_now(SOON));
            pool.run(Lane::Ask, look);
        }
        async move {
            let name = receiver.await;
            drop(alarm);
            name
        }
    }
}
