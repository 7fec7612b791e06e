//! Tests the tables' futures and owned leads, on pollster and tokio.

#[cfg(feature = "tokio")]
mod blocking;

use std::sync::Arc;
use std::sync::mpsc;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use onceflight::asynchronous::{OwnedBegin, StoreBegin, StoreLead};
use onceflight::idempotency::{self, Begin as Begun};
use onceflight::store::{MemoryStore, Response};
use onceflight::{Begin, DedupTable, ErrorKind, IdempotencyTable, TryBegin};

use crate::flaky::{Fault, Flaky, Gate, Operation};
use crate::support::{MAX_WAIT, run, spawn, until};

type Table = DedupTable<String, u32>;

#[test]
fn a_follower_is_a_future() {
    let table = Table::new();
    let Ok(Begin::Lead(lead)) = table.begin("k") else { panic!("a vacant key") };
    let Ok(TryBegin::Follower(follower)) = table.try_begin("k") else { panic!("it is led") };
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| pollster::block_on(follower));
        let also = scope.spawn(|| pollster::block_on(table.begin_async("k")));
        while table.stats().waiting < 2 {
            std::thread::yield_now();
        }
        lead.complete(7).unwrap();
        assert!(matches!(waits.join().unwrap(), Ok(Begin::Shared(7))));
        assert!(matches!(also.join().unwrap(), Ok(Begin::Shared(7))));
    });
}

#[test]
fn dropped_future_leaves_the_queue() {
    let table = Arc::new(Table::new());
    run(async {
        let Ok(OwnedBegin::Lead(lead)) = table.begin_owned("k").await else { panic!() };
        let gone = spawn(table.begin_owned("k"));
        let stays = spawn(table.begin_owned("k"));
        until(|| table.stats().waiting == 2).await;
        gone.abort();
        until(|| table.stats().waiting == 1).await;
        // The remaining follower is now first in the queue.
        lead.cancel().unwrap();
        let Ok(OwnedBegin::Lead(next)) = stays.await.unwrap() else {
            panic!("the follower becomes the leader")
        };
        next.complete(1).unwrap();
    });
    assert_eq!(table.stats().in_flight, 0);
}

#[test]
fn owned_lead_moves_between_tasks_and_outlives_the_table_handle() {
    run(async {
        let table = Arc::new(Table::new());
        let Ok(OwnedBegin::Lead(lead)) = table.begin_owned("k").await else { panic!() };
        let waits = spawn(table.begin_owned("k"));
        until(|| table.stats().waiting == 1).await;
        drop(table);
        assert_eq!((lead.attempt(), lead.followers()), (1, 1));
        lead.set_checkpoint(b"half").unwrap();
        // The task drops the lead without settling it.
        spawn(async move { drop(lead) }).await.unwrap();
        let Ok(OwnedBegin::Lead(next)) = waits.await.unwrap() else {
            panic!("the follower becomes the leader")
        };
        assert_eq!(
            (next.attempt(), next.checkpoint().unwrap().as_deref()),
            (2, Some(&b"half"[..]))
        );
        next.complete_for(3, Duration::ZERO).unwrap();
    });
}

#[test]
fn oversized_value_is_returned_with_its_owned_lead() {
    let table = Table::builder().weigher(|_, value| *value as usize).max_weight(5).build();
    let table = Arc::new(table);
    run(async {
        let Ok(OwnedBegin::Lead(lead)) = table.begin_owned("k").await else { panic!() };
        let refused = lead.complete(6).unwrap_err();
        assert_eq!((refused.error.kind(), refused.value), (ErrorKind::TooLarge, 6));
        refused.lead.expect("it is live").complete(5).unwrap();
    });
}

/// Returns a table whose store the test can delay.
fn keys() -> (IdempotencyTable, Arc<Flaky>) {
    let store = Flaky::over(&MemoryStore::new());
    (IdempotencyTable::over(store.clone()).unwrap(), store)
}

async fn lead(table: &IdempotencyTable, key: &str) -> StoreLead {
    match table.request(key).begin_async().await {
        Ok(StoreBegin::Lead(lead)) => lead,
        other => panic!("{other:?}"),
    }
}

