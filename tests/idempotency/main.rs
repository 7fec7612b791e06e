//! Tests of the store-backed table, mostly over `MemoryStore`. Each module covers one topic.
//!
//! Two tables over one store stand for two processes, and each reaches the store through [`flaky`].
//! A *follower* waits for a local caller, and a *watcher* for another process. Tests order events
//! by waiting for `stats().waiting` or for a store call, and sleep only if time itself is under
//! test.

mod at_most_once;
mod batches;
mod busy_keys;
#[cfg(all(feature = "capi", feature = "sqlite"))]
mod c_abi;
mod cached_failures;
mod cancel;
mod checkpoints;
mod close;
mod decline;
#[cfg(feature = "tls")]
mod dependencies;
mod error_precedence;
mod failure_messages;
mod fingerprints;
mod flaky;
mod forget;
#[cfg(unix)]
mod fork;
mod hangs;
mod hung_refreshes;
mod invalidation;
mod leases;
mod limits;
mod local_tier;
mod logs;
#[cfg(feature = "http")]
mod notes;
mod notifications;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod opening;
mod operators;
mod overload;
mod refresh;
mod regressions;
mod round_trips;
mod run;
mod run_async;
mod run_scoped;
mod scopes;
mod states;
mod stats;
mod store_failures;
mod stress;
mod support;
mod timeouts;
#[cfg(feature = "sqlite")]
mod transactions;
mod transitions;
mod try_run;
mod ttl;
mod unkept;
mod unrecorded;
