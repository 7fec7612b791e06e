//! What a signal does, in each part of this process's life.
//!
//! | while | a signal |
//! |-|-|
//! | it waits for another run | ends it at once |
//! | its job runs | is an [`Event`], and goes on to the job |
//! | it stores the result, or waits for its reader | ends it once the store has had its time |

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::{io, thread};

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use parking_lot::Mutex;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::{STORE_TIMEOUT, system};

/// The signals that ask a process to end.
pub const ENDING: [i32; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// What happens while a job runs.
pub enum Event {
    /// `is_typed`: it comes from the terminal's keys, so the job has got it, too.
    Signal {
        signal: i32,
        is_typed: bool,
    },
    ChildEnded,
    Resized,
    /// The store says that this process doesn't lead any more.
    Overtaken,
}

pub struct Signals(Arc<Mutex<Option<Sender<Event>>>>);

impl Signals {
    pub fn watch() -> io::Result<Self> {
        // What our caller ignores, as `nohup` does, the job has to ignore, too. With a handler here, it wouldn't.
        let passed_on = ENDING.into_iter().chain([SIGUSR1, SIGUSR2]);
        let all = passed_on.filter(|it| !system::is_ignored(*it)).chain([SIGCHLD, SIGWINCH]);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(all)?;
        let job = Arc::new(Mutex::new(None::<Sender<Event>>));
        let this = Self(Arc::clone(&job));
        thread::Builder::new().spawn(move || {
            for about in &mut signals {
                let signal = about.si_signo;
                let is_typed = [SIGINT, SIGQUIT].contains(&signal) && is_from_kernel(&about);
                let event = match signal {
                    SIGCHLD => Event::ChildEnded,
                    SIGWINCH => Event::Resized,
                    _ => Event::Signal { signal, is_typed },
                };
                let ends = matches!(event, Event::Signal { .. });
                let sent = job.lock().as_ref().map(|job| job.send(event));
                match sent {
                    None if ends => system::die_by(signal),
                    Some(Err(_)) if ends => {
                        thread::sleep(STORE_TIMEOUT);
                        system::die_by(signal);
                    }
                    _ => {}
                }
            }
        })?;
        Ok(this)
    }

    /// From now on signals are events, until their receiver is dropped.
    pub fn send_to(&self, job: Sender<Event>) {
        *self.0.lock() = Some(job);
    }
}

fn is_from_kernel(about: &libc::siginfo_t) -> bool {
    const SI_KERNEL: i32 = 0x80; // Linux; elsewhere a job gets such a signal twice
    about.si_code == SI_KERNEL
}
