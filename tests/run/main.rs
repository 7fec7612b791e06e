//! Tests `onceflight run` as a process, with real jobs, signals and stores. Separate state
//! directories simulate machines. `machines.sh` uses real cron on two networks.

#[path = "../support/polling.rs"]
#[allow(dead_code, reason = "shared")]
mod polling;
#[path = "../support/random.rs"]
#[allow(dead_code, reason = "shared")]
mod random;
#[path = "../crash/servers.rs"]
#[allow(dead_code, reason = "shared with the tests of crashes")]
mod servers;

mod anew;
mod capture;
mod command_line;
mod harness;
mod inspect;
mod kills;
mod outages;
mod overlap;
mod recipes;
mod results;
mod signals_and_tty;
mod waiting;
