//! Real workers with wrong options. These controls also test what the workers record.

use std::time::Duration;

use test_support::temp_dir;

use crate::checks::Check;
use crate::condition::{Condition, Disturbance, End};
use crate::deployment::Deployment;
use crate::history::{describe, play};
use crate::traffic::{FOREVER, Kind, Traffic};
use crate::worker::Language;

#[test]
fn processes_with_separate_scopes() {
    const EXPECTED: &[Check] = &[Check::Repeated, Check::Overlap, Check::Forgotten];
    let traffic = [Kind::New, Kind::Lock, Kind::Cached].map(Traffic::of);
    let mut condition = Condition::new(&[0; 2], &traffic, End::Faults(EXPECTED));
    condition.processes[1].scope = "separate";
    condition.processes[1].traffic.push(Traffic::forgetting(Kind::Cached));
    assert_fails("sqlite", &condition, EXPECTED);
}

#[test]
fn results_that_never_expire() {
    const EXPECTED: &[Check] = &[Check::Uncached, Check::Expired];
    let traffic =
        [Kind::Uncached, Kind::ShortTtl].map(|kind| Traffic { ttl: FOREVER, ..Traffic::of(kind) });
    assert_fails("sqlite", &Condition::new(&[0], &traffic, End::Faults(EXPECTED)), EXPECTED);
}

#[test]
fn lease_that_is_shorter_than_a_round_trip() {
    const EXPECTED: &[Check] = &[Check::Error];
    let traffic = [Traffic::of(Kind::Lock).work(0.2)];
    let condition = Condition {
        lease: 0.2,
        allows_store_errors: true,
        ..Condition::new(&[300; 2], &traffic, End::Faults(EXPECTED))
    };
    assert_fails("redis", &condition, EXPECTED);
}

#[test]
fn requests_above_the_limit() {
    let condition = Condition { max_requests_per_round_trip: Some(0), ..one_call() };
    assert_fails("redis", &condition, &[Check::Unshared]);
}

#[test]
fn work_that_hangs() {
    let mut condition = Condition { max_wait: Duration::from_secs(1), ..one_call() };
    condition.first_lead = Some(Traffic::of(Kind::Uncached).work(FOREVER));
    assert_fails("sqlite", &condition, &[Check::Stuck]);
}

#[test]
fn table_that_cannot_be_opened() {
    assert_fails("sqlite", &Condition { lease: -1.0, ..one_call() }, &[Check::Crashed]);
}

#[test]
fn script_that_fails() {
    let disturbances = vec![Disturbance::Script("false".into())];
    assert_fails("sqlite", &Condition { disturbances, ..one_call() }, &[Check::Setup]);
}

#[test]
fn slow_disk_under_a_store_that_never_syncs() {
    assert_fails("memcached", &Condition { has_slow_disk: true, ..one_call() }, &[Check::Setup]);
}

fn one_call() -> Condition {
    Condition::new(&[1], &[Traffic::of(Kind::Cached)], End::Calls(Kind::Cached, 1))
}

fn assert_fails(store: &str, condition: &Condition, expected: &[Check]) {
    let deployment = Deployment::start(store, condition);
    for language in [Language::Python, Language::Rust] {
        let faults = play(condition, &deployment, language, 0, temp_dir().path()).faults;
        for check in expected {
            let has_failed = faults.iter().any(|fault| fault.check == *check);
            assert!(has_failed, "{language:?} should fail {check:?}:\n{}", describe(&faults));
        }
    }
}
