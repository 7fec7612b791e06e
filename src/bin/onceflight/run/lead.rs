//! This process leads: it keeps the lease while the job runs, and stores the result.
//!
//! | the job | followers | later commands |
//! |-|-|-|
//! | has finished | get its result | get it while it stays |
//! | was killed, or reached its time limit | get its result | run it, unless it was `--at-most-once` |
//! | was interrupted, or this process is lost | one takes over, unless the run or the follower is `--at-most-once` | the same |
//! | couldn't be started | one tries it | run it |
//!
//! While the store is away the job goes on, even beyond the lease. It is stopped only when another command has claimed the key.

use std::any::Any;
use std::env;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{Held, Release, Settled, SqliteStore};
use onceflight::{Error, ErrorKind};

use super::exit::{self, Exit, say};
use super::job::{End, Job};
use super::lease::Lease;
use super::options::{self, Options};
use super::output::{MOST, Output};
use super::record::{Outcome, Run};
use super::relay::Relay;
use super::signals::{Event, Signals};
use super::spool::SpoolWriter;
use super::taps::Recording;
use super::{STORE_TIMEOUT, Slot, after};

/// A job's environment has the ids of the runs that it is a part of.
const WITHIN: &str = "ONCEFLIGHT_RUNS";

/// A lead, as the store has granted it.
#[derive(Clone, Copy)]
pub struct Granted {
    pub held: Held,
    /// Whether the run before was lost.
    pub is_takeover: bool,
}

/// Whether this process was started by the job of that run.
pub fn is_within(run: &Run) -> bool {
    env::var(WITHIN).is_ok_and(|runs| runs.split(' ').any(|id| id == run.id))
}

pub fn lead(
    slot: &Slot,
    granted: Granted,
    options: &Options,
    signals: &Signals,
) -> Result<u8, Exit> {
    let mut job = Job::new(options, signals);
    let mut run = Run::here(granted.held, options);
    let within =
        env::var(WITHIN).map_or_else(|_| run.id.clone(), |runs| format!("{runs} {}", run.id));
    job.command.env(WITHIN, within);
    if options.verbose {
        say(format_args!("leads on {run}"));
    }
    let spool = SpoolWriter::create(&run).unwrap_or_default();
    let lead = Lead { slot, lease: Lease::new(slot, granted.held, options), options };
    let recorded = Relay::start().map_err(Exit::from).and_then(|relay| {
        let mut recording = Recording { output: Output::default(), stdout_len: 0, spool, relay };
        lead.start_heartbeat(&run, job.sender.clone())?;
        // Without capturing, the recording stays empty, and the spool carries only the exit code.
        let end = if options.no_capture { job.run()? } else { job.record(&mut recording)? };
        Ok((end, recording))
    });
    let (end, Recording { output, stdout_len, mut spool, relay }) =
        recorded.inspect_err(|_| lead.release(granted.is_takeover))?;
    (run.ended, run.stdout_len) = (Some(options::now()), run.is_captured.then_some(stdout_len));
    match end {
        End::Finished(_) | End::Killed(_) | End::TimeLimit => {
            let code = end.code();
            spool.end(code);
            let stays = match end {
                End::Finished(_) => code == 0 || !options.retry_failed,
                _ => options.at_most_once,
            };
            if lead.complete(Outcome { run, code, output }, stays) {
                spool.settle();
            }
        }
        End::Interrupted(_) => lead.release(options.at_most_once),
        End::Overtaken => {
            say("the command was stopped: another one has taken over");
        }
    }
    drop(spool);
    // Our own reader may take its time, as a pager does, unless this process has to end.
    let may_wait = matches!(end, End::Finished(_) | End::Killed(_));
    let is_written = relay.finish(if may_wait { Duration::MAX } else { STORE_TIMEOUT });
    Ok(match end.code() {
        // Without us, the job would have failed to write.
        0 if !is_written => exit::OWN_ERROR,
        code => code,
    })
}

struct Lead<'l> {
    slot: &'l Slot,
    lease: Arc<Lease>,
    options: &'l Options,
}