/// The runtime has one thread, so the gates would never open if a call blocked it.
#[test]
fn slow_store_blocks_no_task() {
    let (table, store) = keys();
    run(async {
        let gate = store.hold_next(Operation::Claim);
        let leads = spawn(table.request("k").begin_async());
        until(|| store.begun(Operation::Claim) == 1).await;
        gate.open();
        let Ok(StoreBegin::Lead(lead)) = leads.await.unwrap() else { panic!("a vacant key") };

        let gate = store.hold_next(Operation::Checkpoint);
        let leaves = spawn(async move {
            lead.set_checkpoint(b"half".to_vec()).await.unwrap();
            lead
        });
        until(|| store.begun(Operation::Checkpoint) == 1).await;
        gate.open();
        let lead = leaves.await.unwrap();

        let gate = store.hold_next(Operation::Complete);
        let settles = spawn(lead.complete(Response::new(1, b"done")));
        until(|| store.begun(Operation::Complete) == 1).await;
        gate.open();
        settles.await.unwrap().unwrap();
        let replayed = table.request("k").begin_async().await;
        assert!(matches!(replayed, Ok(StoreBegin::Replayed(it)) if it.data() == b"done"));
    });
}

#[test]
fn settlement_continues_after_its_future_is_dropped() {
    let (table, store) = keys();
    run(async {
        let lead = lead(&table, "k").await;
        let gate = store.hold_next(Operation::Complete);
        let settles = spawn(lead.complete(Response::new(1, b"done")));
        until(|| store.begun(Operation::Complete) == 1).await;
        settles.abort();
        assert!(settles.await.is_err());
        gate.open();
        until(|| store.ended(Operation::Complete) == 1).await;
        let found = table.request("k").begin_async().await;
        assert!(matches!(found, Ok(StoreBegin::Shared(_) | StoreBegin::Replayed(_))), "{found:?}");
    });
}

/// `select!` drops a future without polling it if another branch is ready. Finished work must not
/// be executed again because of that.
#[test]
fn settlement_runs_even_if_never_polled() {
    let in_memory = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    for table in [in_memory, keys().0] {
        run(async {
            let done = || Response::new(1, b"done");
            let first = lead(&table, "k").await;
            drop(first.set_checkpoint(b"half".to_vec()));
            drop(first.abandon());
            // This waits until the key is released.
            let second = lead(&table, "k").await;
            assert_eq!((second.attempt(), second.checkpoint()), (2, Some(&b"half"[..])));
            drop(second.complete(done()));
            let found = table.request("k").begin_async().await;
            assert!(
                matches!(&found, Ok(StoreBegin::Shared(it) | StoreBegin::Replayed(it)) if *it == done()),
                "{found:?}"
            );
        });
    }
}

/// Claims can occupy all of the table's claim threads while they wait for other connections'
/// transactions. A completion that queued behind them would be lost if the program exited
/// meanwhile.
#[test]
fn completion_does_not_queue_behind_claims() {
    let (table, store) = keys();
    run(async {
        let first = lead(&table, "k").await;
        let gate = Arc::new(Gate::default());
        store.every(Operation::Claim, Fault::DelayRequest(Arc::clone(&gate)));
        let begins = (0..40).map(|n| spawn(table.request(&format!("{n}")).begin_async()));
        let begins: Vec<_> = begins.collect();
        until(|| store.begun(Operation::Claim) == 1 + 16).await;
        first.complete(Response::new(1, b"done")).await.unwrap();
        gate.open();
        for begun in begins {
            assert!(matches!(begun.await.unwrap(), Ok(StoreBegin::Lead(_))));
        }
    });
}

/// A lead must not be released before its checkpoint is written, and an old checkpoint must not
/// overwrite a newer one.
#[test]
fn calls_for_one_lead_run_in_order() {
    let (table, store) = keys();
    run(async {
        let first = lead(&table, "k").await;
        let other = lead(&table, "other").await;
        let gate = store.hold_next(Operation::Checkpoint);
        drop(first.set_checkpoint(b"half".to_vec()));
        gate.wait_arrived(1);
        drop(first.set_checkpoint(b"most".to_vec()));
        drop(first.abandon());
        // Other leads' calls still run, so the pool would have started the two queued calls by now
        // if it could.
        other.renew(Duration::from_secs(60)).await.unwrap();
        other.renew(Duration::from_secs(60)).await.unwrap();
        assert_eq!((1, 0), (store.begun(Operation::Checkpoint), store.begun(Operation::Release)));
        gate.open();
        let second = lead(&table, "k").await;
        assert_eq!((second.attempt(), second.checkpoint()), (2, Some(&b"most"[..])));
    });
}

