//! A caller that requests keys and records the results in the ledger, and the checker for that
//! ledger.
//!
//! These invariants hold for each key:
//!
//! | Invariant | Reason |
//! |-|-|
//! | Leaders, followers and the store agree on one value | No acknowledged response is lost |
//! | On MySQL, a follower may have another value if its leader got no acknowledgement, and the server was lost before the next effect | A crash can undo a commit that was visible but not yet logged |
//! | On Redis, so may a caller with a timeout of 0 | A failover can undo a write that no replica has acknowledged |
//! | Each effect has a higher fence and attempt than the last | Every successor knows of earlier attempts |
//! | No effect has a higher fence than the completed one | A completed key is never led again |
//! | Each effect saw at least the last acknowledged checkpoint | A checkpoint outlives its leader |

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{RecordState, Response};
use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::faulty_store::Point;
use crate::harness::{MAX_WAIT, Random, response};
use crate::ledger::{self, Completion, Entry, History, Ledger, Receipt};
use crate::worker::CrashPlan;

/// The lease is short, so that many leads are lost in a short time.
pub const LEASE: Duration = Duration::from_millis(200);
/// The timeout for each call to the store. It includes a resend, for which MySQL waits 2.5 seconds.
pub const STORE_TIMEOUT: Duration = Duration::from_millis(3500);
/// The time that `begin` allows the store even if its own deadline has nearly passed.
const MIN_STORE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a call may overrun its deadline on a busy machine.
const MARGIN: Duration = Duration::from_secs(3);
/// The pause after a store error. A dead server fails immediately, and callers that retried without
/// a pause would take the processor from its restart.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

pub struct Caller<'t> {
    pub table: &'t IdempotencyTable,
    pub ledger: &'t Ledger,
    pub crash_plan: &'t CrashPlan<Point>,
    pub random: Random,
    pub counters: &'t Counters,
}

/// Counts the outcomes of calls.
#[derive(Default)]
pub struct Counters {
    pub responses: AtomicUsize,
    /// The number of calls that ended with a store error.
    pub failures: AtomicUsize,
}

/// Applies the table options that all callers use.
pub fn configure(table: Builder) -> Builder {
    table.lease(LEASE).store_timeout(STORE_TIMEOUT)
}

impl Caller<'_> {
    /// Makes one request, and returns whether it got a response.
    pub fn request_key(&mut self, key: u64, timeout: Duration) -> bool {
        match self.try_request(key, timeout) {
            Ok(()) => {
                self.counters.responses.fetch_add(1, Ordering::Relaxed);
                return true;
            }
            // Another caller leads, or has taken over.
            Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Stale) => {}
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Store, "{error}");
                self.counters.failures.fetch_add(1, Ordering::Relaxed);
                thread::sleep(FAILURE_PAUSE);
            }
        }
        false
    }

    fn try_request(&mut self, key: u64, timeout: Duration) -> Result<(), Error> {
        let name = name(key);
        let pid = process::id();
        let request = self.table.request(&name).fingerprint(b"the same").timeout(timeout);
        // A timeout of zero only forbids waiting for a leader, so the store gets its usual time.
        let limit = if timeout.is_zero() { STORE_TIMEOUT } else { timeout.max(MIN_STORE_TIMEOUT) };
        let lead = match assert_timely(limit, || request.begin())? {
            Begin::Lead(lead) => lead,
            Begin::Shared(response) | Begin::Replayed(response) => {
                let receipt =
                    Receipt { value: value_of(&response), pid, could_wait: !timeout.is_zero() };
                self.ledger.record(&Entry::Received { key, receipt });
                return Ok(());
            }
            Begin::Bypass => return Err(ErrorKind::Timeout.into()),
        };
        if self.random.one_in(3) {
            // This attempt has no effect, but an earlier one may have had.
            let declines = self.random.one_in(2);
            assert_timely(STORE_TIMEOUT, || if declines { lead.decline() } else { lead.cancel() })?;
            return Err(ErrorKind::Timeout.into());
        }
        let (value, fence, attempt) = (self.random.next(), lead.fence(), lead.attempt());
        let checkpoint = lead.checkpoint().map(number);
        self.crash_plan.pass(Point::BeforeEffect);
        self.ledger.record(&Entry::Effect { key, fence, attempt, value, checkpoint, pid });
        self.crash_plan.pass(Point::AfterEffect);
        if self.random.one_in(3) {
            assert_timely(STORE_TIMEOUT, || lead.set_checkpoint(&fence.to_le_bytes()))?;
            self.ledger.record(&Entry::Checkpointed { key, fence });
        }
        if self.random.one_in(8) {
            // The work may outlast the lease, so heartbeats have to renew it.
            thread::sleep(LEASE + LEASE / 2);
        }
        let result = assert_timely(STORE_TIMEOUT, || lead.complete(response(value.to_le_bytes())));
        let completion = match &result {
            Ok(()) => Completion::Recorded,
            Err(refused) if refused.error.kind() == ErrorKind::Stale => Completion::Overtaken,
            Err(_) => Completion::Unrecorded,
        };
        // An error still holds the lead, so no other caller has its response from memory yet.
        self.ledger.record(&Entry::Completed { key, value, completion });
        result?;
        self.crash_plan.pass(Point::AfterComplete);
        Ok(())
    }
}

/// Runs `call`, and asserts that it ends within `time` plus a margin.
#[track_caller]
pub fn assert_timely<T>(time: Duration, call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let outcome = call();
    let late = began.elapsed().saturating_sub(time);
    assert!(late < MARGIN, "it ended {late:?} after its deadline");
    outcome
}

