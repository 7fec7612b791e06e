//! A key recovers from work that hangs, although all callers have the same timeout, which also ends
//! their work.
//!
//! The clock is simulated, and advances only when every caller waits or leads, so the results don't
//! depend on the machine.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::thread;
use std::time::Instant;

use onceflight::Begin;
use test_support::polled::{Remote, Task, work};

use crate::support::*;

/// The timeout of each caller, in ticks of the simulated clock.
const TIMEOUT: u32 = 100;

/// The durations of healthy work, in ticks.
const WORK_TIMES: [u32; 2] = [10, 90];

/// The ticks between two arrivals of callers.
const INTERVALS: [u32; 2] = [1, 7];

/// The trouble, and the most timeouts and executions that may pass until a caller is answered.
const GRID: [(Trouble, u32, u32); 7] = [
    (Trouble::Hangs(0), 0, 1),
    (Trouble::Hangs(1), 1, 3),
    (Trouble::Hangs(2), 1, 3),
    (Trouble::Hangs(3), 2, 5),
    (Trouble::Hangs(6), 3, 7),
    (Trouble::Outage(TIMEOUT / 2), 1, 3),
    (Trouble::Outage(4 * TIMEOUT + TIMEOUT / 2), 5, 11),
];

#[derive(Clone, Copy, Debug)]
enum Trouble {
    /// This many executions in a row hang.
    Hangs(u32),
    /// Every execution that starts before this time hangs.
    Outage(u32),
}

/// A call whose output is its lead. Dropping that output abandons the lead.
type Call<'t> = Task<'t, Box<dyn Send + 't>>;

struct Follower<'t> {
    call: Call<'t>,
    deadline: u32,
}

struct Leader<'t> {
    _lead: Box<dyn Send + 't>,
    deadline: u32,
    /// The time at which the work ends, unless it hangs.
    done_at: Option<u32>,
}

/// Waits until a follower has become the leader, and returns its deadline and its lead.
fn next_leader<'t>(followers: &mut VecDeque<Follower<'t>>) -> (u32, Box<dyn Send + 't>) {
    let start = Instant::now();
    loop {
        let mut calls = followers.iter_mut().enumerate();
        if let Some((index, lead)) =
            calls.find_map(|(index, follower)| Some((index, follower.call.step()?)))
        {
            return (followers.remove(index).unwrap().deadline, lead);
        }
        assert!(start.elapsed() < MAX_WAIT, "no follower has received the lead");
        thread::yield_now();
    }
}

/// Returns the number of executions until one succeeds, or `None` if none does by the time `limit`.
fn simulate<'t>(
    begin: impl Fn() -> Call<'t>,
    trouble: Trouble,
    work_time: u32,
    interval: u32,
    limit: u32,
) -> Option<u32> {
    let mut followers = VecDeque::new();
    let mut leader: Option<Leader<'_>> = None;
    let mut executions = 0;
    for now in 0..=limit {
        if leader.as_ref().is_some_and(|leader| leader.done_at == Some(now)) {
            return Some(executions);
        }
        followers.retain(|follower: &Follower<'_>| follower.deadline > now);
        if now % interval == 0 {
            let mut call = begin();
            if leader.is_some() {
                assert!(call.step().is_none(), "the caller must join the queue");
            }
            followers.push_back(Follower { call, deadline: now + TIMEOUT });
        }
        drop(leader.take_if(|leader| leader.deadline == now));
        if leader.is_none() {
            let (deadline, lead) = next_leader(&mut followers);
            let hangs = match trouble {
                Trouble::Hangs(count) => executions < count,
                Trouble::Outage(end) => now < end,
            };
            leader = Some(Leader {
                _lead: lead,
                deadline,
                done_at: (!hangs).then_some(now + work_time),
            });
            executions += 1;
        }
    }
    None
}

/// Checks every cell of the grid on its own key. `begin` starts a call for a key.
fn check_grid<'t>(begin: impl Fn(String) -> Call<'t>) {
    for (trouble, timeouts, max_executions) in GRID {
        for work_time in WORK_TIMES {
            for interval in INTERVALS {
                let cell = format!("{trouble:?}, work of {work_time}, arrivals every {interval}");
                let limit = timeouts * (TIMEOUT + interval) + work_time;
                let executions =
                    simulate(|| begin(cell.clone()), trouble, work_time, interval, limit);
                let is_met = executions.is_some_and(|executions| executions <= max_executions);
                assert!(is_met, "{cell}: recovered after {executions:?} executions");
            }
        }
    }
}

/// Polls a scoped call until its work has started. The call then stands for the lead, because
/// dropping the call must abandon it.
fn scoped<'t, T: 't + Send>(work: Remote<T>, call: impl Future + Send + 't) -> Call<'t> {
    Task::new(async move {
        let mut call = Box::pin(call);
        poll_fn(|cx| {
            assert!(call.as_mut().poll(cx).is_pending(), "the work never ends");
            if work.polls() > 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        Box::new(call) as _
    })
}

#[test]
fn key_recovers_in_memory() {
    let table = &Table::builder().offer(LONG).build();
    check_grid(|key| {
        Task::new(async move {
            let Ok(Begin::Lead(lead)) = table.begin_async(&key).await else { panic!("no lead") };
            Box::new(lead) as _
        })
    });
}

#[test]
fn key_recovers_from_cancelled_scoped_calls() {
    let table = &Table::builder().offer(LONG).build();
    check_grid(|key| {
        let (remote, work) = work();
        scoped(remote, async move { table.run_async_scoped(&key, work).await })
    });
}

#[cfg(feature = "store")]
#[test]
fn key_recovers_over_a_store() {
    use onceflight::IdempotencyTable;
    use onceflight::asynchronous::StoreBegin;
    use onceflight::store::MemoryStore;

    let table = &IdempotencyTable::over(std::sync::Arc::new(MemoryStore::new())).unwrap();
    check_grid(|key| {
        Task::new(async move {
            let begun = table.request(&key).begin_async().await;
            let Ok(StoreBegin::Lead(lead)) = begun else { panic!("no lead") };
            Box::new(lead) as _
        })
    });
}

#[cfg(feature = "store")]
#[test]
fn key_recovers_from_cancelled_scoped_calls_over_a_store() {
    use onceflight::IdempotencyTable;
    use onceflight::store::MemoryStore;

    let table = IdempotencyTable::over(std::sync::Arc::new(MemoryStore::new())).unwrap();
    check_grid(|key| {
        let (remote, work) = work();
        scoped(remote, table.run_async_scoped(&key, work))
    });
}
