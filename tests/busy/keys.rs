//! Conditions in which keys are requested without a pause, and replies are slow.

use std::time::Duration;

use crate::condition::{Condition, DEFAULT_STORE_TIMEOUT, Disturbance, End, Process, histories};
use crate::traffic::{Kind, Traffic};

histories!(mixed: sqlite, postgres, mysql, redis, memcached);
histories!(hot_misses: postgres, mysql, redis, memcached);
histories!(hot_hits: postgres, mysql, redis, memcached);
histories!(one_is_far: sqlite, postgres, mysql, redis, memcached);
histories!(tight_loop: sqlite, postgres, mysql, redis, memcached);
histories!(forget_after_missed_lead: sqlite, postgres, mysql, redis, memcached);
histories!(stall: sqlite, postgres, mysql, redis, memcached);
histories!(full_pool: postgres, mysql, redis, memcached);
histories!(overloaded_pool: postgres, mysql, redis, memcached);

/// Three distant processes use every method.
fn mixed(_store: &str) -> Condition {
    Condition::new(&[30; 3], &Traffic::mixed(), End::Executions(Kind::Lock, 25))
}

/// Calls arrive during every claim, and must not pass an ended lead on to each other.
fn hot_misses(_store: &str) -> Condition {
    hot(&[Kind::Uncached, Kind::Failing, Kind::ShortTtl])
}

/// Hits share their requests, also with the options that refresh a result.
fn hot_hits(_store: &str) -> Condition {
    hot(&[Kind::FreshWithStaleFor, Kind::FreshWithRenewBefore])
}

/// One process calls each key about ten times per round trip.
fn hot(kinds: &[Kind]) -> Condition {
    /// The callers of a key take turns, but a key also has notifications and auxiliary records.
    const REQUESTS_PER_KEY: u32 = 3;

    let traffic: Vec<_> = kinds.iter().map(|kind| Traffic::of(*kind).arrivals(70)).collect();
    Condition {
        // A small pool would limit the requests by itself.
        max_connections: 16,
        max_requests_per_round_trip: Some(REQUESTS_PER_KEY * u32::try_from(kinds.len()).unwrap()),
        ..Condition::new(&[150], &traffic, End::Calls(kinds[0], 15))
    }
}

/// One process claims an uncached key again before the other can read the last result.
fn one_is_far(_store: &str) -> Condition {
    /// The check counts missed leads, but a distant call takes round trips: about fifty with new
    /// connections. The leads must be long enough for those to fit into `MAX_MISSED_LEADS`.
    const WORK: f64 = 0.4;

    let uncached = Traffic::of(Kind::Uncached).work(WORK);
    let lock = Traffic::of(Kind::Lock).work(WORK);
    let near = Process::new(0, &[uncached.arrivals(100), lock]);
    let far = Process::new(80, &[uncached.arrivals(10), lock, hits()]);
    Condition::of(vec![near, far], End::Executions(Kind::Uncached, 25))
}

/// One thread claims an uncached key again as soon as it has saved the result.
fn tight_loop(_store: &str) -> Condition {
    let thread = Traffic::of(Kind::Uncached).only_threads(1).work(0.15);
    let processes = vec![Process::new(0, &[]), Process::new(30, &[thread, hits()])];
    Condition {
        first_lead: Some(thread.max_pause(0.0)),
        ..Condition::of(processes, End::Executions(Kind::Uncached, 30))
    }
}

/// A follower misses the end of one long lead. The next is forgotten, while calls keep arriving in
/// the follower's process.
fn forget_after_missed_lead(_store: &str) -> Condition {
    let thread = Traffic::of(Kind::Uncached).only_threads(1);
    let leader = Process::new(0, &[Traffic::forgetting(Kind::Uncached).max_pause(1.0)]);
    let follower = Process::new(30, &[thread.arrivals(10), hits()]);
    Condition {
        first_lead: Some(thread.work(3.0).max_pause(0.0).max_calls(2)),
        ..Condition::of(vec![leader, follower], End::Executions(Kind::Uncached, 2))
    }
}

/// Returns calls which show that a process is running while its other calls wait.
fn hits() -> Traffic {
    Traffic::of(Kind::Cached).only_threads(1)
}

/// The reply to a release or a save is so late that the pool repeats the request. By then, the
/// other process has the key.
fn stall(store: &str) -> Condition {
    const STALL: Duration = Duration::from_millis(1500);
    /// On MySQL, the pool repeats a request only after 2.5 seconds.
    const MYSQL_STALL: Duration = Duration::from_secs(3);

    let disturbances = match store {
        "sqlite" => vec![Disturbance::Script(format!(
            "sqlite3 -bail \"$FILE\" '.timeout 60000' 'BEGIN IMMEDIATE' '.shell sleep {}' COMMIT",
            STALL.as_secs_f64()
        ))],
        "mysql" => [STALL, MYSQL_STALL].map(Disturbance::Stall).into(),
        _ => [STALL, STALL].map(Disturbance::Stall).into(),
    };
    let kinds = [Kind::Lock, Kind::Uncached, Kind::Failing, Kind::ShortTtl];
    let traffic = kinds.map(|kind| Traffic::of(kind).work(0.15));
    Condition { disturbances, ..Condition::new(&[2; 2], &traffic, End::Calls(Kind::Lock, 5)) }
}

/// A lead outlasts its lease, while 120 threads of its process queue for four connections. The
/// other process takes over if the heartbeats wait in that queue.
fn full_pool(_store: &str) -> Condition {
    let long_call = Traffic::of(Kind::Cached).only_threads(1).max_calls(1).work(13.0);
    let leader = Process::new(100, &[Traffic::of(Kind::Private).only_threads(120)]);
    let follower = Process::new(0, &[long_call]);
    Condition {
        first_lead: Some(long_call),
        max_connections: 4,
        lease: 8.0,
        ..Condition::of(vec![leader, follower], End::Executions(Kind::Cached, 1))
    }
}

/// Like [`full_pool`], but calls time out in the queue.
fn overloaded_pool(store: &str) -> Condition {
    Condition {
        store_timeout: DEFAULT_STORE_TIMEOUT,
        allows_store_errors: true,
        allows_extra_connections: true,
        ..full_pool(store)
    }
}
