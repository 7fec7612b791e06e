//! The guarantees that a history must keep.
//!
//! No check limits how long a call takes. The checks order and count events, and use a duration
//! only to excuse an event. A slow machine can therefore hide a fault, but does not cause one.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use crate::condition::Condition;
use crate::protocol::{Event, What};
use crate::traffic::{FOREVER, Kind};

/// How many calls in a row of one process may receive an outdated result. A late call may join a
/// follower that has not heard of the lead's end, and another may arrive during that follower's
/// last claim.
const MAX_LATE_CALLS: usize = 2;
/// A query that stalls for this many seconds may replay a forgotten result, as the manual says.
const STALLED_QUERY: f64 = 1.0;
/// How many executions of its key a call may miss.
const MAX_MISSED_LEADS: usize = 15;
/// A follower may poll only once a second, so it need not notice any change within this time.
const TWO_POLLS: f64 = 2.0;
/// A process that has made this many calls in a row was able to poll too.
const CALLS_OF_RUNNING_PROCESS: usize = 15;
/// How many connections each slot of a pool may have. An abandoned connection can briefly overlap
/// its successors.
const MAX_CONNECTIONS_PER_SLOT: usize = 5;

/// The ways in which a history can fail. Each has a control in `controls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A call failed, or a healthy leader was told that it had lost its key.
    Error,
    /// A call received a result that no execution of its key had produced.
    WrongResult,
    /// Work ran again although its result was cached.
    Repeated,
    /// Two executions of one key overlapped.
    Overlap,
    /// Later calls received a failure, or a result with a TTL of 0.
    Uncached,
    /// Later calls received a result after its TTL and `stale_for`.
    Expired,
    /// Later calls received a result after a `forget`.
    Forgotten,
    /// A call waited through many executions of its key.
    Starved,
    /// The callers of one key made separate requests to the store.
    Unshared,
    /// A process had far more connections than `max_connections`.
    Connections,
    /// The workers made no progress.
    Stuck,
    /// A worker exited.
    Crashed,
    /// A script failed, or the slow disk had no effect.
    Setup,
}

impl Check {
    pub fn fault(self, text: String) -> Fault {
        Fault { check: self, text }
    }
}

pub struct Fault {
    pub check: Check,
    pub text: String,
}

/// What the proxies and the disk have counted.
#[derive(Debug, Default)]
pub struct Usage {
    pub duration: Duration,
    /// The requests of the first process.
    pub requests: u64,
    /// The most connections that one process had at a time.
    pub connections: usize,
    pub slow_syncs: u64,
}

pub fn check_usage(condition: &Condition, usage: &Usage) -> Vec<Fault> {
    let Usage { duration, requests, connections, slow_syncs } = *usage;
    let mut faults = Vec::new();
    // A process has one more connection for notifications.
    let slots = condition.max_connections + 1;
    if connections > MAX_CONNECTIONS_PER_SLOT * slots && !condition.allows_extra_connections {
        faults.push(Check::Connections.fault(format!("{connections} instead of {slots}")));
    }
    if let Some(max_requests) = condition.max_requests_per_round_trip {
        let round_trips = duration.as_millis() / condition.processes[0].round_trip.as_millis();
        if u128::from(requests) > u128::from(max_requests) * round_trips {
            let text = format!("{requests} requests in {round_trips} round trips");
            faults.push(Check::Unshared.fault(text));
        }
    }
    if condition.has_slow_disk && slow_syncs == 0 {
        faults.push(Check::Setup.fault("the store has not used the slow disk".into()));
    }
    faults
}

pub fn check_events(condition: &Condition, events: &[Event]) -> Vec<Fault> {
    let mut sorted: Vec<_> = events.iter().collect();
    sorted.sort_by(|one, other| one.ended.total_cmp(&other.ended));
    let mut keys = BTreeMap::new();
    let mut calls_by_process = HashMap::<_, Vec<_>>::new();
    let mut faults = Vec::new();
    for event in sorted.into_iter().filter(|event| !event.key.is_empty()) {
        let key = keys.entry(&event.key).or_insert_with(|| Key::new(&event.key));
        match event.what {
            What::Execution => key.executions.push(event),
            What::Forget => key.forgets.push(event),
            What::Call => {
                key.calls.entry(&event.result).or_default().push(event);
                calls_by_process.entry(event.process).or_default().push(event);
            }
            What::StoreError if condition.allows_store_errors => {}
            What::StoreError | What::Error => {
                faults.push(Check::Error.fault(format!("{}: {}", event.key, event.result)));
            }
            What::Ready | What::Leading | What::Stopped => {}
        }
    }
    for key in keys.values() {
        faults.extend(key.check_repetition());
        faults.extend(key.check_overlaps());
        for (result, calls) in &key.calls {
            faults.extend(key.check_result(result, calls));
            for call in calls {
                let calls_of_process = &calls_by_process[&call.process];
                faults.extend(key.check_wait(call, calls_of_process));
                faults.extend(key.check_forgotten_lead(call, calls_of_process));
            }
        }
    }
    faults
}

/// Returns how many of the events happened strictly one after another. They must be in the order of
/// their ends, or the count may be too low.
pub fn in_a_row<'a>(events: impl IntoIterator<Item = &'a Event>) -> usize {
    let mut count = 0;
    let mut last_end = f64::NEG_INFINITY;
    for event in events {
        if event.began > last_end {
            count += 1;
            last_end = event.ended;
        }
    }
    count
}

