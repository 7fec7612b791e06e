//! A thread that waits for a leader gets one outcome, and sees what the leader has done.

use onceflight::model::advance;
use onceflight::{Begin, ErrorKind, TryBegin};

use crate::harness::{
    Effect, KEY, RESULT, SECOND, cache_forever, check, check_with, join, lead, spawn,
};

#[test]
fn follower_or_hit_sees_the_effects_of_the_work() {
    check_with(cache_forever, |table| {
        let runs = Effect::default();
        let call = move || {
            let work = || {
                runs.set(runs.get() + 1);
                RESULT
            };
            table.run(KEY, work).unwrap();
            assert_eq!(1, runs.get());
        };
        let other = spawn(call.clone());
        call();
        join(other);
    });
}

#[test]
fn one_of_two_followers_takes_over_and_sees_the_cancelled_attempt() {
    check_with(cache_forever, |table| {
        let lead = lead(table);
        let attempts = Effect::default();
        let followers = [(); 2].map(|()| {
            let Ok(TryBegin::Follower(follower)) = table.try_begin(KEY) else {
                panic!("the key should be in flight")
            };
            let attempts = attempts.clone();
            spawn(move || {
                let Begin::Lead(lead) = follower.wait().unwrap() else { return None };
                lead.complete(RESULT).unwrap();
                Some(attempts.get())
            })
        });
        attempts.set(1);
        lead.cancel().unwrap();
        let seen_by_successors: Vec<_> = followers.into_iter().filter_map(join).collect();
        assert_eq!([1], *seen_by_successors);
    });
}

#[test]
fn timeout_races_with_completion() {
    check_with(cache_forever, |table| {
        let lead = lead(table);
        let follower = spawn(|| table.begin_timeout(KEY, SECOND).err().map(|error| error.kind()));
        // Loom does not see the clock. This call locks the shard, so that loom also tries the
        // orders in which the follower arrives before the clock advances.
        lead.followers();
        advance(SECOND);
        lead.complete(RESULT).unwrap();
        let has_timed_out = join(follower) == Some(ErrorKind::Timeout);
        assert_eq!(u64::from(has_timed_out), table.stats().timeouts);
    });
}

#[test]
fn close_races_with_a_new_follower() {
    check(|table| {
        let _lead = lead(table);
        let follower = spawn(|| table.begin(KEY).unwrap_err().kind());
        table.close();
        assert_eq!(ErrorKind::Closed, join(follower));
    });
}
