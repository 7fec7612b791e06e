//! A time limit measures silence. Each time that some kilobytes of a call have arrived, at either end, the call has its time anew.
//!
//! Smaller amounts don't count. So a server that trickles, or that answers "try again" for ever, doesn't keep a call alive.
//!
//! A call may go on over another connection after a long transfer. It stays on its thread, so the thread remembers the new deadline.

use std::cell::Cell;
use std::time::{Duration, Instant};

pub(in crate::store) use self::system::SystemSocket;

/// So many bytes show that a transfer goes on.
const PIECE: usize = 4 << 10;

/// How often a call that waits looks whether its bytes arrive: the system wakes nobody for that.
pub(in crate::store) const LOOK: Duration = Duration::from_millis(200);

thread_local! {
    /// The last deadline that a transfer of this thread has put off, and until when.
    static PUT_OFF: Cell<Option<(Instant, Instant)>> = const { Cell::new(None) };
}

/// When the call with this deadline ends, after the transfers that it has made so far.
pub(in crate::store) fn put_off(deadline: Instant) -> Instant {
    PUT_OFF.get().filter(|(given, _)| *given == deadline).map_or(deadline, |(_, until)| until)
}

/// The call that would have ended at `end` has `until` then. `end` may have been put off before.
pub(in crate::store) fn put_off_until(end: Instant, until: Instant) {
    let earlier = PUT_OFF.get().filter(|(_, before)| *before == end);
    PUT_OFF.set(Some((earlier.map_or(end, |(given, _)| given), until)));
}

/// The bytes of one call over one connection.
pub(in crate::store) struct Flow {
    /// As the caller gave it. It tells one call from the next.
    deadline: Instant,
    until: Instant,
    /// How long the server may be silent.
    patience: Duration,
    /// Bytes that the system has taken, and that the other end may not have yet.
    on_their_way: usize,
    /// Bytes that have arrived since the last whole piece.
    arrived: usize,
    has_flowed: bool,
}

impl Flow {
    pub fn new(deadline: Instant) -> Self {
        let until = put_off(deadline);
        let patience = until.saturating_duration_since(Instant::now());
        Self { deadline, until, patience, on_their_way: 0, arrived: 0, has_flowed: false }
    }

    /// The next bytes are those of the call with this deadline.
    pub fn end_by(&mut self, deadline: Instant) {
        if deadline == self.deadline {
            self.until = self.until.max(put_off(deadline));
        } else {
            *self = Self::new(deadline);
        }
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// When the call ends if nothing more arrives.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Whether a piece of this call has arrived. Then no firewall has forgotten the connection.
    pub fn has_flowed(&self) -> bool {
        self.has_flowed
    }

    pub fn wrote(&mut self, bytes: usize) {
        self.on_their_way += bytes;
    }

    /// Asks the system how much the other end has acknowledged. A send buffer holds megabytes, which a slow line needs a minute for.
    pub fn look(&mut self, socket: &(impl SystemSocket + ?Sized)) {
        if self.on_their_way > 0 && self.on_their_way + self.arrived >= PIECE {
            let acknowledged = self.on_their_way.saturating_sub(system::unacknowledged(socket));
            self.on_their_way -= acknowledged;
            self.arrived(acknowledged);
        }
    }

    pub fn arrived(&mut self, bytes: usize) {
        self.arrived += bytes;
        if self.arrived < PIECE {
            return;
        }
        let until = self.until.max(Instant::now() + self.patience);
        put_off_until(self.until, until);
        (self.until, self.arrived, self.has_flowed) = (until, 0, true);
    }
}

#[cfg(target_os = "linux")]
mod system {
    pub(in crate::store) use std::os::fd::AsRawFd as SystemSocket;

    #[allow(unsafe_code)] // neither the standard library nor socket2 has this call
    pub(super) fn unacknowledged(socket: &(impl SystemSocket + ?Sized)) -> usize {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the socket is open while it is borrowed, and this request writes one int, or fails and writes nothing.
        unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        usize::try_from(bytes).unwrap_or(0)
    }
}

/// What the system has taken counts as arrived.
#[cfg(not(target_os = "linux"))]
mod system {
    pub(in crate::store) trait SystemSocket {}

    impl<T> SystemSocket for T {}

    pub(super) fn unacknowledged(_: &(impl SystemSocket + ?Sized)) -> usize {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call that has an hour, of which all but a minute has passed.
    fn late_in_a_call() -> (Flow, Instant) {
        let deadline = Instant::now() + Duration::from_secs(60);
        (Flow { patience: Duration::from_secs(3600), ..Flow::new(deadline) }, deadline)
    }

    #[test]
    fn only_a_whole_piece_of_one_call_gives_time() {
        let (mut flow, deadline) = late_in_a_call();
        flow.arrived(PIECE - 1);
        assert_eq!(flow.until(), deadline);
        let next = deadline + Duration::from_secs(1);
        flow.end_by(next);
        flow.arrived(PIECE - 1);
        assert_eq!((flow.until(), flow.has_flowed()), (next, false));
        flow.arrived(1);
        assert!(flow.has_flowed());
    }

    #[test]
    fn the_rest_of_a_call_has_the_new_time_on_any_connection() {
        let (mut flow, deadline) = late_in_a_call();
        flow.arrived(PIECE);
        assert!(flow.until() > deadline + Duration::from_secs(3000));
        let mut opened = Flow::new(put_off(deadline));
        opened.arrived(PIECE);
        assert_eq!(Flow::new(deadline).until(), opened.until());
        let other = deadline + Duration::from_secs(1);
        assert_eq!(put_off(other), other);
    }
}
