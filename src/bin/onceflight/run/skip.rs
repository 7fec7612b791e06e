//! Lets `--skip` tell a running job from a lost one on Memcached.
//!
//! Memcached has no clock for leases, so a lease expires only for a process that has itself seen no
//! heartbeat for that long. A command that skipped immediately would never notice a lost leader. It
//! therefore watches the record first, and takes over only if a whole lease passes without a change.
//!
//! Every other outcome makes the command skip. A needless skip costs one start of the job, whereas
//! a needless takeover stops a healthy run.

use std::any::Any;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use onceflight::store::{
    Claim, Claimed, Grant, Held, MemcachedStore, Record, RecordState, Release, Token,
};

use super::exit::notify;
use super::options::Options;
use super::record::{Run, describe_run};
use super::{STORE_TIMEOUT, Slot, after};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Watches the lead that a claim has reported with `epoch`. Returns its record if the lease expires,
/// and `None` if the command should skip.
pub fn wait_for_lost_run(slot: &Slot, options: &Options, epoch: u64) -> Option<Record> {
    if !(&*slot.store as &dyn Any).is::<MemcachedStore>() {
        return None;
    }
    // The claim reports a higher epoch than the record's if the key was forgotten.
    let is_same_lead =
        |record: &Record| record.state == RecordState::InProgress && record.epoch <= epoch;
    let read = |timeout| slot.store.read(&slot.key, after(timeout)).ok()?.filter(is_same_lead);

    let started = Instant::now();
    let record = read(STORE_TIMEOUT)?;
    let lease = record.lease_left?;
    if options.verbose {
        let run = describe_run(Run::from_record(&record).as_ref());
        notify(format_args!("waiting for a heartbeat of {run}"));
    }

    // A stalled store or a suspended machine may have delayed the leader's heartbeat too, so no
    // poll is allowed to take long enough for that to end the lease. Unlike `Instant`, the wall
    // clock advances while the machine is suspended.
    let max_poll_time = lease / 2;
    let mut polled_at = SystemTime::now();
    let mut previous_left = lease;
    loop {
        thread::sleep(POLL_INTERVAL);
        let record = read(STORE_TIMEOUT.min(max_poll_time))?;
        let lease_left = record.lease_left?;
        let has_heartbeat = lease_left >= previous_left;
        if has_heartbeat || polled_at.elapsed().is_ok_and(|took| took > max_poll_time) {
            return None;
        }
        if lease_left.is_zero() {
            // A lease ends early only if its leader has ended the run by abandoning it.
            return (started.elapsed() >= lease).then_some(record);
        }
        polled_at = SystemTime::now();
        previous_left = lease_left;
    }
}

/// Takes over from the `lost` run. Returns `None` if the store fails, or if the run has meanwhile
/// sent a heartbeat, ended, or been taken over by another command.
pub fn take_over(slot: &Slot, options: &Options, token: Token, lost: &Record) -> Option<Grant> {
    let Slot { store, key } = slot;
    // With `following`, the store returns a result even if that result is not cached.
    let claim = Claim { take_over: true, following: Some(lost.epoch), ..options.claim(token) };
    match store.claim(key, &claim, after(STORE_TIMEOUT)) {
        Ok(Claimed::Lead(grant)) if grant.taken_over => return Some(grant),
        Ok(Claimed::Lead(grant)) => {
            let held = Held { token, epoch: grant.epoch };
            let release = Release::of_withdrawn(grant.attempt);
            let _ = store.release(key, held, release, after(STORE_TIMEOUT));
        }
        Ok(_) => {}
        // The claim may have been granted although its response was lost.
        Err(_) => drop(store.withdraw(key, token, after(STORE_TIMEOUT))),
    }
    None
}
