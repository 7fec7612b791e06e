//! What is left when processes are killed, servers go away, clocks jump, and files rot.
//!
//! | file | what is done to whom |
//! |-|-|
//! | `attempts` | leaders are lost, and their successors do nothing: the next one knows of the lost ones |
//! | `leaders` | SIGKILL to leaders, anywhere: one response a key, whoever finishes |
//! | `transactions` | the same to those whose record and rows are one transaction: both, or neither |
//! | `sessions` | the same to those who apply requests to a durable table of sessions |
//! | `outages` | servers are stopped, killed and frozen under traffic: errors in time, and then all goes on |
//! | `stale` | leaders that were overtaken come back: they change nothing |
//! | `clocks` | processes live in other years: no lease is touched |
//! | `slept` | the machine sleeps: that time counts for leases and responses |
//! | `server_clocks` | a server's clock is set: what then ends sooner or later, and that fences hold |
//! | `files` | a full disk, a lock, a file gone, replaced, garbled: an error each, and nothing lost |
//! | `server_disk` | the server's disk is full: the same |
//! | `corrupt` | records are written to by others: never an answer, nor a lead |
//! | `histories` | kills, stops, partitions, failovers and clocks together, at random |
//! | `many` | very many records: listed and purged while others claim |
//!
//! | variable | says | |
//! |-|-|-|
//! | `ONCEFLIGHT_KILLS` | how many workers are killed, in each test that does | 18 |
//! | `ONCEFLIGHT_FAULTS` | how many faults a history has | 20 |
//! | `ONCEFLIGHT_RECORDS` | how many records are many | 1000 |
//! | `ONCEFLIGHT_SEED` | what random choices are drawn from | another each time, and printed |
//!
//! `tests/mutations/store.sh` breaks the crate in many places and demands that these tests fail.
//! Workers are this program, started again ([`worker`]). The servers' addresses come from
//! `scripts/servers.sh run`.

#![cfg(unix)]

mod attempts;
mod caller;
mod clocks;
mod corrupt;
mod disk;
mod files;
#[path = "../support/grace.rs"]
mod grace;
mod harness;
#[cfg(feature = "stores")]
mod histories;
mod kills;
mod leaders;
mod ledger;
mod many;
mod mortal;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
mod outages;
#[cfg(feature = "stores")]
#[path = "../store/proxy.rs"]
#[allow(dead_code, reason = "shared")]
mod proxy;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
#[cfg_attr(not(feature = "stores"), allow(dead_code))] // not every store has every case
mod server_clocks;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod server_disk;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
mod servers;
mod sessions;
mod slept;
mod stale;
mod transactions;
mod wall_clock;
mod worker;
