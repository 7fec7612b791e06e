//! Decides whether a request retries after a *miss*, which means that the request can't get the
//! response that it waited for. [`Miss::next`] implements the table in `mod.rs`.
//!
//! This file has no lock, clock or user code. `dispatch.rs` detects the miss, and carries out the
//! decision.

use std::fmt;

use super::identity::Aspects;
use super::search::Page;

/// Why a request can't get the response that it waited for.
#[derive(Clone, Copy)]
pub(super) enum Miss {
    /// The response depends on these aspects, in which the request differs from the sender.
    Differs(Aspects),
    /// The inner service returned an error or an unshareable 5xx, or panicked.
    Failure { why: &'static str },
    /// Any other response that only its sender may get.
    Unshareable { why: &'static str, is_same_visitor: bool },
    /// The response is shareable, but its body doesn't fit in memory.
    OutOfMemory,
    /// The head allows sharing, but the search of the page forbids it.
    Page(Page),
}

/// A request's next step after a miss.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Retry,
    /// The request retries only until its timeout. Without that limit, the queue for a page that
    /// always fails could grow without bound.
    RetryUntilTimeout,
    Bypass,
}

/// Some kinds of miss allow only one retry. This type records which of those kinds a request has
/// already had.
#[derive(Clone, Copy, Default)]
pub(super) struct PastMisses {
    unshareable: bool,
    encoded: bool,
}

impl Miss {
    /// Returns the next step, and a copy of `past` that includes this miss.
    pub fn next(self, reads: bool, past: PastMisses) -> (Next, PastMisses) {
        match self {
            _ if !reads => (Next::Bypass, past),
            Self::Differs(_) => (Next::Retry, past),
            // A retry joins the next fetch, so the waiting requests reach a failing service one at
            // a time instead of overwhelming it.
            Self::Failure { .. } | Self::Page(Page::Broken) => (Next::RetryUntilTimeout, past),
            // If the response was meant for another visitor, one retry is worthwhile: a page may
            // set a cookie for a new visitor, but be shareable among visitors that already have a
            // session.
            Self::Unshareable { is_same_visitor: false, .. } if !past.unshareable => {
                (Next::Retry, PastMisses { unshareable: true, ..past })
            }
            Self::Page(Page::Encoded) if !past.encoded => {
                (Next::Retry, PastMisses { encoded: true, ..past })
            }
            Self::Unshareable { .. } | Self::Page(_) | Self::OutOfMemory => (Next::Bypass, past),
        }
    }
}

/// Formats the reason for the log.
impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (subject, why) = match *self {
            Self::Differs(aspects) => {
                let advice = " (these are compared unless the response has Cache-Control: public, or its \
                     path is declared public)";
                let advice = if aspects.intersects(Aspects::IGNORED) { advice } else { "" };
                return write!(f, "the response may depend on {}{advice}", aspects.names());
            }
            Self::Failure { why } | Self::Unshareable { why, .. } => ("response", why),
            Self::OutOfMemory => ("response", "exceeded the memory limit"),
            Self::Page(page) => ("page", page_reason(page)),
        };
        write!(f, "the {subject} that it waited for {why}")
    }
}

fn page_reason(page: Page) -> &'static str {
    match page {
        Page::Encoded => "is in an encoding that can't be searched for an idempotency key",
        Page::Broken => "was truncated",
        Page::OutOfMemory => "exceeded the memory limit",
        Page::Unsearchable => "is too long or too slow to be searched for a key",
        Page::WithKey | Page::WithoutKey => "may contain an idempotency key",
    }
}
