//! Signal handling, which depends on the phase of the command.
//!
//! | Phase | A signal |
//! |-|-|
//! | waiting for another run | terminates the process immediately |
//! | running the job | becomes an [`Event`], and is forwarded to the job |
//! | storing the result, or waiting for the reader | terminates the process after the store timeout |

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::{io, thread};

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use parking_lot::Mutex;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::{STORE_TIMEOUT, system};

/// The signals that request termination.
pub const TERMINATING: [i32; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// An event while the job runs.
pub enum Event {
    /// With `is_from_keyboard`, the signal came from the keyboard, so the job has received it too.
    Signal {
        signal: i32,
        is_from_keyboard: bool,
    },
    ChildEnded,
    Resized,
    /// Another command has claimed the key.
    Superseded,
}

pub struct Signals(Arc<Mutex<Option<Sender<Event>>>>);

impl Signals {
    pub fn watch() -> io::Result<Self> {
        // The job must inherit ignored signals, as under `nohup`. Installing a handler would reset
        // them to their default action in the job.
        let passed_on = TERMINATING.into_iter().chain([SIGUSR1, SIGUSR2]);
        let all = passed_on.filter(|it| !system::is_ignored(*it)).chain([SIGCHLD, SIGWINCH]);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(all)?;
        let job = Arc::new(Mutex::new(None::<Sender<Event>>));
        let this = Self(Arc::clone(&job));
        thread::Builder::new().spawn(move || {
            for info in &mut signals {
                let signal = info.si_signo;
                let is_from_keyboard = [SIGINT, SIGQUIT].contains(&signal) && is_from_kernel(&info);
                let event = match signal {
                    SIGCHLD => Event::ChildEnded,
                    SIGWINCH => Event::Resized,
                    _ => Event::Signal { signal, is_from_keyboard },
                };
                let ends = matches!(event, Event::Signal { .. });
                let sent = job.lock().as_ref().map(|job| job.send(event));
                match sent {
                    None if ends => system::terminate_with(signal),
                    Some(Err(_)) if ends => {
                        thread::sleep(STORE_TIMEOUT);
                        system::terminate_with(signal);
                    }
                    _ => {}
                }
            }
        })?;
        Ok(this)
    }

    /// Delivers signals as events until the receiver is dropped.
    pub fn send_to(&self, job: Sender<Event>) {
        *self.0.lock() = Some(job);
    }
}

fn is_from_kernel(info: &libc::siginfo_t) -> bool {
    // This value is specific to Linux. Elsewhere, a job receives keyboard signals twice.
    const SI_KERNEL: i32 = 0x80;
    info.si_code == SI_KERNEL
}
