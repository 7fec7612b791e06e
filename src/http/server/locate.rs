//! Finds the name under which a request's record is stored, so that a rejection can report that
//! name to an operator.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Idempotency, Keyed};
use crate::idempotency::internal::{Lane, OnTimer, Purpose, Timer};
use crate::platform::sync::Mutex;
use crate::platform::{clock, oneshot};
use crate::store::RecordKey;

/// The lookup's timeout. It is short, because the rejected client waits for it.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The sender for the result. On timeout, the timer drops the sender, which wakes the receiver.
struct ResultSlot(Mutex<Option<oneshot::Sender<RecordKey>>>);

impl OnTimer for ResultSlot {
    fn fire(self: Arc<Self>) {
        // Dropping the sender wakes a task, which must not happen under the lock. Binding the
        // sender to a variable delays the drop until the lock is released.
        let _sender = self.0.lock().take();
    }
}

impl Idempotency {
    /// Looks up the record on a worker thread. Returns `None` if the store or the workers are too
    /// slow.
    pub(crate) fn locate(
        &self,
        keyed: &Keyed,
    ) -> impl Future<Output = Option<RecordKey>> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let slot = Arc::new(ResultSlot(Mutex::new(Some(sender))));
        let table = self.table.shared();
        let timer = Timer::new(&table.pool, Arc::downgrade(&slot) as Weak<dyn OnTimer>);
        let hook = keyed.http_hook();
        let request = self.request(keyed).claim_request();
        let calls = table.calls.clone();
        let deadline = clock::from_now(TIMEOUT);
        let look_up = move || {
            let call = calls.start(Purpose::Optional { limit: clock::left_until(deadline) });
            let found = request.and_then(|request| hook.locate(&call, &request));
            let sender = slot.0.lock().take();
            if let (Ok(key), Some(sender)) = (found, sender) {
                sender.send(RecordKey::clone(&key));
            }
        };
        if table.is_in_memory() {
            look_up();
        } else {
            timer.fire_at(deadline);
            table.pool.run(Lane::Claim, look_up);
        }
        async move {
            let key = receiver.await;
            drop(timer);
            key
        }
    }
}
