//! Tests `onceflight run` as a process, with real jobs, signals and stores. Separate state
//! directories simulate machines. `machines.sh` uses real cron on two networks.

mod anew;
mod busy_file;
#[path = "../store/busy_writer.rs"]
mod busy_writer;
mod capture;
mod command_line;
mod hangs;
mod harness;
mod inspect;
mod kills;
mod last_run;
mod mixed_stdout;
mod outages;
mod overlap;
mod recipes;
mod results;
mod schedule;
mod signals_and_tty;
mod skip;
mod store_file;
mod survivors;
mod ttl;
mod waiting;
