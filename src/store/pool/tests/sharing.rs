//! Calls that share a batch.

use std::sync::Mutex;
use std::thread::ScopedJoinHandle;

use super::*;
use crate::store::RecordId;
use crate::store::api::call_context::{GRACE_PERIOD, Precondition, Trace};
use crate::store::pool::sharing::MIN_SHARE;

const LONG: Duration = Duration::from_secs(60);

/// A call, whose answer is its position in the queue.
#[derive(Clone, Copy)]
struct Call {
    number: usize,
    record: Option<u8>,
    kind: u8,
    len: usize,
    priority: Priority,
    timeout: Duration,
    may_start: bool,
}

const CALL: Call = Call {
    number: 0,
    record: None,
    kind: 0,
    len: 0,
    priority: Priority::Ordinary,
    timeout: LONG,
    may_start: true,
};

impl Precondition for Call {
    fn holds(&self) -> bool {
        self.may_start
    }
}

impl Batchable for Call {
    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        self.record.map(|byte| RecordId([byte; 16])).into_iter()
    }

    fn is_compatible(&self, other: &Self) -> bool {
        self.kind == other.kind
    }
}

type SendBatch<'a> = dyn Fn(&[&Call], Instant) -> Result<Answers<usize>, Error> + Sync + 'a;

/// A pool with one connection, and the calls in each request that it has sent.
struct Server {
    pool: Pool<usize>,
    requests: Mutex<Vec<Vec<usize>>>,
}

#[allow(clippy::unnecessary_wraps, reason = "it is a `SendBatch`")]
fn answer_all(calls: &[&Call], _: Instant) -> Result<Answers<usize>, Error> {
    Ok(calls.iter().map(|call| Some(call.number)).collect())
}

impl Server {
    fn new() -> Self {
        Self { pool: numbered(1), requests: Mutex::default() }
    }

    fn call(&self, call: Call, send_batch: &SendBatch<'_>) -> (Result<usize, Error>, Trace) {
        let deadline = Instant::now() + call.timeout;
        let send_batch = |calls: &[&Call], deadline| {
            let _connection = self.pool.get(deadline)?;
            self.requests.lock().unwrap().push(calls.iter().map(|call| call.number).collect());
            send_batch(calls, deadline)
        };
        let alone = || {
            let _connection = self.pool.get(deadline)?;
            self.requests.lock().unwrap().push(vec![call.number]);
            Ok(call.number)
        };
        let share = || self.pool.share(deadline, call.len, || call, send_batch, alone);
        let traced =
            || call_context::with_precondition(Arc::new(call), || call_context::traced(share));
        call_context::with_priority(call.priority, traced)
    }

    /// Queues the calls in order, and then frees the connection. A call that panics has no outcome.
    fn serve(
        &self,
        calls: &[Call],
        send_batch: &SendBatch<'_>,
    ) -> Vec<Option<(Result<usize, Error>, Trace)>> {
        let held = self.pool.get(test_deadline()).unwrap();
        let outcomes = thread::scope(|scope| {
            let enqueue = |(number, call): (usize, &Call)| {
                let call = Call { number, ..*call };
                let caller = scope.spawn(move || self.call(call, send_batch));
                while self.pool.state.lock().waiters.len() <= number && !caller.is_finished() {
                    thread::yield_now();
                }
                caller
            };
            let callers: Vec<_> = calls.iter().enumerate().map(enqueue).collect();
            drop(held);
            callers.into_iter().map(|caller| caller.join().ok()).collect()
        });
        assert_eq!(self.pool.state.lock().free, 1, "the slot is free again");
        outcomes
    }

    fn requests(&self) -> Vec<Vec<usize>> {
        self.requests.lock().unwrap().clone()
    }
}

/// Checks that each call gets its own answer, and returns the calls in each request. The sender is
/// the last call of its batch.
fn requests_for(calls: &[Call]) -> Vec<Vec<usize>> {
    let server = Server::new();
    for (number, outcome) in server.serve(calls, &answer_all).into_iter().enumerate() {
        assert_eq!(outcome.unwrap().0, Ok(number));
    }
    server.requests()
}

#[test]
fn waiting_calls_share_one_request() {
    assert_eq!(requests_for(&[CALL; 3]), [[1, 2, 0]]);
}

#[test]
fn call_without_company_is_no_batch() {
    let server = Server::new();
    let no_batch: &SendBatch<'_> = &|_, _| panic!("a batch was sent");
    assert_eq!(server.call(CALL, no_batch).0, Ok(0));
    assert!(server.serve(&[CALL], no_batch)[0].is_some());
}

