//! Blocking work that can fail, and the operations that only in-memory tables have.

use std::sync::Arc;
use std::{io, thread};

use onceflight::idempotency::Builder;
use onceflight::{ErrorKind, Response, Role, RunError};

use crate::support::*;

/// Fails the key's work while followers wait, and checks that they all share that one error.
fn fail_with_followers(process: &Process) {
    const FOLLOWERS: u64 = 8;
    let follow = || process.try_run("k", || -> io::Result<Response> { unreachable!() });
    thread::scope(|scope| {
        let mut followers = Vec::new();
        let failed = process.try_run("k", || {
            followers.extend((0..FOLLOWERS).map(|_| scope.spawn(follow)));
            wait_for_followers(process, FOLLOWERS);
            Err(io::Error::other("backend is down"))
        });
        let Err(RunError::Work(error)) = failed else { panic!("{failed:?}") };
        for follower in followers {
            let result = follower.join().unwrap();
            assert!(matches!(result, Err(RunError::Work(shared)) if Arc::ptr_eq(&shared, &error)));
        }
    });
}

#[test]
fn followers_share_one_error_that_is_not_stored() {
    let [here, there] = processes(default_options);
    fail_with_followers(&here);
    assert_eq!(here.stats().in_flight, 0);
    assert_eq!(there.last_failure("k").unwrap().as_deref(), Some("backend is down"));
    assert_eq!(there.try_run("k", || io::Result::Ok(response(200))).unwrap().role, Role::Led);
    assert_eq!(here.try_run("k", || io::Result::Ok(response(500))).unwrap().value.status(), 200);
}

#[test]
fn at_most_once_shares_the_error_and_then_blocks_the_key() {
    let [here, there] = processes(Builder::at_most_once);
    fail_with_followers(&here);
    assert_eq!(kind(there.run("k", || unreachable!())), ErrorKind::Unknown);
}

#[test]
fn stale_response_survives_an_error() {
    let [here] = processes(|table| table.ttl(LONG).renew_before(LONG));
    here.run("k", || response(200)).unwrap();
    assert!(matches!(here.try_run("k", || Err("backend is down")), Err(RunError::Work(_))));
    assert_eq!(here.begin("k").lead().stale().map(|old| old.status()), Some(200));
}

#[test]
fn cache_operations_name_their_alternative() {
    let [here] = processes(default_options);
    let errors =
        [error(here.get("k")), error(here.insert("k", response(200))), error(here.clear())];
    for (error, alternative) in errors.iter().zip(["look_up", "run", "evict_scope"]) {
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains(&format!("use {alternative} ")), "{error}");
    }
}