/// The pool's threads end with the program, so dropping the table must finish abandoning its leads
/// first.
#[test]
fn dropping_the_table_abandons_its_dropped_leads() {
    let store = MemoryStore::new();
    let flaky = Flaky::over(&store);
    let table = IdempotencyTable::over(flaky.clone()).unwrap();
    let keys: Vec<_> = ('a'..='t').map(String::from).collect();
    let leads = run(async {
        let mut leads = Vec::new();
        for key in &keys {
            leads.push(lead(&table, key).await);
        }
        leads
    });
    // Slow calls occupy all of the table's threads.
    let gate = Arc::new(Gate::default());
    flaky.every(Operation::Checkpoint, Fault::DelayRequest(Arc::clone(&gate)));
    for lead in &leads {
        drop(lead.set_checkpoint(b"half".to_vec()));
    }
    gate.wait_arrived(keys.len());
    drop(leads);
    drop(table);
    let next = IdempotencyTable::over(Arc::new(store)).unwrap();
    for key in &keys {
        let begun = next.begin_timeout(key, Duration::ZERO);
        assert!(matches!(&begun, Ok(Begun::Lead(lead)) if lead.attempt() == 2), "{key}: {begun:?}");
    }
    gate.open();
}

/// This covers the memory store, which is called inline, and a store that is called on the pool.
#[test]
fn dropped_store_lead_abandons_and_dropped_future_stops_waiting() {
    let in_memory = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    for table in [in_memory, keys().0] {
        run(async {
            let first = lead(&table, "k").await;
            assert_eq!((first.attempt(), first.checkpoint()), (1, None));
            let gone = spawn(table.request("k").begin_async());
            until(|| table.stats().waiting == 1).await;
            gone.abort();
            until(|| table.stats().waiting == 0).await;
            let waits = spawn(table.request("k").begin_async());
            until(|| table.stats().waiting == 1).await;
            drop(first);
            let Ok(StoreBegin::Lead(second)) = waits.await.unwrap() else {
                panic!("the follower becomes the leader")
            };
            assert_eq!(second.attempt(), 2);
            second.cancel().await.unwrap();
        });
    }
}

#[test]
fn a_wait_over_a_store_ends_at_its_timeout() {
    let (table, _) = keys();
    run(async {
        let lead = lead(&table, "k").await;
        for timeout in [Duration::ZERO, Duration::from_millis(5)] {
            let late = table.request("k").timeout(timeout).begin_async().await;
            assert_eq!(late.unwrap_err().kind(), ErrorKind::Timeout);
        }
        lead.complete_unkept(204).await.unwrap();
        let error = table.request("k").begin_async().await.unwrap_err();
        assert_eq!((error.kind(), error.status()), (ErrorKind::NotKept, Some(204)));
    });
}

/// A timeout limits the wait for other callers. The first caller waits only for the store, which
/// may take longer.
#[test]
fn short_timeout_does_not_limit_the_first_claim() {
    let (table, store) = keys();
    let short = |key: &str| table.request(key).timeout(Duration::from_millis(5)).begin_async();
    run(async {
        let _held = lead(&table, "held").await;
        for key in 0..50 {
            let gate = store.hold_next(Operation::Claim);
            let first = spawn(short(&format!("key {key}")));
            until(|| store.begun(Operation::Claim) == key + 2).await;
            // This request's timeout ends after the first one's.
            assert_eq!(short("held").await.unwrap_err().kind(), ErrorKind::Timeout);
            gate.open();
            match first.await.unwrap() {
                Ok(StoreBegin::Lead(_)) => return,
                // The machine stalled for longer than the store timeout, so the round is repeated.
                Err(error) if error.kind() == ErrorKind::Store => {}
                other => panic!("{other:?}"),
            }
        }
        panic!("no claim outlasted its caller's timeout");
    });
}

