//! Failed work and lost leaders racing with other callers.

use std::sync::Arc;

use onceflight::{Begin, RunError};

use crate::harness::{A, B, Fixture, check, threads};

/// Every caller receives an error, and the number of distinct errors is the number of leaders.
#[test]
fn each_error_comes_from_one_execution() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let errors = std::sync::Mutex::new(Vec::new());
        let call = || match fixture.table.try_run(&A, || Err("failed")) {
            Err(RunError::Work(error)) => errors.lock().unwrap().push(error),
            other => panic!("{other:?}"),
        };
        threads(|s| {
            s.spawn(call);
            s.spawn(call);
            call();
        });
        let mut errors = errors.into_inner().unwrap();
        errors.sort_by_key(Arc::as_ptr);
        errors.dedup_by(|one, other| Arc::ptr_eq(one, other));
        assert_eq!(errors.len() as u64, fixture.table.stats().leads);
        fixture.assert_empty();
    });
}

/// The model retains one dormant flight. Removing the older one never affects its new leader.
#[test]
fn takeover_races_with_removal_of_a_dormant_flight() {
    check(|| {
        let fixture = Fixture::new(|table| table);
        let f = &fixture;
        drop(f.table.begin(&A));
        threads(|s| {
            s.spawn(|| drop(f.table.begin(&B)));
            let Ok(Begin::Lead(lead)) = f.table.begin(&A) else { panic!("the key has no leader") };
            assert!(lead.complete(f.value(0)).is_ok());
        });
        fixture.assert_empty();
    });
}