#[test]
fn batch_has_one_request_for_each_record_in_sorted_order() {
    let calls = [7, 9, 7, 3, 9].map(|record| Call { record: Some(record), ..CALL });
    assert_eq!(requests_for(&calls), [vec![3, 0, 1], vec![2, 4]]);
}

#[test]
fn incompatible_requests_have_their_own_batch() {
    let other = Call { kind: 1, ..CALL };
    assert_eq!(requests_for(&[CALL, other, CALL, other]), [[2, 0], [3, 1]]);
}

#[test]
fn heartbeats_go_first_in_their_own_batch() {
    let heartbeat = Call { priority: Priority::Renewal, ..CALL };
    assert_eq!(requests_for(&[CALL, heartbeat, CALL, heartbeat]), [[3, 1], [2, 0]]);
}

#[test]
fn short_timeout_does_not_limit_the_batch_of_other_calls() {
    let hurried = Call { timeout: GRACE_PERIOD * 9 / 10, ..CALL };
    let server = Server::new();
    server.serve(&[CALL, CALL, hurried], &answer_all);
    assert_eq!(server.requests()[0], [1, 0]);
}

#[test]
fn large_request_goes_alone() {
    let large = Call { len: 100 << 10, ..CALL };
    assert_eq!(requests_for(&[CALL, large, CALL]), [vec![2, 0], vec![1]]);
}

#[test]
fn claims_do_not_overtake_a_due_save_in_the_batch_of_another() {
    let save = Call { priority: Priority::URGENT, ..CALL };
    let large_save = Call { len: 100 << 10, ..save };
    let requests = requests_for(&[CALL, CALL, save, large_save, save]);
    assert_eq!(requests, [vec![4, 2], vec![3], vec![1, 0]]);
}

#[test]
fn batch_has_a_size_limit() {
    let requests = requests_for(&[Call { len: 64 << 10, ..CALL }; 20]);
    assert_eq!(requests.iter().map(Vec::len).collect::<Vec<_>>(), [16, 4]);
}

#[test]
fn long_queue_is_split() {
    let requests = requests_for(&[CALL; MAX_MEMBERS + 2]);
    assert_eq!(requests.iter().map(Vec::len).collect::<Vec<_>>(), [MAX_MEMBERS, 2]);
}

#[test]
fn batch_takes_the_share_of_one_connection() {
    for (calls, expected) in [(MIN_SHARE, MIN_SHARE), (4 * MIN_SHARE, 2 * MIN_SHARE)] {
        let server = Server { pool: numbered(2), ..Server::new() };
        let _occupied = server.pool.get(test_deadline()).unwrap();
        server.serve(&vec![CALL; calls], &answer_all);
        assert_eq!(server.requests.lock().unwrap()[0].len(), expected);
    }
}

#[test]
fn member_without_an_answer_makes_its_own_request() {
    let server = Server::new();
    let outcomes = server.serve(&[CALL; 3], &|calls, _| {
        Ok(calls.iter().map(|call| (call.number != 1).then_some(call.number)).collect())
    });
    assert!(outcomes.into_iter().flatten().map(|(answer, _)| answer).eq([0, 1, 2].map(Ok)));
    assert_eq!(server.requests(), [vec![1, 2, 0], vec![1]]);
}

#[test]
fn error_of_a_batch_reaches_no_member_that_has_time() {
    let outcomes = Server::new().serve(&[CALL; 3], &|_, _| Err(Error::store("rejected")));
    assert!(outcomes.into_iter().flatten().map(|(answer, _)| answer).eq([0, 1, 2].map(Ok)));
}

#[test]
fn unreplicated_batch_fails_all_members_and_counts_as_sent() {
    let server = Server::new();
    let outcomes = server.serve(&[CALL; 3], &|_, _| Err(Error::unreplicated("no replica")));
    assert_eq!(server.requests(), [[1, 2, 0]]);
    for (answer, trace) in outcomes.into_iter().map(Option::unwrap) {
        assert!(answer.is_err_and(|error| error.is_unreplicated()) && trace.queued_for.is_some());
    }
}

