//! Runs operations, alone or as members of a [`Batch`](super::Batch).
//!
//! An *operation* is an `async fn` for one key, and needs no runtime. For a single caller, each of
//! its requests blocks, so [`block`] polls it once. A *member* of a batch posts the request to its
//! mailbox instead, and suspends.
//!
//! The mailbox is in a thread-local while its member is polled. Every request that the member
//! awaits therefore finds it, whichever handle has started the call.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::{self, ManuallyDrop};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Instant;

use super::batch::Outage;
use super::posted::Posted;
use crate::error::Error;
use crate::platform::signals::catch_panic;

thread_local! {
    /// This has no destructor, so that the destructors of other thread-locals can make calls.
    static MAILBOX: ManuallyDrop<RefCell<Option<Mailbox>>> =
        const { ManuallyDrop::new(RefCell::new(None)) };
}

/// What a member and its batch tell each other.
#[derive(Default)]
pub(super) struct Mailbox {
    /// The requests that the member waits for. Without any, it waits for a thread.
    pub posted: Vec<Posted>,
    /// Whether the member has a thread, on which it sends its own requests.
    pub is_alone: bool,
    /// The deadline of the whole batch.
    pub deadline: Option<Instant>,
    /// The outage that the member's own requests have found, unless a write has succeeded since.
    pub outage: Option<Outage>,
}

impl Mailbox {
    /// Resumes the member until it suspends again, ends or panics.
    pub fn poll(
        &mut self,
        operation: Pin<&mut impl Future<Output = ()>>,
    ) -> thread::Result<Poll<()>> {
        let outer = replace_mailbox(Some(mem::take(self)));
        let polled = catch_unwind(AssertUnwindSafe(|| poll_once(operation)));
        *self = replace_mailbox(outer).unwrap_or_default();
        polled
    }
}

/// A member that its batch can't advance, because the store has omitted its request, or because it
/// is about to block.
#[must_use = "an operation must run to its end"]
pub(in crate::idempotency) struct Straggler<F> {
    pub(super) mailbox: Mailbox,
    pub(super) operation: Pin<Box<F>>,
}

impl<F: Future<Output = ()>> Straggler<F> {
    /// Returns whether the request that waits is a caller's claim.
    pub fn is_claiming(&self) -> bool {
        self.mailbox.posted.iter().any(Posted::is_callers_claim)
    }

    /// Gives the requests that wait this error, so that they are not sent again.
    pub fn fail_requests(&mut self, error: &Error) {
        for posted in &mut self.mailbox.posted {
            posted.skip(error);
        }
    }

    /// Finishes the operation on this thread.
    pub fn finish(mut self) {
        self.mailbox.is_alone = true;
        drop(self.mailbox.poll(self.operation.as_mut()));
    }
}

/// Runs an operation for a single caller. An operation that needs another one awaits it instead.
#[inline(always)] // Otherwise the future is copied.
pub(crate) fn block<T>(operation: impl Future<Output = T>) -> T {
    /// A member calls foreign code, such as a logger, which may use a table too.
    struct RestoreMailbox(Mailbox);

    impl Drop for RestoreMailbox {
        fn drop(&mut self) {
            replace_mailbox(Some(mem::take(&mut self.0)));
        }
    }

    let _restore = MAILBOX.with(|current| current.take()).map(RestoreMailbox);
    match poll_once(pin!(operation)) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("only the members of a batch suspend"),
    }
}

/// Like [`catch_panic`], for an operation.
pub(crate) fn caught<F: Future>(
    mut operation: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match catch_panic(|| operation.as_mut().poll(context)) {
        Some(polled) => polled.map(Some),
        None => Poll::Ready(None),
    })
}

/// Returns whether the current operation must not block, because other members share its thread.
pub(crate) fn is_in_batch() -> bool {
    with_mailbox(|mailbox| !mailbox.is_alone).unwrap_or(false)
}

/// Calls `access` if the current operation is a member.
pub(super) fn with_mailbox<T>(access: impl FnOnce(&mut Mailbox) -> T) -> Option<T> {
    MAILBOX.with(|current| current.borrow_mut().as_mut().map(access))
}

/// Suspends a member until its requests have answers, or it has a thread.
pub(super) fn suspend() -> impl Future<Output = ()> {
    let mut is_resumed = false;
    poll_fn(
        move |_| if mem::replace(&mut is_resumed, true) { Poll::Ready(()) } else { Poll::Pending },
    )
}

fn replace_mailbox(mailbox: Option<Mailbox>) -> Option<Mailbox> {
    MAILBOX.with(|current| current.replace(mailbox))
}

fn poll_once<F: Future>(operation: Pin<&mut F>) -> Poll<F::Output> {
    operation.poll(&mut Context::from_waker(Waker::noop()))
}
