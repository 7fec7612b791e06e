//! Exit codes and messages of our own. 124 to 127 mean what they mean for `timeout` and `env`; few programs use the four below them.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use super::options::Options;

pub const WAIT_TIMEOUT: u8 = 120;
pub const STORE_AWAY: u8 = 121;
pub const UNKNOWN: u8 = 122;
pub const OVERTAKEN: u8 = 123;
pub const TIME_LIMIT: u8 = 124;
pub const OWN_ERROR: u8 = 125;
pub const CANNOT_START: u8 = 126;
pub const NOT_FOUND: u8 = 127;

/// As a shell reports a process that this signal has ended.
pub fn by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// How this process ends without having run the job: its exit code, and what it says.
pub struct Exit {
    code: u8,
    why: Option<String>,
}

impl Exit {
    pub fn new(code: u8, why: impl Display) -> Self {
        Self { code, why: Some(why.to_string()) }
    }

    /// With the exit code of another process's run, for example.
    pub fn silent(code: u8) -> Self {
        Self { code, why: None }
    }

    pub fn own(why: impl Display) -> Self {
        Self::new(OWN_ERROR, why)
    }

    /// Says why, and returns the exit code.
    pub fn report(self) -> u8 {
        self.why.inspect(|why| say(why));
        self.code
    }
}

impl From<io::Error> for Exit {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // As in `| head`, which is no error.
            io::ErrorKind::BrokenPipe => Self::silent(by_signal(libc::SIGPIPE)),
            _ => Self::own(error),
        }
    }
}

/// Returns whether to print progress messages. Under cron, any output would become an email.
pub fn is_watched(options: &Options) -> bool {
    options.verbose || io::stderr().is_terminal()
}

pub fn message(text: impl Display) -> String {
    format!("onceflight run: {text}\n")
}

/// A closed stderr doesn't stop the job.
pub fn say(text: impl Display) {
    let _ = io::stderr().write_all(message(text).as_bytes());
}
