//! Exit codes and messages of `run` itself. The codes 124 to 127 have the same meaning as for
//! `timeout` and `env`. The codes 120 to 123 were chosen because few programs use them.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use super::options::Options;

pub const WAIT_TIMEOUT: u8 = 120;
pub const STORE_UNAVAILABLE: u8 = 121;
pub const UNKNOWN: u8 = 122;
pub const SUPERSEDED: u8 = 123;
pub const TIME_LIMIT: u8 = 124;
pub const OWN_ERROR: u8 = 125;
pub const CANNOT_START: u8 = 126;
pub const NOT_FOUND: u8 = 127;

/// Returns the exit code that a shell reports for a process killed by `signal`.
pub fn by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// The exit code and message of a command that does not end with its own job's code.
pub struct Exit {
    code: u8,
    why: Option<String>,
}

impl Exit {
    pub fn new(code: u8, why: impl Display) -> Self {
        Self { code, why: Some(why.to_string()) }
    }

    /// Creates an exit without a message, for example to pass on the exit code of a run in another
    /// process.
    pub fn silent(code: u8) -> Self {
        Self { code, why: None }
    }

    pub fn own(why: impl Display) -> Self {
        Self::new(OWN_ERROR, why)
    }

    /// Creates the exit that replaces a success if stdout holds the output of two runs.
    pub fn mixed_stdout() -> Self {
        Self::own(
            "stdout begins with the output of a run that has no result. The job then ran again \
             and exited with 0; add 2>&1 or --no-capture if only that code matters",
        )
    }

    pub fn code(&self) -> u8 {
        self.code
    }

    /// Prints the message, and returns the exit code.
    pub fn report(self) -> u8 {
        self.why.inspect(|why| notify(why));
        self.code
    }
}

impl From<io::Error> for Exit {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // A reader that closes early, as in `| head`, needs no message.
            io::ErrorKind::BrokenPipe => Self::silent(by_signal(libc::SIGPIPE)),
            _ => Self::own(error),
        }
    }
}

/// Returns whether to print progress messages. Under cron, any output would become an email.
pub fn is_interactive(options: &Options) -> bool {
    options.verbose || io::stderr().is_terminal()
}

pub fn message(text: impl Display) -> String {
    format!("onceflight run: {text}\n")
}

/// Prints a message on stderr. Errors are ignored, so a closed stderr does not stop the job.
pub fn notify(text: impl Display) {
    let _ = io::stderr().write_all(message(text).as_bytes());
}