#[test]
fn batch_ends_at_the_earliest_deadline_and_only_that_member_fails() {
    let early = Call { timeout: GRACE_PERIOD * 5 / 4, ..CALL };
    let time_out: &SendBatch<'_> = &|_, deadline| {
        assert!(deadline <= Instant::now() + early.timeout);
        thread::sleep(deadline.saturating_duration_since(Instant::now()));
        Err(Error::store("no reply"))
    };
    // On a loaded machine, the early call can time out in the queue.
    let attempt = |_| {
        let server = Server::new();
        let outcomes = server.serve(&[CALL, early], time_out);
        (server.requests()[0].len() == 2).then_some(outcomes)
    };
    let outcomes: Vec<_> = (0..10).find_map(attempt).unwrap().into_iter().flatten().collect();
    assert_eq!(outcomes[0].0, Ok(0));
    assert_eq!(outcomes[1].0, Err(Error::store("no reply")));
    assert!(outcomes.iter().all(|(_, trace)| trace.has_timed_out && trace.queued_for.is_some()));
}

#[test]
fn queue_time_of_a_member_ends_when_its_batch_is_sent() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let start = clock::now();
    let outcomes = Server::new().serve(&[CALL; 3], &|calls, deadline| {
        thread::sleep(ROUND_TRIP);
        answer_all(calls, deadline)
    });
    let longest = clock::now() - start - clock::span(ROUND_TRIP);
    for (_, trace) in outcomes.into_iter().flatten() {
        assert!(trace.queued_for.is_some_and(|time| (1..=longest).contains(&time)));
        assert!(!trace.has_timed_out);
    }
}

#[test]
fn call_that_times_out_in_the_queue_was_not_sent() {
    let server = Server::new();
    let _held = server.pool.get(test_deadline()).unwrap();
    let (answer, trace) = server.call(Call { timeout: Duration::ZERO, ..CALL }, &answer_all);
    assert!(answer.is_err() && trace.queued_for.is_none());
    assert!(server.pool.state.lock().waiters.is_empty());
}

#[test]
fn call_whose_precondition_fails_is_not_sent() {
    let stopped = Call { may_start: false, ..CALL };
    let server = Server::new();
    let outcomes = server.serve(&[stopped, CALL, stopped, CALL], &answer_all);
    assert_eq!(server.requests(), [[3, 1]]);
    for (answer, trace) in outcomes.into_iter().flatten().step_by(2) {
        assert_eq!((answer, trace.queued_for), (Err(call_context::stopped()), None));
    }
}

#[test]
fn member_has_a_grace_period_for_its_next_request() {
    let pool = numbered(1);
    let extends_deadline = || {
        let deadline = Instant::now() + GRACE_PERIOD;
        let answer = pool.share(deadline, 0, || CALL, answer_all, || Ok(1));
        (answer == Ok(0)).then(|| extended(deadline) > deadline)
    };
    // On a loaded machine, a call can time out in the queue.
    let attempt = |_| {
        let held = pool.get(test_deadline()).unwrap();
        thread::scope(|scope| {
            let callers = [(); 2].map(|()| scope.spawn(extends_deadline));
            while pool.state.lock().waiters.len() < 2
                && !callers.iter().any(ScopedJoinHandle::is_finished)
            {
                thread::yield_now();
            }
            drop(held);
            callers.map(|caller| caller.join().unwrap()).into_iter().collect::<Option<Vec<_>>>()
        })
    };
    assert_eq!((0..10).find_map(attempt).unwrap(), [true; 2]);
}

#[test]
fn members_outlive_a_sender_that_panics() {
    let outcomes = Server::new().serve(&[CALL; 3], &|_, _| panic!("in a batch"));
    assert!(outcomes[0].is_none());
    for (number, outcome) in outcomes.into_iter().enumerate().skip(1) {
        let (answer, trace) = outcome.unwrap();
        assert_eq!(answer, Ok(number));
        assert!(trace.has_timed_out, "the server may have applied the batch");
    }
}

#[test]
fn sender_without_a_connection_goes_alone() {
    let server = Server::new();
    let held = server.pool.get(test_deadline()).unwrap();
    thread::scope(|scope| {
        for number in 0..3 {
            let server = &server;
            scope.spawn(move || server.call(Call { number, ..CALL }, &answer_all));
            wait_for_waiters(&server.pool, number + 1);
        }
        held.discard();
    });
    assert_eq!(server.requests(), [vec![0], vec![2, 1]]);
}

#[test]
fn call_that_sends_nothing_returns_its_slot() {
    let pool = numbered(1);
    let too_large = || Err(Error::store("too large"));
    assert!(pool.share(test_deadline(), 0, || CALL, answer_all, too_large).is_err());
    assert_eq!(pool.state.lock().free, 1);
}

#[test]
fn forked_child_joins_no_batch() {
    let mut server = Server::new();
    server.pool.state.generation += 1; // Simulate a fork.
    let shared = server.pool.share(test_deadline(), 0, || CALL, answer_all, || Ok(0));
    assert_eq!(shared.unwrap_err().kind(), ErrorKind::Forked);
}
