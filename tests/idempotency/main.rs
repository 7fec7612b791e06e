//! The table over a store, on records in memory: what it adds to a store. A module a topic.
//!
//! Two tables over one store stand for two processes; [`flaky`] is between each and the store. No
//! test sleeps to put events in order: a follower is in line when `stats().waiting` says so, a watcher
//! watches when its claim has been answered. Sleeps stand only where time itself is the subject.

#[cfg(feature = "tls")]
mod beside;
#[cfg(all(feature = "capi", feature = "sqlite"))]
mod c_abi;
mod cancel;
mod causes;
mod checkpoints;
mod close;
mod decline;
mod failures;
mod fingerprints;
mod flaky;
mod forget;
#[cfg(unix)]
mod fork;
#[path = "../support/grace.rs"]
mod grace;
mod hold;
mod leases;
mod limits;
mod logs;
mod news;
#[cfg(feature = "http")]
mod notes;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod opening;
mod operators;
#[path = "../support/polled.rs"]
#[allow(dead_code, reason = "shared")]
mod polled;
#[path = "../support/random.rs"]
#[allow(dead_code, reason = "shared")]
mod random;
mod refresh;
mod regressions;
mod round_trips;
mod run;
mod run_async;
mod scopes;
mod states;
mod stats;
mod storm;
mod support;
mod texts;
mod timeouts;
#[cfg(feature = "sqlite")]
mod transactions;
mod transitions;
mod try_run;
mod ttl;
mod unkept;
mod unrecorded;
