//! Blocking work that can fail, and the operations that only in-memory tables have.

use std::sync::Arc;
use std::{io, thread};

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
fn followers_of_a_failure_make_no_store_calls() {
    let [alone] = processes(default_options);
    alone.try_run("k", || Err("backend is down")).unwrap_err();
    let [busy] = processes(default_options);
    fail_with_followers(&busy);
    assert_eq!(busy.flaky.all_begun(), alone.flaky.all_begun());
    assert_eq!(busy.begin("k").lead().attempt(), 2);
}

#[test]
fn follower_that_cannot_receive_the_error_leads() {
    let [here] = processes(default_options);
    let calls: [fn(&Process, &str) -> Role; 2] = [
        |here, key| here.run(key, || response(200)).unwrap().role,
        |here, key| here.try_run(key, || io::Result::Ok(response(200))).unwrap().role,
    ];
    for (key, call) in ["run", "another error type"].into_iter().zip(calls) {
        thread::scope(|scope| {
            let mut follower = None;
            let failed = here.try_run(key, || {
                follower = Some(scope.spawn(|| call(&here, key)));
                wait_for_followers(&here, 1);
                Err("backend is down")
            });
            assert!(matches!(failed, Err(RunError::Work(_))));
            assert_eq!(follower.unwrap().join().unwrap(), Role::Led);
        });
    }
}

fn succeed(process: &Process) -> Result<Role, RunError<&'static str>> {
    process.try_run("k", || Ok(response(200))).map(|outcome| outcome.role)
}

#[test]
fn error_of_forgotten_work_reaches_only_earlier_callers() {
    let [here] = processes(default_options);
    thread::scope(|scope| {
        let mut followers = None;
        let failed = here.try_run("k", || {
            let earlier = scope.spawn(|| succeed(&here));
            wait_for_followers(&here, 1);
            here.forget("k").unwrap();
            let later = scope.spawn(|| succeed(&here));
            wait_for_followers(&here, 2);
            followers = Some((earlier, later));
            Err("old input")
        });
        assert!(failed.is_err());
        let (earlier, later) = followers.unwrap();
        assert!(matches!(earlier.join().unwrap(), Err(RunError::Work(_))));
        assert_eq!(later.join().unwrap().unwrap(), Role::Led);
    });
}

#[test]
fn caller_that_begins_after_a_remote_success_does_not_get_an_earlier_error() {
    let [here, there] = processes(|table| table.store_timeout(MAX_WAIT));
    let release = here.flaky.hold_next_reply(Operation::Release);
    thread::scope(|scope| {
        scope.spawn(|| here.try_run("k", || Err("backend is down")).unwrap_err());
        release.wait_arrived(1);
        assert_eq!(succeed(&there).unwrap(), Role::Led);
        let later = scope.spawn(|| here.try_run("k", || Err("unused")));
        wait_for_followers(&here, 1);
        release.open();
        assert_eq!(later.join().unwrap().unwrap().value, response(200));
    });
}

#[test]
fn followers_of_a_superseded_leader_get_the_response_of_its_successor() {
    let [here, there] = processes(default_options);
    thread::scope(|scope| {
        let mut follower = None;
        let failed = here.try_run("k", || {
            follower = Some(scope.spawn(|| here.try_run("k", || Err("unused"))));
            wait_for_followers(&here, 1);
            there.evict("k").unwrap();
            succeed(&there).unwrap();
            Err("backend is down")
        });
        assert!(failed.is_err());
        assert_eq!(follower.unwrap().join().unwrap().unwrap().value, response(200));
    });
}

#[test]
fn followers_share_the_error_although_the_store_rejects_the_release() {
    let [here] = processes(|table| table.lease(LONG).store_timeout(SHORT));
    here.flaky.every(Operation::Release, Fault::Fail);
    fail_with_followers(&here);
}

#[test]
fn stale_response_survives_an_error() {
    let [here] = processes(|table| table.ttl(LONG).renew_before(LONG).stale_for(LONG));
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
