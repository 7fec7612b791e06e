//! Remembers whether a server keeps its records in a crash.
//!
//! Each login reads the server's setting, so a durable server costs no request. After a login that
//! has not confirmed the setting, each check asks again, so a program resumes as soon as the setting
//! has changed.
//!
//! A claim may be the first request after a restart, and log in by itself. A table therefore repeats
//! the check when the claim is granted, which covers the connection that has sent it.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::error::{Error, ErrorKind};

// The state is 0 before the first login.
const DURABLE: u8 = 1;
const VOLATILE: u8 = 2;

#[derive(Default)]
pub(in crate::store) struct Durability(AtomicU8);

impl Durability {
    /// Records what a login has found. A durable login does not overrule a volatile one, whose
    /// connection may have sent a claim.
    pub fn record_login(&self, is_durable: bool) {
        self.0.fetch_max(if is_durable { DURABLE } else { VOLATILE }, Ordering::Relaxed);
    }

    pub fn is_confirmed(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DURABLE
    }

    /// Records that the server has answered a check with a durable setting.
    pub fn confirm(&self) {
        self.0.store(DURABLE, Ordering::Relaxed);
    }
}

/// Creates the error of a failed check. `finding` describes the server.
pub(in crate::store) fn rejection(finding: &str, remedy: &str) -> Error {
    let detail = format!(
        "{finding}, so a crash may lose keys, and at_most_once would repeat their work. {remedy}. \
         Or accept the risk with ?volatile=allow"
    );
    Error::new(ErrorKind::Invalid, detail)
}
