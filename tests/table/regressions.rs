//! Regression tests. Those for memory use are in `tests/memory.rs`, and those for events and
//! deadlines in `ffi-tests/c`.

use std::hash::{BuildHasherDefault, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use onceflight::{Begin, Builder, DedupTable, ErrorKind, Follower, Lead, OnLeaseExpired, TryBegin};

use crate::support::*;

fn hold_builder() -> Builder<String, u64> {
    DedupTable::builder().on_lease_expired(OnLeaseExpired::Hold).completed_ttl(LONG)
}

/// Waits until the follower is offered the lead, without accepting it.
fn await_offer(follower: &mut Follower<'_, String, u64>) {
    follower.receiver().recv_timeout(MAX_WAIT).expect("the lead is offered");
}

/// Returns an expired lead and the follower that it has been offered to.
fn expired_lead_with_offer(table: &Table) -> (Lead<'_, String, u64>, Follower<'_, String, u64>) {
    let late = table.request("k").lease(LONG).begin().lead();
    let mut offered = follower(table.request("k").lease(LONG).recover().try_begin());
    late.renew(Duration::ZERO).unwrap();
    await_offer(&mut offered);
    (late, offered)
}

#[test]
fn accepted_offer_supersedes_expired_leader() {
    let table = Table::new();
    let (late, mut offered) = expired_lead_with_offer(&table);
    let fence = late.fence();
    let successor = offered.wait_timeout(MAX_WAIT).lead();
    assert_eq!(2, successor.attempt());
    assert!(successor.fence() > fence);
    assert_eq!(ErrorKind::Stale, kind(late.renew(LONG)));
    let refused = late.complete(1).unwrap_err();
    assert_eq!((ErrorKind::Stale, 1), (refused.error.kind(), refused.value));
    successor.complete(2).unwrap();
    assert_eq!(1, table.stats().takeovers);
}

#[test]
fn renewal_withdraws_offer_and_keeps_queue_position() {
    let table = Table::new();
    let (late, mut first) = expired_lead_with_offer(&table);
    let mut second = follower(table.try_begin("k"));
    late.renew(LONG).unwrap();
    wait_for_followers(&table, 2);
    assert_eq!(ErrorKind::Timeout, kind(first.wait_timeout(Duration::ZERO)));
    late.cancel().unwrap();
    let lead = first.wait_timeout(MAX_WAIT).lead();
    assert_eq!(2, lead.attempt());
    lead.complete(2).unwrap();
    assert_eq!(2, second.wait_timeout(MAX_WAIT).shared());
}

#[test]
fn lead_renewed_during_offer_is_offered_again_after_expiry() {
    let table = Table::new();
    let (late, mut offered) = expired_lead_with_offer(&table);
    late.renew(LONG).unwrap();
    // The notification of the first offer must not be mistaken for the second.
    assert_eq!(ErrorKind::Timeout, kind(offered.wait_timeout(Duration::ZERO)));
    late.renew(Duration::ZERO).unwrap();
    await_offer(&mut offered);
    assert_eq!(2, offered.wait_timeout(MAX_WAIT).lead().attempt());
    assert_eq!(ErrorKind::Stale, late.complete(1).unwrap_err().error.kind());
}

/// The previous leader's expired lease must not hide the expiry of the offer.
#[test]
fn follower_that_joins_during_offer_leads_after_it_expires() {
    for doubled in 0.. {
        let table = Table::builder().offer(SHORT * 2_u32.pow(doubled)).build();
        let (late, offered) = expired_lead_with_offer(&table);
        // On a machine that stalls, the offer may expire before the follower joins.
        let Ok(TryBegin::Follower(mut behind)) = table.try_begin("k") else { continue };
        assert_eq!(2, behind.wait_timeout(MAX_WAIT).lead().attempt());
        drop((late, offered));
        return;
    }
}

#[test]
fn under_hold_expired_leader_completes_during_recovery_offer() {
    let table = hold_builder().completed_ttl(LONG).build();
    let (late, mut offered) = expired_lead_with_offer(&table);
    assert_eq!(ErrorKind::Unknown, kind(table.begin_timeout("k", Duration::ZERO)));
    late.complete(1).unwrap();
    assert_eq!(1, offered.wait_timeout(MAX_WAIT).shared());
    assert_eq!(1, table.begin("k").replayed());
}

/// A cancellation shows that the work had no effect, so the key is no longer blocked.
#[test]
fn under_hold_late_cancel_unblocks_key_during_recovery_offer() {
    let table = hold_builder().build();
    let (late, mut offered) = expired_lead_with_offer(&table);
    late.cancel().unwrap();
    let mut plain = follower(table.try_begin("k"));
    offered.wait_timeout(MAX_WAIT).lead().complete(2).unwrap();
    assert_eq!(2, plain.wait_timeout(MAX_WAIT).shared());
}

/// Queued followers fail when the offer expires, without waiting for another call.
#[test]
fn under_hold_expired_recovery_offer_fails_followers() {
    let table = hold_builder().offer(SHORT).build();
    let lead = table.begin("k").lead();
    let recovering = follower(table.request("k").recover().try_begin());
    let mut plain = follower(table.try_begin("k"));
    lead.abandon().unwrap();
    assert_eq!(ErrorKind::Unknown, kind(plain.wait_timeout(MAX_WAIT)));
    assert_eq!(0, table.stats().waiting);
    assert_eq!(2, table.request("k").recover().begin().lead().attempt());
    drop(recovering);
}

/// A response whose destructor panics.
struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        assert!(std::thread::panicking(), "the bomb goes off");
    }
}

