//! The record of all calls and all work.

use std::ops::Range;
use std::time::Duration;

use onceflight::{ErrorKind, Role};

/// A duration that never elapses during a test.
pub const LONG: Duration = Duration::from_secs(3600);
/// A duration that may elapse at any time.
pub const SHORT: Duration = Duration::from_millis(1);

/// An interval on the logical clock.
pub type Span = Range<u64>;

/// Identifies a call, and also the value or the error that its work produces.
pub type Id = i32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Run,
    TryRun,
    RunDetached,
    /// `try_run_async`, outside any runtime.
    RunAsync,
    /// `try_run_async`, with a tokio runtime for background refreshes.
    RunOnTokio,
    RunMany,
    Begin,
    /// `begin`, with a leader that declines.
    Decline,
    Get,
    Insert,
    Forget,
    /// `forget_if`, with the last value that the thread has received for the key.
    ForgetIf(Id),
    Clear,
    Close,
}

/// One key of an operation, with its caller's options.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub id: Id,
    pub key: &'static str,
    pub fingerprint: Option<&'static [u8]>,
    pub ttl: Duration,
    /// Whether the request leaves its TTL to the table's hook, whose result `ttl` then holds.
    pub uses_ttl_hook: bool,
    pub stale_for: Duration,
    pub renew_before: Duration,
    pub lease: Duration,
    pub timeout: Duration,
    /// Whether its work fails.
    pub fails: bool,
}

impl Request {
    pub fn accepts_stale(&self) -> bool {
        !(self.stale_for.is_zero() && self.renew_before.is_zero())
    }

    /// Returns whether the old value replaces the error of a failed refresh.
    pub fn hides_failure(&self) -> bool {
        self.stale_for.is_zero() && !self.renew_before.is_zero()
    }

    pub fn stays_fresh(&self) -> bool {
        self.ttl == LONG && self.renew_before.is_zero()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Value(Id, Role),
    /// The work of this call has failed.
    Failure(Id),
    Error(ErrorKind),
    /// A success without a value.
    Done,
}

/// The details of a lead that only `begin` reveals.
#[derive(Clone, Copy, Debug)]
pub struct LeadDetails {
    pub fence: u64,
    pub stale: Option<Id>,
}

#[derive(Clone, Debug)]
pub struct Work {
    pub span: Span,
    pub lead: Option<LeadDetails>,
}

#[derive(Clone, Debug)]
pub struct Call {
    pub operation: Operation,
    /// The index of its table. Tables over one store stand for processes.
    pub table: usize,
    pub request: Request,
    pub span: Span,
    pub reply: Reply,
    /// Each execution of its work.
    pub work: Vec<Work>,
}

pub struct History {
    pub calls: Vec<Call>,
    pub is_over_store: bool,
    pub may_evict: bool,
}

/// Returns the TTL that a table's hook derives for a value.
pub fn ttl_of(id: Id) -> Duration {
    match id % 5 {
        0 => Duration::ZERO,
        1 => SHORT,
        _ => LONG,
    }
}

pub fn overlap(one: &Span, other: &Span) -> bool {
    one.start < other.end && other.start < one.end
}