/// The events of one key, in the order of their ends.
struct Key<'a> {
    name: &'a str,
    kind: Kind,
    executions: Vec<&'a Event>,
    forgets: Vec<&'a Event>,
    /// The calls that received each result.
    calls: BTreeMap<&'a str, Vec<&'a Event>>,
}

impl<'a> Key<'a> {
    fn new(name: &'a str) -> Self {
        Self {
            name,
            kind: Kind::of(name),
            executions: Vec::new(),
            forgets: Vec::new(),
            calls: BTreeMap::new(),
        }
    }

    fn execution(&self, result: &str) -> Option<&Event> {
        self.executions.iter().copied().find(|execution| execution.result == result)
    }

    fn check_repetition(&self) -> Option<Fault> {
        // The pool may send a `forget` twice, so the number of forgets is no bound.
        let stays_cached = self.kind.ttl() >= FOREVER && self.forgets.is_empty();
        let count = self.executions.len();
        (stays_cached && count > 1)
            .then(|| Check::Repeated.fault(format!("{} ran {count} times", self.name)))
    }

    fn check_overlaps(&self) -> impl Iterator<Item = Fault> {
        self.executions.windows(2).filter(|pair| pair[1].began < pair[0].ended).map(|pair| {
            Check::Overlap
                .fault(format!("{}: {} and {}", self.name, pair[0].result, pair[1].result))
        })
    }

    /// Checks that the `calls` that received a result were entitled to it.
    fn check_result(&self, result: &str, calls: &[&Event]) -> Option<Fault> {
        let Some(execution) = self.execution(result) else {
            return Some(Check::WrongResult.fault(format!("{} returned {result}", self.name)));
        };
        let report = |check: Check, since: f64| {
            let late = calls.iter().filter(|call| call.began > since).count();
            Some(check.fault(format!("{}: {late} later calls received {result}", self.name)))
        };
        let expiry = self.latest_expiry(calls);
        if has_too_many_late_calls(calls, expiry) {
            let check = if self.kind.ttl() > 0.0 { Check::Expired } else { Check::Uncached };
            return report(check, expiry);
        }
        for forget in self.forgets.iter().filter(|forget| forget.began > execution.began) {
            let ignores_own_forget = |call: &&Event| {
                call.process == forget.process
                    && call.began > forget.ended
                    && call.ended - call.began < STALLED_QUERY
            };
            // In other processes, calls may join the lead until it ends.
            let since = forget.ended.max(calls[0].ended);
            if calls.iter().any(ignores_own_forget) || has_too_many_late_calls(calls, since) {
                return report(Check::Forgotten, forget.ended);
            }
        }
        None
    }

    /// Checks that a call has not joined another process's running lead long after a `forget`.
    fn check_forgotten_lead(&self, call: &Event, calls_of_process: &[&Event]) -> Option<Fault> {
        let execution = self.execution(&call.result)?;
        let forget = self.forgets.iter().find(|forget| forget.began > execution.began)?;
        let calls_between = calls_of_process
            .iter()
            .copied()
            .filter(|other| forget.ended < other.began && other.ended < call.began);
        let has_joined_late = call.process != execution.process
            && (forget.ended + TWO_POLLS..execution.ended).contains(&call.began)
            && in_a_row(calls_between) >= CALLS_OF_RUNNING_PROCESS;
        has_joined_late.then(|| {
            let Event { key, process, result, .. } = call;
            Check::Forgotten.fault(format!("{key}: process {process} joined {result}"))
        })
    }

    /// Returns a time by which the result that these calls received had certainly expired.
    fn latest_expiry(&self, calls: &[&Event]) -> f64 {
        let saved_by = calls[0].ended;
        let expiry = saved_by + self.kind.ttl() + self.kind.stale_for();
        if self.kind.stale_for() == 0.0 {
            return expiry;
        }
        // The first call may have read the stale copy, which is written first. If the store then
        // pauses, the result itself is saved after the copy has expired, and still gets its TTL.
        let next_call = calls.iter().find(|call| call.began > expiry);
        next_call.map_or(expiry, |call| call.ended) + self.kind.ttl()
    }

    /// Checks how many executions a call has missed. An execution counts only if the call's process
    /// has made another call since the last one, so that a paused process does not seem to starve.
    fn check_wait(&self, call: &Event, calls_of_process: &[&Event]) -> Option<Fault> {
        // The manual allows these kinds to be unfair between processes.
        if matches!(self.kind, Kind::Lock | Kind::Failing) || call.ended - call.began < TWO_POLLS {
            return None;
        }
        let mut other_calls = calls_of_process.iter();
        let mut executions = self
            .executions
            .iter()
            .filter(|execution| call.began < execution.began && execution.ended < call.ended);
        let mut missed = 0;
        let mut last_end = call.began;
        while let Some(other) = other_calls.find(|other| other.began > last_end)
            && let Some(execution) = executions.find(|execution| execution.ended > other.ended)
        {
            missed += 1;
            last_end = execution.ended;
        }
        (missed > MAX_MISSED_LEADS).then(|| {
            let Event { key, process, result, .. } = call;
            Check::Starved
                .fault(format!("{key}: process {process} missed {missed} leads before {result}"))
        })
    }
}

fn has_too_many_late_calls(calls: &[&Event], since: f64) -> bool {
    let mut by_process = BTreeMap::<_, Vec<_>>::new();
    for call in calls.iter().filter(|call| call.began > since) {
        by_process.entry(call.process).or_default().push(*call);
    }
    by_process.into_values().any(|calls| in_a_row(calls) > MAX_LATE_CALLS)
}
