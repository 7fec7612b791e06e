//! Crash tests: processes are killed, servers fail, clocks jump and files are corrupted.
//!
//! | Module | Fault | Expectation |
//! |-|-|-|
//! | `attempts` | Leaders are lost | Every later leader knows of their attempts |
//! | `leaders` | Leaders get SIGKILL | Each key has one response |
//! | `transactions` | SIGKILL during a transaction | The record and the rows commit atomically |
//! | `sessions` | SIGKILL with durable sessions | Each request is executed once |
//! | `outages` | Servers stop, die or freeze | Calls fail in time, and then recover |
//! | `superseded` | Superseded leaders return | They change nothing |
//! | `clocks` | A process's clock is wrong | Leases are unaffected |
//! | `suspend` | The machine is suspended | The time counts for leases and TTLs |
//! | `server_clocks` | A server's clock jumps | Fences still increase |
//! | `files` | A SQLite file is full, locked or corrupt | Calls fail, and nothing is lost |
//! | `server_disk` | A server's disk is full | Calls fail, and nothing is lost |
//! | `stalled_disk` | A server's disk stalls | No write is confirmed |
//! | `corrupt` | Records are overwritten | Calls fail instead of replaying or leading |
//! | `histories` | Random combinations of faults | All invariants hold |
//! | `many` | Very many records | Listing and purging work during claims |
//!
//! | Variable | Meaning | Default |
//! |-|-|-|
//! | `ONCEFLIGHT_KILLS` | Workers killed per test | 18 |
//! | `ONCEFLIGHT_FAULTS` | Faults per history | 20 |
//! | `ONCEFLIGHT_RECORDS` | Records in `many` | 1000 |
//! | `ONCEFLIGHT_SEED` | Random seed | Printed, and different for each run |
//!
//! A [`worker`] is this test program, re-executed. `scripts/servers.sh run` provides the servers.

#![cfg(unix)]

mod attempts;
mod caller;
mod clocks;
mod corrupt;
mod disk;
mod faulty_store;
mod files;
mod harness;
#[cfg(all(feature = "stores", feature = "capi-core"))]
mod histories;
mod kills;
mod leaders;
mod ledger;
mod log;
mod many;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
mod outages;
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
#[cfg_attr(not(feature = "stores"), allow(dead_code))] // not every store has every case
mod server_clocks;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod server_disk;
mod sessions;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod stalled_disk;
mod superseded;
mod suspend;
mod transactions;
mod volume;
mod wall_clock;
mod worker;
