//! Stops the processes that a lost run has left on this machine, before its job runs again.
//!
//! If onceflight gets SIGKILL, the kernel kills only the job's first process. The others are found
//! in `/proc` by a *mark* in their environment, which names the run and its session. A process that
//! has cleared its environment is found through its parent.
//!
//! | These processes keep running | Because |
//! |-|-|
//! | those in another session | a daemon such as tmux or Postgres may serve other programs |
//! | those of a leader that is only paused | that leader stops them itself, and reports why |
//! | those of a run that was lost before its checkpoint | the record doesn't name that run |

use std::collections::HashSet;
use std::time::{Duration, Instant};
use std::{env, fs};

use libc::pid_t;
use onceflight::store::Held;

use super::process_tree::{self, Process};
use super::record::Run;
use super::{STORE_TIMEOUT, Slot, after};

/// The environment variable with the mark of each run that encloses a job, separated by spaces.
pub const MARKS_VAR: &str = "ONCEFLIGHT_SESSIONS";

/// Returns the value of [`MARKS_VAR`] for the job of a run that this process leads.
pub fn marks_for(run: &Run) -> String {
    let own_process = Process::read(std::process::id().cast_signed());
    let mark = mark(run, own_process.map_or(0, |process| process.session));
    match env::var(MARKS_VAR) {
        Ok(enclosing) => format!("{enclosing} {mark}"),
        Err(_) => mark,
    }
}

/// Terminates the survivors of a run, and renews the new leader's lease until they have exited.
///
/// The heartbeat can't do that, because it replaces the checkpoint. If this process is interrupted,
/// the next one needs the lost run's checkpoint too.
pub fn stop(lost: &Run, slot: &Slot, held: Held, lease: Duration) {
    let renewal_interval = lease / 4;
    let mut next_renewal = after(renewal_interval);
    // A process without a mark must be remembered, because its parent may exit first.
    let mut known = HashSet::new();
    process_tree::terminate(|| {
        if Instant::now() >= next_renewal {
            // If the lead is stale, the heartbeat stops the job.
            let _ = slot.store.renew(&slot.key, held, Some(lease), after(STORE_TIMEOUT));
            next_renewal = after(renewal_interval);
        }
        let survivors = find(lost, &known);
        known = survivors.iter().copied().collect();
        survivors
    });
}

/// Lists the survivors, with parents before their children.
fn find(lost: &Run, known: &HashSet<pid_t>) -> Vec<pid_t> {
    let mut processes = process_tree::processes();
    processes.retain(|process| !process.has_exited);
    let marked: HashSet<pid_t> = processes
        .iter()
        .filter(|process| known.contains(&process.id) || has_mark(process, lost))
        .map(|process| process.id)
        .collect();
    let is_root =
        |process: &&Process| marked.contains(&process.id) && !marked.contains(&process.parent);
    let mut survivors: Vec<&Process> = processes.iter().filter(is_root).collect();
    if survivors.iter().any(|root| u64::try_from(root.parent) == Ok(lost.process)) {
        return Vec::new();
    }
    let mut next = 0;
    while let Some(&parent) = survivors.get(next) {
        let is_child =
            |process: &&Process| process.parent == parent.id && process.session == parent.session;
        survivors.extend(processes.iter().filter(is_child));
        next += 1;
    }
    // A marked process below an unmarked one was listed both as a root and as a descendant.
    let mut listed = HashSet::new();
    survivors.into_iter().map(|process| process.id).filter(|&id| listed.insert(id)).collect()
}

fn has_mark(process: &Process, run: &Run) -> bool {
    let environment = fs::read(format!("/proc/{}/environ", process.id)).unwrap_or_default();
    let mark = mark(run, process.session);
    environment
        .split(|&byte| byte == 0)
        .filter_map(|entry| entry.strip_prefix(MARKS_VAR.as_bytes())?.strip_prefix(b"="))
        .flat_map(|marks| marks.split(|&byte| byte == b' '))
        .any(|word| word == mark.as_bytes())
}

fn mark(run: &Run, session: pid_t) -> String {
    format!("{}@{session}", run.id)
}
