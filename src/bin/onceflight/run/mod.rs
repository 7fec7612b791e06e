//! The `run` command, which runs a job once across all machines that share a store. See
//! `docs/jobs/guide.md` for the user guide.
//!
//! Each process claims the job's record (`wait.rs`). The process whose claim succeeds is the
//! *leader*, and runs the job (`lead.rs`). The other processes are *followers*, and replay the
//! job's output and exit code.
//!
//! This module uses the [`Store`] directly. An `IdempotencyTable` would add nothing, because each
//! process has only one caller. A table also cannot tell a follower which run it is waiting for, or
//! notify a leader that its job must stop.

mod capture;
mod exit;
mod job;
pub mod last_run;
mod lead;
mod lease;
mod options;
mod output;
mod period;
mod process_tree;
mod record;
mod relay;
mod replace;
mod retry;
mod schedule;
mod signals;
mod skip;
pub mod slot;
mod spool;
mod survivors;
#[allow(unsafe_code)]
mod system;
mod wait;
mod wait_timer;

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::store::{RecordKey, RecordState, Store};
use onceflight::{Error, ErrorKind, Response};

use crate::command::CommandError;
pub use exit::OWN_ERROR;
use exit::{Exit, notify};
use job::Job;
use options::Options;
pub use options::{command, timestamp};
use output::Printer;
use record::Outcome;
pub use record::Run;
use retry::ConnectRetry;
use signals::Signals;
use wait::NoLead;

/// Timeout for one request to the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a write is repeated if it times out while other writers keep committing.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(60);

/// A job's record key and its store.
struct Slot {
    store: Arc<dyn Store>,
    key: RecordKey,
}

impl Slot {
    /// Rejects a job without a record if the store would lose its new one.
    fn check_durability(&self, deadline: Instant) -> Result<(), Error> {
        match self.store.check_durability(&self.key, deadline) {
            Err(rejection) if rejection.kind() == ErrorKind::Invalid => {
                let record = self.store.read(&self.key, deadline)?;
                let is_new = record.is_none_or(|record| record.state == RecordState::Released);
                if is_new { Err(rejection) } else { Ok(()) }
            }
            checked => checked,
        }
    }
}

pub fn run(options: Options) -> Result<ExitCode, CommandError> {
    Ok(once(&options.resolve()?).unwrap_or_else(Exit::report).into())
}

/// Prints the stored output of a job, for `inspect`. Fails if stdout is incomplete.
pub fn show_output(result: &Response) -> Result<ExitCode, CommandError> {
    let unreadable = || io::Error::other("this record isn't the result of a job");
    let Outcome { run, output, .. } = Outcome::decode(result).ok_or_else(unreadable)?;
    let mut printer = Printer::new()?;
    printer.show_all(&output)?;
    match printer.missing_stdout(&run) {
        Some(cause) => Err(CommandError::Run(cause.into())),
        None => Ok(ExitCode::SUCCESS),
    }
}

fn once(options: &Options) -> Result<u8, Exit> {
    let signals = Signals::watch()?;
    let alone = || Ok(Job::new(options, &signals).run()?.code_or_terminate());
    if options.key.is_none() && has_input()? {
        if options.period.is_some() || options.at_most_once {
            return Err(Exit::own(
                "nothing was run: --once-a and --at-most-once cannot compare commands with piped \
                 input; add --key, or </dev/null if the command needs no input",
            ));
        }
        notify(
            "stdin is piped, so this command is not deduplicated; add --key to run it once, or \
             </dev/null if it needs no input",
        );
        return alone();
    }
    let key = slot::key_of(options)?;
    let mut retry = ConnectRetry::new(options);
    let unavailable = match connect(options, &mut retry) {
        Ok(store) => {
            let slot = Slot { store, key };
            match wait::for_lead(&slot, options, retry) {
                Ok(granted) => return lead::lead(&slot, &granted, options, &signals),
                Err(NoLead::Exit(exit)) => return Err(exit),
                Err(NoLead::StoreUnavailable(error)) => error,
            }
        }
        Err(error) if error.kind() == ErrorKind::Store => error,
        Err(error) => return Err(Exit::own(error)),
    };
    if !options.anyway {
        let why = format!("nothing was run (--anyway would run it): {unavailable}");
        return Err(Exit::new(exit::STORE_UNAVAILABLE, why));
    }
    notify(format_args!("running without the store: {unavailable}"));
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

/// Returns whether stdin has data or may still receive some. A pipe alone does not count, because
/// cron gives every job a pipe and closes it immediately.
fn has_input() -> io::Result<bool> {
    const INPUT_TIMEOUT: Duration = Duration::from_secs(1);
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let info = input.metadata()?;
    let kind = info.file_type();
    if kind.is_fifo() || kind.is_socket() {
        let is_decided = system::readable(&[input.as_fd()], Some(INPUT_TIMEOUT))?[0];
        return Ok(!is_decided || system::unread(input.as_fd())? > 0);
    }
    Ok(kind.is_block_device() || kind.is_file() && input.stream_position()? < info.len())
}

fn after(time: Duration) -> Instant {
    Instant::now() + time
}
