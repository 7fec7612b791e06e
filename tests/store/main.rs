//! The conformance suite that runs on every store, and tests of individual stores.
//!
//! `cargo test --features stores --test store` runs each case on each enabled store. A filter such
//! as `claims::redis::` selects one file and store (see `suite!` in `harness.rs`).
//! `scripts/servers.sh run` provides the servers.
//!
//! Each case has its own scope, so tests can run in parallel on one server. Tests wait for events
//! instead of asserting on timing, so they also pass on a slow machine.

mod at_most_once_ttl;
mod blocked_keys;
mod busy_keys;
mod bytes;
mod claims;
mod fingerprints;
mod forgets;
mod idempotent;
mod leases;
mod many;
mod notifications;
mod operators;
mod retention;
mod settles;
#[cfg(feature = "stores")]
mod sources;
mod stale;
mod tenants;
#[cfg(all(feature = "memcached", feature = "mysql", feature = "postgres", feature = "redis"))]
mod volatile;

// Some helpers are only used by stores that may be disabled.
#[cfg(feature = "stores")]
mod backlogs;
#[cfg(feature = "stores")]
mod batch_isolation;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod batching_store;
#[cfg(feature = "stores")]
mod connection_limits;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod deadlines;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod delayed_requests;
#[cfg(feature = "stores")]
mod distant_servers;
#[cfg(feature = "stores")]
mod emptiness;
#[cfg(feature = "stores")]
mod failed_batches;
#[path = "../idempotency/flaky.rs"]
#[allow(dead_code, reason = "shared")]
mod flaky;
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod harness;
#[cfg(feature = "stores")]
mod leader_connection;
#[cfg(feature = "stores")]
mod local_tier;
#[cfg(all(feature = "stores", target_os = "linux", target_env = "gnu"))]
mod name_servers;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
#[cfg_attr(not(feature = "stores"), allow(dead_code))]
mod orders;
#[cfg(feature = "stores")]
mod overload;
#[cfg(feature = "sqlite")]
mod processes;
#[cfg(feature = "stores")]
mod queued_cancellations;
#[cfg(feature = "stores")]
mod shared_requests;
#[cfg(feature = "stores")]
mod short_leads;
#[cfg(feature = "stores")]
mod slow_network;
#[cfg(feature = "stores")]
mod slow_replies;

#[cfg(all(feature = "memcached", feature = "redis"))]
mod full_servers;
#[cfg(all(feature = "memcached", feature = "redis", target_os = "linux"))]
mod keepalive;
#[cfg(feature = "memcached")]
mod memcached_servers;
#[cfg(feature = "mysql")]
mod mysql_invalidation;
#[cfg(feature = "mysql")]
mod mysql_server;
#[cfg(feature = "mysql")]
mod mysql_table_locks;
#[cfg(all(feature = "mysql", feature = "tls"))]
mod mysql_tls;
#[cfg(feature = "mysql")]
mod mysql_transaction;
#[cfg(all(feature = "stores", feature = "tls"))]
mod passwords;
#[cfg(feature = "postgres")]
mod postgres_enterprise;
#[cfg(feature = "postgres")]
mod postgres_epochs;
#[cfg(feature = "postgres")]
mod postgres_plans;
#[cfg(feature = "postgres")]
mod postgres_pooler;
#[cfg(feature = "postgres")]
mod postgres_server;
#[cfg(feature = "postgres")]
mod postgres_table_locks;
#[cfg(all(feature = "postgres", feature = "tls"))]
mod postgres_tls;
#[cfg(feature = "postgres")]
mod postgres_transaction;
#[cfg(feature = "redis")]
mod redis_records;
#[cfg(feature = "redis")]
mod redis_released;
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
#[cfg(all(feature = "stores", feature = "tls"))]
mod tls_connection_limits;

#[cfg(feature = "sqlite")]
mod busy_writer;
#[cfg(feature = "sqlite")]
mod final_purge;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql_claims;
#[cfg(all(feature = "sqlite", target_os = "linux"))]
mod sqlite_clock;
#[cfg(feature = "sqlite")]
mod sqlite_contention;
#[cfg(feature = "sqlite")]
mod sqlite_file;
#[cfg(feature = "sqlite")]
mod sqlite_limit;
#[cfg(all(feature = "sqlite", unix))]
mod sqlite_processes;
#[cfg(feature = "sqlite")]
mod sqlite_transactions;
