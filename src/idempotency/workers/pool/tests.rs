use super::*;

/// The worker sends a lead's heartbeats even if the process can start no further thread.
#[test]
fn start_reserves_the_timer_thread_and_one_worker() {
    let pool = WorkerPool::default();
    for _ in 0..2 {
        pool.start().unwrap();
        assert_eq!(pool.0.state.lock().live_threads, 2);
    }
    pool.close();
}

#[test]
fn claims_get_fewer_workers_while_saves_have_a_backlog() {
    for (backlog, expected) in [(0, 16), (16, 8), (48, 4), (1000, 1)] {
        let mut state = State::default();
        for (lane, count) in [(Lane::Settle, 16 + backlog), (Lane::Claim, 100)] {
            (0..count).for_each(|_| state.push(lane, Job(None, Box::new(|| ()))));
        }
        let started = std::iter::from_fn(|| state.next());
        assert_eq!(started.filter(|(lane, _)| *lane == Lane::Claim).count(), expected);
    }
}

#[test]
fn overload_ends_with_the_backlog_of_claims() {
    let (timeout, now) = (Duration::from_secs(5), 1);
    let mut state = State::default();
    let push_claim = |state: &mut State| state.push(Lane::Claim, Job(None, Box::new(|| ())));
    for _ in 0..Lane::Claim.max_concurrency() {
        state.overload.record(timeout, now);
        push_claim(&mut state);
        assert!(!state.overload.rejects(timeout, now, now));
    }
    state.overload.record(timeout, now);
    push_claim(&mut state);
    assert!(state.overload.rejects(timeout, now, now));
}

#[test]
fn batch_of_claims_waits_for_a_backlog_of_saves() {
    for (saves, may_claim) in [(3, true), (4, false)] {
        let mut state = State::default();
        (0..saves).for_each(|_| state.push(Lane::SettleBatch(0), Job(None, Box::new(|| ()))));
        state.push(Lane::ClaimBatch(0), Job(None, Box::new(|| ())));
        let mut started = std::iter::from_fn(|| state.next());
        assert_eq!(started.any(|(lane, _)| lane == Lane::ClaimBatch(0)), may_claim);
    }
}

#[test]
fn claims_form_no_batches_while_many_single_saves_wait() {
    let pool = WorkerPool::default();
    let push = |lane| pool.0.state.lock().push(lane, Job(None, Box::new(|| ())));
    push(Lane::ClaimBatch(0));
    (0..MAX_WAITING_SAVES).for_each(|_| push(Lane::Settle));
    assert!(pool.batches_claims(0));
    push(Lane::Settle);
    assert!(!pool.batches_claims(0));
}

#[test]
fn tasks_of_a_lead_wait_for_its_turn() {
    let pool = WorkerPool::default();
    let (sender, order) = std::sync::mpsc::channel();
    let turn = pool.take_turn(7).unwrap();
    assert!(pool.take_turn(7).is_none());
    let later = sender.clone();
    pool.run_for_lead(7, move || later.send("later").unwrap()).unwrap();
    turn.run_first(Box::new(move || sender.send("first").unwrap()));
    assert_eq!(order.iter().collect::<Vec<_>>(), ["first", "later"]);
    pool.wait_for_settles(NEVER);
    pool.close();
}