/// Orders keys by shard, so that the first key's shard is closed first.
#[derive(Default)]
struct ShardOrderHasher(u64);

impl Hasher for ShardOrderHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64");
    }
    fn write_u64(&mut self, key: u64) {
        self.0 = key << 32;
    }
    fn finish(&self) -> u64 {
        self.0
    }
}

#[test]
fn close_wakes_followers_despite_value_destructor_panic() {
    let table: DedupTable<u64, Dropped, _> = DedupTable::builder()
        .completed_ttl(LONG)
        .hasher(BuildHasherDefault::<ShardOrderHasher>::default())
        .build();
    let Ok(Begin::Lead(lead)) = table.begin(&0) else { panic!("a vacant key is led") };
    assert!(lead.complete(Arc::new(PanicsOnDrop)).is_ok());
    let keys = 1..8;
    let leads: Vec<_> = keys.clone().map(|key| table.begin(&key)).collect();
    let followers: Vec<_> = keys.map(|key| table.try_begin(&key)).collect();

    let closed = catch_unwind(AssertUnwindSafe(|| table.close()));
    assert!(closed.is_err(), "the bomb went off inside");
    for following in followers {
        let Ok(onceflight::TryBegin::Follower(mut follower)) = following else {
            panic!("expected a follower")
        };
        assert_eq!(ErrorKind::Closed, kind(follower.wait_timeout(Duration::ZERO)));
    }
    assert_eq!(ErrorKind::Closed, kind(table.begin(&9)));
    drop(leads);
}

/// A key whose destructor panics once it is armed.
#[derive(Clone, Debug)]
struct PanickingKey(u64, Arc<AtomicBool>);

