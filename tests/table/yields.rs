//! A waiting thread sleeps without yielding first, because a yield takes milliseconds on a busy
//! core. These tests count the yields instead of measuring that delay.

use std::cell::Cell;
use std::thread;

use onceflight::session::{Node, SessionRequest, SessionTable};
use onceflight::{Error, ErrorKind};

use crate::support::*;

/// A contended lock may yield too, so each test has several attempts.
const ATTEMPTS: usize = 10;

thread_local!(static YIELDS: Cell<usize> = const { Cell::new(0) });

// SAFETY: This function replaces the C library's, and has the same signature and effect.
#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> libc::c_int {
    YIELDS.set(YIELDS.get() + 1);
    // SAFETY: The system call has no arguments, and cannot fail.
    unsafe { libc::syscall(libc::SYS_sched_yield) };
    0
}

fn always_yields(call: impl Fn()) -> bool {
    (0..ATTEMPTS).all(|_| {
        YIELDS.set(0);
        call();
        YIELDS.get() > 0
    })
}

#[test]
fn yields_are_counted() {
    assert!(always_yields(thread::yield_now));
}

#[test]
fn follower_does_not_yield() {
    let table = Table::new();
    assert!(!always_yields(|| {
        let _expiring = table.request("key").lease(SHORT).begin().lead();
        table.begin("key").lead().complete(1).unwrap();
    }));
}

#[test]
fn proposer_of_a_session_does_not_yield() {
    let node = Node::new(SessionTable::builder().build().unwrap());
    let request = SessionRequest::implicit(b"client", 1);
    assert!(!always_yields(|| {
        let unapplied = node.submit(&request, SHORT, || Ok::<(), Error>(()));
        assert_eq!(ErrorKind::Timeout, kind(unapplied));
    }));
}