/// This also holds for a follower that claims the key after its leader has cancelled.
#[test]
fn short_timeout_does_not_limit_a_successors_claim() {
    let (table, store) = keys();
    let short = |key: &str| table.request(key).timeout(Duration::from_millis(50)).begin_async();
    run(async {
        let _held = lead(&table, "held").await;
        for key in (0..50).map(|number| format!("key {number}")) {
            let leader = lead(&table, &key).await;
            let (gate, before) = (store.hold_next(Operation::Claim), store.begun(Operation::Claim));
            let next = spawn(short(&key));
            until(|| table.stats().waiting == 1 || next.is_finished()).await;
            leader.cancel().await.unwrap();
            until(|| store.begun(Operation::Claim) > before || next.is_finished()).await;
            assert_eq!(short("held").await.unwrap_err().kind(), ErrorKind::Timeout);
            gate.open();
            match next.await.unwrap() {
                Ok(StoreBegin::Lead(_)) => return,
                // The machine stalled for longer than the store timeout or the follower's, so the
                // round is repeated.
                Err(error) if error.kind() == ErrorKind::Store => {}
                Err(_) if store.begun(Operation::Claim) == before => store.clear_faults(),
                other => panic!("{other:?}"),
            }
        }
        panic!("no claim outlasted its caller's timeout");
    });
}

/// A follower gets a response that arrived within its timeout, even if no thread was free to
/// deliver it.
#[test]
fn timely_response_is_shared_while_the_pool_is_busy() {
    const FIRST_WAIT: Duration = Duration::from_millis(100);
    const ROUNDS: u32 = 8;
    let store = Flaky::over(&MemoryStore::new());
    // The calls that occupy the pool must not time out in a long round.
    let table = IdempotencyTable::builder().store_timeout(MAX_WAIT).over(store.clone()).unwrap();
    run(async {
        let _held = lead(&table, "held").await;
        for round in 0..ROUNDS {
            // The timeout doubles, so that even a loaded machine eventually responds in time.
            let wait = FIRST_WAIT * (1 << round);
            let short = |key: &str| table.request(key).timeout(wait).begin_async();
            let key = format!("key {round}");
            let Ok(Begun::Lead(leader)) = table.begin(&key) else { panic!("a vacant key") };
            let start = Instant::now();
            let follower = spawn(short(&key));
            until(|| table.stats().waiting == 1 || follower.is_finished()).await;
            let (gate, before) = (Arc::new(Gate::default()), store.begun(Operation::Claim));
            store.every(Operation::Claim, Fault::DelayRequest(Arc::clone(&gate)));
            let other = |n| spawn(table.request(&format!("{key} {n}")).begin_async());
            let others: Vec<_> = (0..16).map(other).collect();
            until(|| store.begun(Operation::Claim) == before + 16).await;
            leader.complete(Response::new(1, b"done")).unwrap();
            let in_time = start.elapsed() < wait;
            // This request's timeout ends after the follower's.
            assert_eq!(short("held").await.unwrap_err().kind(), ErrorKind::Timeout);
            gate.open();
            store.clear_faults();
            for other in others {
                assert!(matches!(other.await.unwrap(), Ok(StoreBegin::Lead(_))));
            }
            match follower.await.unwrap() {
                Ok(StoreBegin::Shared(_)) if in_time => return,
                // The machine stalled for longer than the follower's timeout or the store's, so the
                // round is repeated.
                Err(error) if !in_time || error.kind() == ErrorKind::Overloaded => {}
                Ok(_) if !in_time => {}
                other => panic!("{other:?}"),
            }
        }
        panic!("the machine stalled in every round");
    });
}

/// A follower's timeout must not depend on a pool thread, because all of them may hang in the
/// store.
#[test]
fn hung_store_does_not_delay_a_followers_timeout() {
    let (table, store) = keys();
    run(async {
        let _held = lead(&table, "held").await;
        let gate = Arc::new(Gate::default());
        store.every(Operation::Claim, Fault::DelayRequest(Arc::clone(&gate)));
        let others = (0..20).map(|n| spawn(table.request(&format!("{n}")).begin_async()));
        let others: Vec<_> = others.collect();
        until(|| store.begun(Operation::Claim) == 17).await;
        let late = table.request("held").timeout(Duration::from_millis(5)).begin_async().await;
        assert_eq!(late.unwrap_err().kind(), ErrorKind::Timeout);
        gate.open();
        for other in others {
            assert!(matches!(other.await.unwrap(), Ok(StoreBegin::Lead(_))));
        }
    });
}

