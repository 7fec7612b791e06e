//! Failed work and lost leaders racing with other callers.

use std::sync::Arc;

use onceflight::{Begin, RunError};

use crate::harness::{A, B, World, check, threads};

/// Every caller receives an error, and the number of distinct errors is the number of leaders.
#[test]
fn each_error_comes_from_one_execution() {
    check(|| {
        let world = World::new(|table| table);
        let errors = std::sync::Mutex::new(Vec::new());
        let call = || match world.table.try_run(&A, || Err("failed")) {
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
        assert_eq!(errors.len() as u64, world.table.stats().leads);
        world.empty();
    });
}

/// The model retains one dormant flight. Removing the older one never affects its new leader.
#[test]
fn takeover_races_with_removal_of_a_dormant_flight() {
    check(|| {
        let world = World::new(|table| table);
        let w = &world;
        drop(w.table.begin(&A));
        threads(|s| {
            s.spawn(|| drop(w.table.begin(&B)));
            let Ok(Begin::Lead(lead)) = w.table.begin(&A) else { panic!("the key has no leader") };
            assert!(lead.complete(w.value(0)).is_ok());
        });
        world.empty();
    });
}