impl Lead<'_> {
    fn start_heartbeat(&self, run: &Run, job: Sender<Event>) -> Result<(), Exit> {
        let (Slot { store, key }, held) = (self.slot, self.lease.held());
        // Later commands must learn of `--at-most-once` even if this run is lost immediately.
        let records_first = self.options.at_most_once;
        if records_first {
            let not_run =
                |code, why: &dyn Display| Exit::new(code, format!("nothing was run: {why}"));
            let name = run.encode();
            match self.persist(STORE_TIMEOUT, |until| store.checkpoint(key, held, &name, until)) {
                Ok(Settled::Done) => {}
                Ok(Settled::Stale) => {
                    return Err(not_run(exit::OVERTAKEN, &"another one has taken over"));
                }
                Err(error) => return Err(not_run(exit::STORE_AWAY, &error)),
            }
        }
        Ok(self.lease.start_heartbeat(run.clone(), records_first, job)?)
    }

    /// Stores the result. Returns `false` if another run has the record, whose result then counts.
    fn complete(&self, mut outcome: Outcome, stays: bool) -> bool {
        let Slot { store, key } = self.slot;
        let started = outcome.run.since;
        let ttl = || if stays { self.options.ttl(started) } else { Duration::ZERO };
        let (mut most, mut may_reclaim) = (MOST, true);
        let completed = loop {
            let held = self.lease.close();
            outcome.run.epoch = held.epoch;
            outcome.output.shorten(most);
            let response = outcome.encode();
            // A second more for each 256 KiB, which a slow line needs.
            let time = STORE_TIMEOUT + Duration::from_secs(response.data().len() as u64 >> 18);
            match self.persist(time, |until| store.complete(key, held, &response, ttl(), until)) {
                Err(error) if error.kind() == ErrorKind::TooLarge && most > 2 => most /= 2,
                // The store may have lost the record since the last heartbeat.
                Ok(Settled::Stale) if std::mem::take(&mut may_reclaim) => {
                    match self.persist(STORE_TIMEOUT, |until| self.lease.reclaim(&**store, until)) {
                        Ok(true) => {}
                        lost => break lost.map(|_| Settled::Stale),
                    }
                }
                completed => break completed,
            }
        };
        match &completed {
            Ok(Settled::Done) => self.tidy(outcome.output.end()),
            Ok(Settled::Stale) => {
                say("the command has ended, but another one has taken over; it may run twice");
            }
            Err(error) => say(format_args!(
                "the command has ended, but its result isn't stored, so it may run again: {error}"
            )),
        }
        !matches!(completed, Ok(Settled::Stale))
    }

    /// No process lives long enough to do this by the clock. So one run in 16 does it, and each one that has stored much.
    fn tidy(&self, stored: u64) {
        let store = &self.slot.store;
        if self.lease.held().token.0[0] < 16 || stored > 64 << 10 {
            let _ = store.purge(256, after(STORE_TIMEOUT));
        } else if (&**store as &dyn Any).is::<SqliteStore>() {
            // Closing the file would copy its log back, which costs four syncs more. The next command reads a short log faster.
            std::mem::forget(Arc::clone(store));
        }
    }

    /// Ends the lead without a result. `is_lost`: the record stays as after a crash. If the store is away, the lease ends it.
    fn release(&self, is_lost: bool) {
        let cancel = Release::Cancel { successor: false, keep: self.options.lease };
        let release = if is_lost { Release::Abandon } else { cancel };
        let _ = self.slot.store.release(
            &self.slot.key,
            self.lease.close(),
            release,
            after(STORE_TIMEOUT),
        );
    }

    /// Asks until the store answers, or has been away for too long. Each try has that time.
    fn persist<T>(
        &self,
        time: Duration,
        ask: impl Fn(Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        const PAUSE: Duration = Duration::from_millis(100);
        let until = after(self.options.outage_timeout());
        loop {
            match ask(after(time)) {
                Err(error) if error.kind() != ErrorKind::TooLarge && Instant::now() < until => {
                    thread::sleep(PAUSE); // nothing tells when a server is back
                }
                answer => return answer,
            }
        }
    }
}