#[test]
fn a_lead_holds_its_table_open() {
    let store = MemoryStore::new();
    let table = IdempotencyTable::over(Flaky::over(&store)).unwrap();
    run(async {
        let lead = lead(&table, "k").await;
        drop(table);
        lead.complete(Response::new(1, b"done")).await.unwrap();
    });
    let other = IdempotencyTable::over(Arc::new(store)).unwrap();
    assert!(matches!(other.begin("k"), Ok(Begun::Replayed(_))));
}

#[test]
fn failed_completion_returns_the_lead_and_response() {
    let store = Flaky::over(&MemoryStore::new());
    let table = idempotency::Builder::default().store_timeout(Duration::from_millis(20));
    let table = table.max_response_len(4).over(store.clone()).unwrap();
    run(async {
        let lead = lead(&table, "k").await;
        let refused = lead.complete(Response::new(1, b"too long")).await.unwrap_err();
        assert_eq!(refused.error.kind(), ErrorKind::TooLarge);
        store.every(Operation::Complete, Fault::Fail);
        let lead = refused.lead.expect("it is live");
        let refused = lead.complete(Response::new(1, b"done")).await.unwrap_err();
        assert_eq!(refused.error.kind(), ErrorKind::Store);
        store.clear_faults();
        refused.lead.expect("it is live").complete(refused.response).await.unwrap();
    });
}

/// Callers must not time out batch after batch, and must get a store error instead of a plain
/// timeout.
#[test]
fn hung_store_fails_all_queued_callers_together() {
    let store = Flaky::over(&MemoryStore::new());
    let table = idempotency::Builder::default().store_timeout(Duration::from_millis(200));
    let table = table.over(store.clone()).unwrap();
    store.freeze();
    run(async {
        let begins = (0..200).map(|n| spawn(table.request(&format!("{n}")).begin_async()));
        for begun in begins.collect::<Vec<_>>() {
            assert_eq!(begun.await.unwrap().unwrap_err().kind(), ErrorKind::Store);
        }
    });
    // At most two batches of 16 reach the store, and a caller reads first once the store has failed.
    // The read of a claimed key is no caller's: the table cancels that claim in the background.
    let claims = store.records(Operation::Claim);
    let reads = store.records(Operation::Read);
    let first_reads = reads.iter().filter(|record| !claims.contains(record)).count();
    let store_calls = claims.len() + first_reads;
    assert!(store_calls <= 32, "{store_calls}");
}

/// The panic reaches the task, as it would reach a thread that called the store directly.
#[test]
#[should_panic(expected = "injected panic")]
fn store_panic_propagates_to_the_task() {
    let (table, store) = keys();
    run(async {
        let lead = lead(&table, "k").await;
        store.next(Operation::Complete, Fault::Panic);
        let _ = lead.complete(Response::new(1, b"done")).await;
    });
}

#[test]
fn begin_async_does_nothing_until_polled() {
    let (table, store) = keys();
    let mut begin = Box::pin(table.request("k").begin_async());
    assert_eq!(store.begun(Operation::Claim), 0);
    let _ = begin.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    store.wait_ended(Operation::Claim, 1);
}

/// A waker that panics, as that of a dropped executor may.
struct PanickingWaker;

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        panic!("the executor is gone");
    }
}

/// A waker that reports its calls.
struct ReportingWaker(mpsc::Sender<()>);

impl Wake for ReportingWaker {
    fn wake(self: Arc<Self>) {
        self.0.send(()).unwrap();
    }
}

/// The first follower's waker panics, and the second follower must still be woken.
#[test]
fn panicking_waker_does_not_block_other_followers() {
    let table = DedupTable::<u32, u32>::new();
    let Ok(Begin::Lead(lead)) = table.begin(&1) else { panic!("a vacant key is led") };
    let mut followers = [(); 2].map(|()| match table.try_begin(&1) {
        Ok(TryBegin::Follower(follower)) => Box::pin(follower),
        _ => panic!("a key in flight is followed"),
    });
    let (woken, wakes) = mpsc::channel();
    for (follower, waker) in followers
        .iter_mut()
        .zip([Waker::from(Arc::new(PanickingWaker)), Waker::from(Arc::new(ReportingWaker(woken)))])
    {
        assert!(follower.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    lead.complete(7).unwrap();
    wakes.try_recv().expect("the second task is woken");
}
