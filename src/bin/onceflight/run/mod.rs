//! `run`: any command, once, on all machines that share a store. `docs/run-once.md` is the guide.
//!
//! Each process claims the job's record. The one that gets it is the *leader*, and runs the job. The others are *followers*, and show
//! its output and its exit code.
//!
//! | file | its one idea |
//! |-|-|
//! | `options.rs`, `period.rs` | the command line |
//! | `slot.rs` | which record a command has, and in which store |
//! | `wait.rs` | from the first claim until this process leads, or has shown another one's result |
//! | `wait_timer.rs` | `--wait`, and the notice of a waiting command |
//! | `retry.rs` | retries of the first contact with the store |
//! | `lead.rs`, `lease.rs` | runs the job under a lease, and stores the result |
//! | `job.rs`, `signals.rs`, `family.rs` | the job's processes, from their start to their end |
//! | `taps.rs` | catches what the job writes |
//! | `relay.rs` | passes it on to our own streams |
//! | `output.rs`, `spool.rs` | that output: its beginning and end for the store, all of it for this machine |
//! | `record.rs` | what the store has of a run |
//! | `exit.rs` | exit codes and messages of our own |
//! | `system.rs` | system calls that the standard library lacks |
//!
//! It asks the [`Store`] itself. A table would add nothing for a process with one caller, and tells neither a follower which run it waits
//! for, nor a leader that it has to stop.

mod exit;
mod family;
mod job;
mod lead;
mod lease;
mod options;
mod output;
mod period;
mod record;
mod relay;
mod retry;
mod signals;
pub mod slot;
mod spool;
#[allow(unsafe_code)]
mod system;
mod taps;
mod wait;
mod wait_timer;

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::store::{RecordKey, Store};
use onceflight::{Error, ErrorKind, Response};

use crate::command::Failed;
pub use exit::OWN_ERROR;
use exit::{Exit, say};
use job::Job;
use options::Options;
pub use options::{command, timestamp};
use output::Screen;
use record::Outcome;
pub use record::Run;
use retry::ConnectRetry;
use signals::Signals;
use wait::NoLead;

/// Timeout for one request to the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A job's record, and the store that has it.
struct Slot {
    store: Arc<dyn Store>,
    key: RecordKey,
}

pub fn run(options: Options) -> Result<ExitCode, Failed> {
    Ok(once(&options.resolve()?).unwrap_or_else(Exit::report).into())
}

/// Prints the stored output of a job, for `inspect`. Fails if stdout is incomplete.
pub fn show_output(result: &Response) -> Result<ExitCode, Failed> {
    let unreadable = || io::Error::other("this record isn't the result of a job");
    let Outcome { run, output, .. } = Outcome::decode(result).ok_or_else(unreadable)?;
    let mut screen = Screen::new()?;
    screen.show_all(&output)?;
    match screen.missing_stdout(&run) {
        Some(cause) => Err(Failed::Run(cause.into())),
        None => Ok(ExitCode::SUCCESS),
    }
}

fn once(options: &Options) -> Result<u8, Exit> {
    let signals = Signals::watch()?;
    let alone = || Ok(Job::new(options, &signals).run()?.code());
    if options.key.is_none() && has_input()? {
        if options.period.is_some() || options.at_most_once {
            return Err(Exit::own(
                "nothing was run: with piped input, --once-a and --at-most-once can't tell which commands are the same; add --key, or </dev/null if the command needs no input",
            ));
        }
        say(
            "its input is piped, so this command runs by itself; add --key to run it once, or </dev/null if it needs no input",
        );
        return alone();
    }
    let key = slot::key_of(options)?;
    let mut retry = ConnectRetry::new(options);
    let away = match connect(options, &mut retry) {
        Ok(store) => {
            let slot = Slot { store, key };
            match wait::for_lead(&slot, options, retry) {
                Ok(granted) => return lead::lead(&slot, granted, options, &signals),
                Err(NoLead::Exit(exit)) => return Err(exit),
                Err(NoLead::StoreAway(error)) => error,
            }
        }
        Err(error) if error.kind() == ErrorKind::Store => error,
        Err(error) => return Err(Exit::own(error)),
    };
    if !options.anyway {
        let why = format!("nothing was run (--anyway would run it): {away}");
        return Err(Exit::new(exit::STORE_AWAY, why));
    }
    say(format_args!("runs without the store: {away}"));
    alone()
}

fn connect(options: &Options, retry: &mut ConnectRetry) -> Result<Arc<dyn Store>, Error> {
    loop {
        match slot::open_store(options) {
            Err(error) if error.kind() == ErrorKind::Store => retry.back_off(error)?,
            opened => return opened,
        }
    }
}

/// Whether something is piped in, or may still be. Cron gives every job a pipe, and closes it at once.
fn has_input() -> io::Result<bool> {
    const SILENCE: Duration = Duration::from_secs(1);
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let about = input.metadata()?;
    let kind = about.file_type();
    if kind.is_fifo() || kind.is_socket() {
        let is_decided = system::readable(&[input.as_fd()], Some(SILENCE))?[0];
        return Ok(!is_decided || system::unread(input.as_fd())? > 0);
    }
    Ok(kind.is_block_device() || kind.is_file() && input.stream_position()? < about.len())
}

fn after(time: Duration) -> Instant {
    Instant::now() + time
}