/// Completes all keys below `end` and any later ones that were started, then checks the invariants.
/// `may_be_undone` says whether the loss of a server can undo a result that a caller has received
/// before it was recorded.
pub fn check_invariants(
    mut caller: Caller<'_>,
    ledger: &Path,
    end: u64,
    may_be_undone: &dyn Fn(&Receipt) -> bool,
) -> Summary {
    let begun = ledger::read(ledger).keys().next_back().map_or(0, |last| last + 1);
    for key in 0..end.max(begun) {
        while !caller.request_key(key, MAX_WAIT) {}
    }
    let keys = ledger::read(ledger);
    for (key, history) in &keys {
        check_key(caller.table, *key, history, may_be_undone);
    }
    let count_keys = |predicate: fn(&History) -> bool| {
        keys.values().filter(|history| predicate(history)).count()
    };
    Summary {
        keys: keys.len(),
        taken_over: count_keys(|history| history.effects.iter().any(|effect| effect.attempt > 1)),
        doubled: count_keys(|history| history.effects.len() > 1),
    }
}

/// The number of keys, and how many of them were affected by faults.
#[derive(Debug)]
pub struct Summary {
    #[allow(dead_code)] // for who reads it
    keys: usize,
    pub taken_over: usize,
    /// The number of keys with more than one effect.
    pub doubled: usize,
}

fn check_key(
    table: &IdempotencyTable,
    key: u64,
    history: &History,
    may_be_undone: &dyn Fn(&Receipt) -> bool,
) {
    let record = table.look_up(name(key)).expect("the store").expect("a record");
    assert_eq!(record.state, RecordState::Completed, "key {key}");
    let value = value_of(&record.response.expect("completed"));
    if let Err(violation) = check_results(history, value, may_be_undone) {
        panic!("key {key} is {value}, but {violation}: {history:?}");
    }
    for pair in history.effects.windows(2) {
        assert!(
            pair[0].fence < pair[1].fence && pair[0].attempt < pair[1].attempt,
            "key {key} was led twice with one fence or attempt: {history:?}"
        );
    }
    let last = history.effects.last().expect("an effect");
    assert_eq!(
        (last.value, last.fence, last.attempt),
        (value, record.epoch, record.attempt),
        "key {key} was led after it was completed: {history:?}"
    );
    for effect in &history.effects {
        let before =
            history.checkpoints.iter().filter(|fence| **fence < effect.fence).max().copied();
        assert!(effect.checkpoint >= before, "key {key} lost a checkpoint: {history:?}");
    }
}

/// Checks that the leaders and followers of a key agree with the `stored` value. The error says
/// whether the other value had been recorded.
fn check_results(
    history: &History,
    stored: u64,
    may_be_undone: &dyn Fn(&Receipt) -> bool,
) -> Result<(), String> {
    for effect in history.effects.iter().filter(|effect| effect.value != stored) {
        if effect.completion == Some(Completion::Recorded) {
            return Err(format!("{} was recorded, so the store has lost a write", effect.value));
        }
    }
    for receipt in history.receipts.iter().filter(|receipt| receipt.value != stored) {
        let Receipt { value, pid, .. } = receipt;
        let Some(source) = history.effects.iter().find(|effect| effect.value == *value) else {
            return Err(format!("process {pid} received {value}, which no leader has computed"));
        };
        // A loss explains the receipt only if it happened between this effect and the next one.
        let successor = history.effects.iter().find(|effect| effect.fence > source.fence);
        let spans_loss = successor.is_some_and(|successor| successor.losses > source.losses);
        if !(spans_loss && may_be_undone(receipt)) {
            let leader = source.pid;
            return Err(format!(
                "process {pid} received {value}, which process {leader} never recorded"
            ));
        }
    }
    Ok(())
}

fn name(key: u64) -> String {
    format!("key {key}")
}

fn value_of(response: &Response) -> u64 {
    number(response.data())
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("eight bytes"))
}

/// Checks a key whose first value was received and then replaced. `losses` holds the number of lost
/// servers before each of the two effects.
fn check_replaced(
    completion: Option<Completion>,
    losses: [usize; 2],
    allows_unrecorded: bool,
) -> Result<(), String> {
    let effect = |attempt: u32, completion, losses| ledger::Effect {
        fence: attempt.into(),
        attempt,
        value: attempt.into(),
        checkpoint: None,
        pid: 1,
        completion,
        losses,
    };
    let effects = vec![effect(1, completion, losses[0]), effect(2, None, losses[1])];
    let receipts = vec![Receipt { value: 1, pid: 2, could_wait: true }];
    let history = History { effects, checkpoints: Vec::new(), receipts };
    check_results(&history, 2, &|_| allows_unrecorded)
}

#[test]
fn report_tells_a_lost_write_from_an_unrecorded_result() {
    let recorded = check_replaced(Some(Completion::Recorded), [0, 1], true);
    assert!(recorded.unwrap_err().contains("lost a write"));
    for completion in [None, Some(Completion::Unrecorded), Some(Completion::Overtaken)] {
        assert!(check_replaced(completion, [0, 1], false).unwrap_err().contains("never recorded"));
        assert_eq!(check_replaced(completion, [0, 1], true), Ok(()));
    }
}

#[test]
fn loss_at_another_time_excuses_no_unrecorded_result() {
    for losses in [[0, 0], [1, 1]] {
        assert!(check_replaced(None, losses, true).unwrap_err().contains("never recorded"));
    }
}