impl PartialEq for PanickingKey {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for PanickingKey {}

impl std::hash::Hash for PanickingKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl Drop for PanickingKey {
    fn drop(&mut self) {
        if self.1.swap(false, Ordering::Relaxed) {
            resume_unwind(Box::new("broken"));
        }
    }
}

/// A panicking key destructor must not leave the followers of later keys waiting.
#[test]
fn close_wakes_followers_despite_key_destructor_panic() {
    let table: DedupTable<PanickingKey, u64, _> =
        DedupTable::builder().hasher(BuildHasherDefault::<ShardOrderHasher>::default()).build();
    let armed = Arc::new(AtomicBool::new(false));
    let key = |number| PanickingKey(number, Arc::clone(&armed));
    drop(table.begin(&key(0)).unwrap()); // `close` drops this abandoned flight.
    let _lead = table.begin(&key(1)).unwrap();
    let Ok(onceflight::TryBegin::Follower(mut follower)) = table.try_begin(&key(1)) else {
        panic!("it is in flight")
    };
    armed.store(true, Ordering::Relaxed);
    assert!(catch_unwind(AssertUnwindSafe(|| table.close())).is_err(), "no key was dropped");
    assert_eq!(ErrorKind::Closed, kind(follower.wait_timeout(Duration::ZERO)));
}

/// The child cannot publish the result, because the followers belong to the parent.
#[cfg(unix)]
#[test]
fn run_that_returns_in_forked_child_is_superseded() {
    use onceflight::Role;

    // The code is nonzero, because a child that exits early may return 0.
    const OVERTAKEN: i32 = 42;
    let table = Table::new();
    let mut child = -1;
    let outcome = table.run("k", || {
        // SAFETY: The child calls only `_exit` and the table, which takes no lock after a fork.
        child = unsafe { libc::fork() };
        1
    });
    let role = outcome.map(|outcome| outcome.role);
    if child == 0 {
        let status = if matches!(role, Ok(Role::Overtaken)) { OVERTAKEN } else { 1 };
        // SAFETY: `_exit` runs no handlers that could need the parent's threads.
        unsafe { libc::_exit(status) };
    }
    assert!(child > 0 && matches!(role, Ok(Role::Led)));
    let mut status = -1;
    // SAFETY: The process is this test's child, and the status is a valid pointer.
    assert_eq!(child, unsafe { libc::waitpid(child, &raw mut status, 0) });
    assert!(libc::WIFEXITED(status));
    assert_eq!(OVERTAKEN, libc::WEXITSTATUS(status), "what the child says");
}

/// The program's signal handlers must run only on its own threads.
#[cfg(target_os = "linux")]
#[test]
fn background_threads_block_signals() {
    use std::fs::read_to_string;

    let table = Table::builder().completed_ttl(LONG).build();
    table.begin("k").lead().complete(1).unwrap();
    let late = table.request("l").lease(LONG).begin().lead();
    let _behind = follower(table.try_begin("l"));
    // The timer and reaper threads set their own names once they have started.
    let own = || -> Vec<String> {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let statuses = tasks.filter_map(|task| read_to_string(task.path().join("status")).ok());
        statuses.filter(|status| status.starts_with("Name:\tonceflight-")).collect()
    };
    wait_until("the table's threads", || own().len() >= 2);
    for status in own() {
        let blocked = status.lines().find_map(|line| line.strip_prefix("SigBlk:\t")).unwrap();
        let blocked = u64::from_str_radix(blocked, 16).unwrap();
        // SIGKILL, SIGSTOP and the C library's internal signals cannot be blocked. Those are 32 and
        // 33 in glibc, and also 34 in musl.
        let internal = if cfg!(target_env = "musl") { 0b111 << 31 } else { 0b11 << 31 };
        let blockable = !(1 << 8 | 1 << 18 | internal);
        assert_eq!(blockable, blocked & blockable, "{blocked:x}");
    }
    drop(late);
}

/// One new key must reclaim only one expired flight.
#[test]
fn new_key_reclaims_one_expired_flight() {
    let table = Table::builder().max_in_flight(4).lease(Duration::from_millis(1)).build();
    let late: Vec<_> = ["a", "b", "c", "d"].map(|key| table.begin(key).lead()).into();
    let newcomer = loop {
        match table.request("e").lease(LONG).begin() {
            Ok(Begin::Lead(lead)) => break lead,
            begun => assert_eq!(ErrorKind::Overloaded, kind(begun)),
        }
    };
    let stale = late.into_iter().filter_map(|lead| lead.complete(1).err()).count();
    assert_eq!(1, stale);
    newcomer.cancel().unwrap();
}

#[test]
fn hung_leader_is_reclaimed_after_last_follower_leaves() {
    let table = Table::builder().lease(SHORT).offer(SHORT).max_in_flight(1).build();
    let hung = table.request("a").lease(LONG).begin().lead();
    let follower = follower(table.try_begin("a"));
    hung.renew(SHORT).unwrap();
    // The offer has expired, so a new caller for the key would lead.
    wait_until("the offer", || table.stats().waiting == 0);
    assert_eq!(ErrorKind::Overloaded, kind(table.begin("b")));
    drop(follower);
    wait_until("a permit", || table.begin("b").is_ok());
    drop(hung);
}

#[test]
fn outcome_during_offer_counts_follower_once() {
    let table = Table::builder().lease(SHORT).build();
    let late = table.request("a").lease(LONG).begin().lead();
    let offered = follower(table.try_begin("a"));
    late.renew(SHORT).unwrap();
    wait_until("the offer", || table.stats().waiting == 0);
    late.abandon_with(5).unwrap();
    drop(offered);
    let _lead = table.request("b").lease(LONG).begin().lead();
    let _line = [(); 2].map(|()| follower(table.try_begin("b")));
    assert_eq!(2, table.stats().waiting);
}
