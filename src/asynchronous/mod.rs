//! The tables in asynchronous programs, with any runtime.
//!
//! | in memory: [`DedupTable`](crate::DedupTable) | |
//! |-|-|
//! | [`run_async`](crate::DedupTable::run_async), [`try_run_async`](crate::DedupTable::try_run_async) | await the work once, for all callers. Start here |
//! | [`begin_async`](crate::DedupTable::begin_async) | leads, or waits without blocking the thread |
//! | [`Follower`](crate::Follower) | is a future: `try_begin` gives one, and so does a [`request`](crate::DedupTable::request) with terms of its own |
//! | [`begin_owned`](crate::DedupTable::begin_owned) | the same for a task of its own: the future and the [`OwnedLead`] hold the table by an `Arc` |
//!
//! | over a store: `IdempotencyTable` | |
//! |-|-|
//! | `run_async`, `try_run_async` | await the work once, for all processes |
//! | `request(key).begin_async()` | leads, or waits. The future and its `StoreLead` hold the table open, and can go to other tasks |
//! | the methods of `StoreLead` | settle, renew and leave checkpoints |
//!
//! Stores block. They are called on threads of the table, which are started when they are needed, and end when they have nothing to do.
//! So each verb has one implementation.
//!
//! Dropping a future that waits leaves the queue and disturbs nobody. Dropping a lead abandons it. At the end of a program, drop
//! the table last: that tells the store what was abandoned, and the table's threads end with the program.
//!
//! ```
//! use onceflight::asynchronous::OwnedBegin;
//! use onceflight::DedupTable;
//! use std::sync::Arc;
//!
//! let table: Arc<DedupTable<String, u64>> = Arc::default();
//! let answer = async move {
//!     match table.begin_owned("answer").await? {
//!         OwnedBegin::Lead(lead) => {
//!             let answer = 42; // awaits what it needs
//!             lead.complete(answer)?;
//!             Ok(answer)
//!         }
//!         OwnedBegin::Shared(answer) | OwnedBegin::Replayed(answer) => Ok(answer),
//!         OwnedBegin::Bypass => Ok(42),
//!     }
//! };
//! # let answer: std::pin::Pin<Box<dyn Future<Output = Result<u64, onceflight::Error>> + Send>> = Box::pin(answer);
//! // tokio::spawn(answer), or as here
//! assert_eq!(pollster::block_on(answer)?, 42);
//! # Ok::<(), onceflight::Error>(())
//! ```
//!
//! # With axum
//!
//! The feature `tower` has layers for `Idempotency-Key` and for coalescing GETs; `examples/axum.rs` is a whole service. In a handler of
//! your own, the table is part of the state, as in `examples/tokio_service.rs`.
//!
//! # Calls that block
//!
//! A call such as `run` or `begin` that has to wait on a worker of tokio first hands the worker's other tasks to another thread, as
//! `block_in_place` does. That is the feature `tokio`, which is on by default. It has limits:
//!
//! - Each caller that waits takes one of the runtime's blocking threads (tokio has 512), and a runtime with one thread has none. If a
//!   task leads and no thread is left for it, callers get [`WouldDeadlock`](crate::ErrorKind::WouldDeadlock) after a second.
//! - Other futures of the same task, as in `join!`, and the tasks of a `LocalSet` stand still meanwhile.
//!
//! Work that blocks belongs on a thread that may:
//!
//! ```ignore
//! let work = async move { tokio::task::spawn_blocking(move || build(&page)).await };
//! let outcome = table.try_run_async(&name, work).await?;
//! ```

/// Methods that settle a lead as those of the same name do, on the synchronous one that `settle` has.
macro_rules! settles {
    ($result:ty: $($name:ident($($argument:ident: $type:ty)?)),+) => {$(
        #[doc = concat!("See [`Lead::", stringify!($name), "`].")]
        pub fn $name(self, $($argument: $type)?) -> $result {
            self.settle(move |lead| lead.$name($($argument)?))
        }
    )+};
}

mod memory;
#[cfg(feature = "store")]
mod run;
#[cfg(feature = "store")]
mod store;

pub use memory::{OwnedBegin, OwnedLead, OwnedRefused};
#[cfg(feature = "store")]
pub use store::{StoreBegin, StoreLead, StoreRefused};

use std::task;

#[cfg(feature = "tower")]
pub(crate) use crate::idempotency::internal::BlockingTask;
use crate::platform::signals::survive;
use crate::table::internal::Waker;

/// A task's runtime may panic, and that must not keep others from being woken.
impl Waker for task::Waker {
    fn wake(&self) {
        let _ = survive(|| self.wake_by_ref());
    }
}
