//! Written histories on both sides of each check's limit.

use std::time::Duration;

use crate::checks::{Check, Usage, check_events, check_usage};
use crate::condition::{Condition, End};
use crate::protocol::{Event, What};

#[test]
fn outage_excuses_only_store_errors() {
    for (what, during_outage) in [(What::StoreError, 0), (What::Error, 1)] {
        let events = [event(what, "Lock", 0.0)];
        assert_eq!(failed(&events), [Check::Error]);
        let outage = Condition { allows_store_errors: true, ..condition() };
        assert_eq!(check_events(&outage, &events).len(), during_outage);
    }
}

#[test]
fn result_of_another_key() {
    let mut events = lead("New 1");
    assert_eq!(failed(&events), []);
    events.push(event(What::Call, "New 2", 1.0));
    assert_eq!(failed(&events), [Check::WrongResult]);
}

#[test]
fn second_execution_without_a_forget() {
    let mut events = [0.0, 2.0].map(|began| event(What::Execution, "Cached", began)).to_vec();
    assert_eq!(failed(&events), [Check::Repeated]);
    events.push(event(What::Forget, "Cached", 1.0));
    assert_eq!(failed(&events), []);
}

#[test]
fn two_holders_of_a_lock() {
    let holders = |second| [0.0, second].map(|began| event(What::Execution, "Lock", began));
    assert_eq!(failed(&holders(2.0 * EVENT_DURATION)), []);
    assert_eq!(failed(&holders(0.5 * EVENT_DURATION)), [Check::Overlap]);
}

#[test]
fn third_late_call_in_a_row() {
    for (key, check) in
        [("Uncached", Check::Uncached), ("Failing", Check::Uncached), ("ShortTtl", Check::Expired)]
    {
        assert_eq!(failed(&with_calls(key, &[1.0, 1.0, 1.0, 2.0, 2.0])), []);
        let mut events = with_calls(key, &[1.0, 2.0, 3.0]);
        assert_eq!(failed(&events), [check]);
        events.last_mut().unwrap().process = 1;
        assert_eq!(failed(&events), []);
    }
    assert_eq!(failed(&with_calls("ShortTtl", &[0.1, 0.2, 0.3])), []);
}

#[test]
fn calls_after_stale_for() {
    assert_eq!(failed(&with_calls("Stale", &[0.5, 1.0, 2.0, 2.1, 2.2, 3.0, 4.0])), []);
    assert_eq!(failed(&with_calls("Stale", &[2.0, 3.0, 4.0, 5.0])), [Check::Expired]);
}

#[test]
fn calls_after_a_forget() {
    let after_forget_in = |process, calls: &[f64]| {
        let mut events = with_calls("Cached", calls);
        events.push(Event { process, ..event(What::Forget, "Cached", 1.0) });
        failed(&events)
    };
    assert_eq!(after_forget_in(0, &[1.0]), []);
    assert_eq!(after_forget_in(0, &[2.0]), [Check::Forgotten]);
    assert_eq!(after_forget_in(1, &[2.0, 3.0]), []);
    assert_eq!(after_forget_in(1, &[2.0, 3.0, 4.0]), [Check::Forgotten]);
}

#[test]
fn call_that_joins_a_forgotten_lead() {
    // Process 2 forgets the key. Process 0 then has hits on another key, and joins the lead.
    let joining = |leader, hits: u32, began| {
        let times: Vec<_> = (0..hits).map(|hit| 1.1 + f64::from(hit) / 10.0).collect();
        let mut events = with_calls("Cached", &times);
        events.push(Event {
            process: leader,
            ended: 5.0,
            ..event(What::Execution, "Uncached", 0.0)
        });
        events.push(Event { process: 2, ..event(What::Forget, "Uncached", 1.0) });
        events.push(Event { ended: 6.0, ..event(What::Call, "Uncached", began) });
        failed(&events)
    };
    assert_eq!(joining(1, 15, 3.1), [Check::Forgotten]);
    assert_eq!(joining(1, 15, 2.9), []);
    assert_eq!(joining(1, 14, 3.1), []);
    assert_eq!(joining(0, 15, 3.1), []);
}

#[test]
fn call_that_misses_many_leads() {
    // Process 0 waits, process 1 leads, and `active` has hits on another key.
    let missing = |key, leads: u32, active| {
        let mut events = lead("Cached");
        for second in (1..=leads).map(f64::from) {
            events.push(Event { process: active, ..event(What::Call, "Cached", second) });
            events.push(Event { process: 1, ..event(What::Execution, key, second + 0.5) });
        }
        events.push(Event { ended: f64::from(leads + 1), ..event(What::Call, key, 0.5) });
        failed(&events)
    };
    assert_eq!(missing("Uncached", 15, 0), []);
    assert_eq!(missing("Uncached", 16, 0), [Check::Starved]);
    assert_eq!(missing("Uncached", 16, 1), []);
    assert_eq!(missing("Lock", 16, 0), []);
    assert_eq!(missing("Failing", 16, 0), []);
}

#[test]
fn too_many_requests_or_connections() {
    let condition =
        Condition { max_connections: 8, max_requests_per_round_trip: Some(3), ..condition() };
    let failed = |requests, connections| {
        let usage =
            Usage { duration: Duration::from_secs(1), requests, connections, slow_syncs: 0 };
        check_usage(&condition, &usage).iter().map(|fault| fault.check).collect::<Vec<_>>()
    };
    assert_eq!(failed(30, 45), []);
    assert_eq!(failed(31, 45), [Check::Unshared]);
    assert_eq!(failed(30, 46), [Check::Connections]);
}

const EVENT_DURATION: f64 = 0.01;

fn event(what: What, key: &str, began: f64) -> Event {
    let ended = began + EVENT_DURATION;
    Event { what, process: 0, key: key.into(), began, ended, result: "#0.0".into() }
}

/// Returns a call and its execution, at time 0.
fn lead(key: &str) -> Vec<Event> {
    vec![event(What::Execution, key, 0.0), event(What::Call, key, 0.0)]
}

/// Returns a lead, and calls at these times that receive its result.
fn with_calls(key: &str, times: &[f64]) -> Vec<Event> {
    let calls = times.iter().map(|began| event(What::Call, key, *began));
    lead(key).into_iter().chain(calls).collect()
}

fn condition() -> Condition {
    Condition::new(&[100], &[], End::Faults(&[]))
}

fn failed(events: &[Event]) -> Vec<Check> {
    check_events(&condition(), events).iter().map(|fault| fault.check).collect()
}
