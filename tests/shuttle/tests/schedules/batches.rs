//! Calls wait for a store's only connection, and the call that gets it sends all their requests.
//!
//! The models use the pool's `waiter.rs`. The rest of the pool reads the real clock and keeps a
//! call's context in thread-locals, so a slot count stands in for it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use crate::harness::{SECOND, check, threads};
use crate::platform::clock::{self, NEVER, Timestamp};
use crate::platform::sync::Mutex;
use crate::waiter::{Batch, Queue, Turn, Waiter};

/// These are `std` atomics, so that the checks add no scheduling points.
#[derive(Default)]
struct Request {
    /// How often the request has been sent.
    sent: AtomicU32,
    /// How many of those attempts have ended, with or without a reply.
    ended: AtomicU32,
}

#[derive(Default)]
struct Slots {
    free: usize,
    queue: Queue<Arc<Request>>,
}

impl AsMut<Queue<Arc<Request>>> for Slots {
    fn as_mut(&mut self) -> &mut Queue<Arc<Request>> {
        &mut self.queue
    }
}

/// A pool whose only slot is in use at first.
#[derive(Default)]
struct Pool(Mutex<Slots>);

/// Returns the slot when it is dropped.
struct Slot<'a>(&'a Pool);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut slots = self.0.0.lock();
        match slots.queue.pop_front() {
            Some(next) => next.give_slot(),
            None => slots.free += 1,
        }
    }
}

/// Marks the requests as ended when it is dropped.
struct InFlight(Vec<Arc<Request>>);

impl Drop for InFlight {
    fn drop(&mut self) {
        for request in &self.0 {
            request.ended.fetch_add(1, Relaxed);
        }
    }
}

impl Pool {
    /// Makes a call. `round_trip` runs if the call becomes a sender.
    fn call(&self, deadline: Timestamp, round_trip: impl FnOnce()) -> Turn {
        let request = Arc::<Request>::default();
        let mut slots = self.0.lock();
        let mut turn = Turn::Slot;
        if slots.free > 0 {
            slots.free -= 1;
        } else {
            let waiter = Waiter::new(Arc::clone(&request));
            slots.queue.push_back(Arc::clone(&waiter));
            (slots, turn) = waiter.wait(slots, |_| deadline);
        }
        if turn == Turn::Slot {
            let members = Vec::from(slots.queue.clone());
            let mut requests: Vec<_> =
                members.iter().map(|member| Arc::clone(&member.call)).collect();
            requests.push(Arc::clone(&request));
            let _batch = Batch::close(&self.0, &mut slots.queue, members);
            drop(slots);
            let _slot = Slot(self);
            let in_flight = InFlight(requests);
            for request in &in_flight.0 {
                request.sent.fetch_add(1, Relaxed);
            }
            shuttle::thread::yield_now();
            round_trip();
        } else {
            drop(slots);
        }
        // The caller would now undo a claim that has failed, so no request may be in flight.
        let expected = u32::from(turn != Turn::Left);
        assert_eq!(request.ended.load(Relaxed), expected, "{turn:?}");
        shuttle::thread::yield_now();
        assert_eq!(request.sent.load(Relaxed), expected, "{turn:?}");
        turn
    }

    fn assert_idle(&self) {
        let slots = self.0.lock();
        assert_eq!((slots.free, slots.queue.len()), (1, 0));
    }
}

fn check_pool(model: impl Fn(&Pool) + Send + Sync + 'static) {
    check(move || {
        clock::model::reset();
        let pool = Pool::default();
        model(&pool);
        pool.assert_idle();
    });
}

/// A call reaches its deadline while a batch closes. It either leaves and is never sent, or stays
/// until the batch has ended.
#[test]
fn member_leaves_while_the_batch_closes() {
    check_pool(|pool| {
        let deadline = clock::from_now(SECOND);
        threads(|s| {
            s.spawn(|| assert_ne!(pool.call(NEVER, || ()), Turn::Left));
            s.spawn(move || pool.call(deadline, || ()));
            s.spawn(move || pool.call(deadline, || ()));
            s.spawn(|| clock::model::advance(SECOND * 2));
            s.spawn(|| drop(Slot(pool)));
        });
    });
}

/// The first call in the queue times out, before it gets the slot or during its round trip. The
/// calls behind it are served nevertheless.
#[test]
fn sender_times_out() {
    check_pool(|pool| {
        let deadline = clock::from_now(SECOND);
        threads(|s| {
            s.spawn(move || pool.call(deadline, || clock::model::advance(SECOND * 2)));
            for _ in 0..2 {
                s.spawn(|| assert_ne!(pool.call(NEVER, || ()), Turn::Left));
            }
            s.spawn(|| clock::model::advance(SECOND * 2));
            s.spawn(|| drop(Slot(pool)));
        });
    });
}

/// A sender panics during its round trip. Its members continue, and the slot is returned.
#[test]
fn sender_panics() {
    check_pool(|pool| {
        threads(|s| {
            for _ in 0..2 {
                s.spawn(|| assert_ne!(pool.call(NEVER, || ()), Turn::Left));
            }
            s.spawn(|| drop(Slot(pool)));
            // Unlike `panic!`, `resume_unwind` prints no message in each execution.
            let call = || pool.call(NEVER, || resume_unwind(Box::new("boom")));
            match catch_unwind(AssertUnwindSafe(call)) {
                Ok(turn) => assert_eq!(turn, Turn::Batch),
                Err(panic) => assert_eq!(panic.downcast_ref(), Some(&"boom")),
            }
        });
    });
}
