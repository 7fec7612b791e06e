//! Incarnation numbers, which identify a registration uniquely even after a restore from a backup.
//!
//! The table counts registrations. After a restore, the counter repeats the values that were issued
//! between the backup and the restore. An incarnation therefore combines the count with a tag
//! derived from the client name and nonce.
//!
//! A stored log may use only plain counts, and applying it again must have the same effect. The log
//! itself therefore determines the numbering scheme:
//!
//! | [`Numbering`] | The log contains | `register` returns | Clients may send |
//! |-|-|-|-|
//! | `New` | no request yet | tagged | tagged, or count |
//! | `Counted` | only untagged requests | count | tagged, or count |
//! | `Tagged` | a tagged request, or `upgrade` | tagged | tagged, or a count issued earlier |

use super::SEQUENTIAL;
use super::client::{Session, TAG_BITS};
use crate::error::{Error, ErrorKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Numbering {
    New,
    Counted,
    Tagged {
        /// The highest count that may have been issued as an untagged incarnation.
        after: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Incarnations {
    /// Number of registrations so far.
    pub count: u64,
    pub numbering: Numbering,
}

impl Incarnations {
    /// Returns the incarnation to report to the session's client.
    pub fn issued(&self, session: &Session) -> u64 {
        match self.numbering {
            Numbering::Counted => session.count,
            Numbering::New | Numbering::Tagged { .. } => session.incarnation,
        }
    }

    /// Checks that the incarnation in a log entry refers to `session`. Implicit requests use 0.
    #[inline]
    pub fn check(&self, session: &Session, requested: u64) -> Result<(), Error> {
        match requested {
            it if it == session.incarnation => Ok(()),
            it if it == session.count && self.accepts_count(it) => Ok(()),
            0 if session.nonce.is_none() => Ok(()),
            SEQUENTIAL => Ok(()),
            it if self.count_of(it) < session.count => Err(ErrorKind::Fenced.into()),
            _ => Err(ErrorKind::Expired.into()),
        }
    }

    #[inline]
    fn accepts_count(&self, count: u64) -> bool {
        match self.numbering {
            Numbering::New | Numbering::Counted => true,
            Numbering::Tagged { after } => count <= after,
        }
    }

    /// Extracts the registration count from a tagged or untagged incarnation.
    fn count_of(&self, incarnation: u64) -> u64 {
        match incarnation >> TAG_BITS {
            0 => incarnation,
            _ if incarnation <= self.count => incarnation,
            count => count,
        }
    }

    /// Updates the numbering scheme from the incarnation in a log entry for `session`.
    #[inline]
    pub fn observe(&mut self, session: &Session, requested: u64) {
        match self.numbering {
            Numbering::Tagged { .. } => {}
            _ if requested == session.incarnation => self.upgrade(),
            Numbering::New => self.numbering = Numbering::Counted,
            Numbering::Counted => {}
        }
    }

    pub fn upgrade(&mut self) {
        if !matches!(self.numbering, Numbering::Tagged { .. }) {
            self.numbering = Numbering::Tagged { after: self.count };
        }
    }
}
