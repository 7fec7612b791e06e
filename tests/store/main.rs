//! What every store does: one suite, run on all of them by the same code.
//!
//! `cargo test --features stores --test store` runs each case on each store that the features name;
//! `claims::redis::` picks those of one file and store (see `suite!` in `harness.rs`). The servers' addresses come from
//! `scripts/servers.sh run`.
//!
//! Each case has a scope of its own, so that tests can run side by side on one server. Numbers such
//! as (#25) are those of the list of what goes wrong with idempotency keys in practice; they name
//! the wound that a case stands for. Nothing is asserted that a slow machine could make false: what
//! takes time is waited for.

mod bytes;
mod claims;
mod fingerprints;
mod for_good;
mod forgets;
mod idempotent;
mod leases;
mod many;
mod news;
mod operators;
mod retention;
mod settles;
#[cfg(feature = "stores")]
mod sources;
mod stale;
mod tenants;

// Some of it is for stores that a build of few features hasn't got.
#[cfg(feature = "stores")]
mod crowded;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod deadlines;
#[path = "../idempotency/flaky.rs"]
#[allow(dead_code, reason = "shared")]
mod flaky;
#[path = "../support/grace.rs"]
mod grace;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod harness;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod late;
#[cfg(feature = "sqlite")]
mod processes;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod proxy;
#[cfg(feature = "stores")]
mod slow_lines;

/// What `flaky` takes from its own tests.
mod support {
    pub use crate::harness::PATIENCE;
}

#[cfg(feature = "tls")]
#[path = "../support/authority.rs"]
mod authority;
#[cfg(any(feature = "mysql", feature = "tls"))]
#[path = "../crash/servers.rs"]
#[allow(dead_code, reason = "shared")]
mod servers;

#[cfg(all(feature = "memcached", feature = "redis"))]
mod full;
#[cfg(all(feature = "memcached", feature = "redis", target_os = "linux"))]
mod keepalive;
#[cfg(feature = "memcached")]
mod memcached_servers;
#[cfg(feature = "mysql")]
mod mysql_server;
#[cfg(all(feature = "mysql", feature = "tls"))]
mod mysql_tls;
#[cfg(feature = "mysql")]
mod mysql_transaction;
#[cfg(feature = "postgres")]
mod postgres_company;
#[cfg(feature = "postgres")]
mod postgres_epochs;
#[cfg(feature = "postgres")]
mod postgres_pooler;
#[cfg(feature = "postgres")]
mod postgres_server;
#[cfg(all(feature = "postgres", feature = "tls"))]
mod postgres_tls;
#[cfg(feature = "postgres")]
mod postgres_transaction;
#[cfg(feature = "redis")]
mod redis_records;
#[cfg(feature = "redis")]
mod redis_replicas;
#[cfg(feature = "redis")]
mod redis_sentinel;
#[cfg(feature = "redis")]
mod redis_servers;
#[cfg(feature = "redis")]
mod redis_topology;
#[cfg(feature = "redis")]
mod redis_wire;
#[cfg(all(feature = "memcached", feature = "redis", feature = "tls"))]
mod tls;

#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql_claims;
#[cfg(all(feature = "sqlite", target_os = "linux"))]
mod sqlite_clock;
#[cfg(feature = "sqlite")]
mod sqlite_file;
#[cfg(all(feature = "sqlite", unix))]
mod sqlite_processes;
#[cfg(feature = "sqlite")]
mod sqlite_transactions;
