//! `run_many` and `try_run_many`.

use std::convert::Infallible;
use std::hash::{BuildHasherDefault, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use onceflight::{Begin, DedupTable, Error, ErrorKind, Lead, OnLeaseExpired, Outcome, Role};

use crate::support::{ExpectOutcome, LONG, wait_for_followers};

type Table = DedupTable<u64, u64>;

fn doubled(keys: &[&u64]) -> Vec<u64> {
    keys.iter().map(|key| 2 * **key).collect()
}

fn summarize(outcomes: Vec<Result<Outcome<u64>, Error>>) -> Vec<Result<(u64, Role), ErrorKind>> {
    outcomes
        .into_iter()
        .map(|it| it.map(|it| (it.value, it.role)).map_err(|it| it.kind()))
        .collect()
}

fn lead(table: &Table, key: u64) -> Lead<'_, u64, u64> {
    let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!("{key} is vacant") };
    lead
}

#[test]
fn batch_outcomes_match_those_of_run() {
    let (table, other) = (Table::builder().completed_ttl(Duration::MAX).build(), Table::new());
    table.run(&2, || 20).unwrap();
    let _busy = [lead(&table, 3), lead(&table, 4)];
    let requests = [
        table.request(&1),
        table.request(&2),
        table.request(&1),
        table.request(&1).fingerprint(b"another payload"),
        table.request(&3).timeout(Duration::ZERO),
        table.request(&4).timeout(Duration::from_millis(1)),
        other.request(&1),
    ];
    let Ok(outcomes) = table.try_run_many(requests, |positions| {
        assert_eq!(positions, [0]);
        Ok::<_, Infallible>(vec![10])
    });
    let values = [(10, Role::Led), (20, Role::Replayed), (10, Role::Shared)].map(Ok);
    let errors = [ErrorKind::Mismatch, ErrorKind::Timeout, ErrorKind::Timeout, ErrorKind::Invalid];
    assert_eq!(summarize(outcomes), [&values[..], &errors.map(Err)].concat());
}

/// The table caches nothing, so the batch must join the queues before it does its work.
#[test]
fn batch_joins_flights_before_it_works() {
    let table = Table::new();
    let (mut others, mut calls) = (Some([1, 2, 3].map(|key| lead(&table, key))), Vec::new());
    let outcomes = table.run_many(&[1, 2, 3, 4], |missing| {
        calls.push(doubled(missing));
        if let Some([completes, cancels, declines]) = others.take() {
            completes.complete(10).unwrap();
            cancels.cancel().unwrap();
            declines.decline().unwrap();
        }
        doubled(missing)
    });
    assert_eq!(calls, [&[8][..], &[4, 6]]);
    let expected = [(10, Role::Shared), (4, Role::Led), (6, Role::Bypassed), (8, Role::Led)];
    assert_eq!(summarize(outcomes), expected.map(Ok));
}

/// All batches wait for their keys in the same order. Otherwise two could each wait for a lead that
/// is offered to the other.
#[test]
fn a_batch_waits_for_its_keys_in_the_order_of_their_hashes() {
    let table = DedupTable::builder().hasher(BuildHasherDefault::<Plain>::default()).build();
    for keys in [[1, 2], [2, 1]] {
        let [one, _two] = [1, 2].map(|key| table.begin(&key).unwrap());
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                let work = |at: &[usize]| Err::<Vec<u64>, _>(keys[at[0]]);
                sender.send(table.try_run_many(keys.iter().map(|key| table.request(key)), work))
            });
            wait_for_followers(&table, 2);
            drop::<Begin<'_, u64, u64>>(one);
            let first = receiver.recv_timeout(Duration::from_secs(60));
            if first.is_err() {
                table.close();
            }
            assert_eq!(first, Ok(Err(1)));
        });
    }
}

/// The identity hasher for integers.
#[derive(Default)]
struct Plain(u64);

impl Hasher for Plain {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().copied().map(u64::from).sum();
    }
}

#[test]
fn work_that_fails_abandons_its_keys() {
    let table = Table::builder().on_lease_expired(OnLeaseExpired::Hold).completed_ttl(LONG).build();
    assert!(
        catch_unwind(AssertUnwindSafe(|| table.run_many(&[1], |_| panic!("on purpose")))).is_err()
    );
    assert_eq!(summarize(table.run_many(&[2], |_| vec![1, 2])), [Err(ErrorKind::Invalid)]);
    assert_eq!(table.try_run_many([table.request(&3)], |_| Err("no line")), Err("no line"));
    assert_eq!(summarize(table.run_many(&[1, 2, 3], doubled)), [Err(ErrorKind::Unknown); 3]);
}

#[test]
fn work_that_needs_its_own_key_is_rejected() {
    let table = Table::new();
    let outcomes = table.run_many(&[1], |missing| {
        let within = summarize(table.run_many(&[1, 2], doubled));
        assert_eq!(within, [Err(ErrorKind::WouldDeadlock), Ok((4, Role::Led))]);
        doubled(missing)
    });
    assert_eq!(summarize(outcomes), [Ok((2, Role::Led))]);
}

#[test]
fn busy_batch_is_not_offered_the_lead_of_another_key() {
    for lose in [true, false] {
        let table = Table::builder().offer(LONG).build();
        let mut first_leader = Some(table.begin(&1).lead());
        let outcomes = table.run_many([&1, &2], |keys| {
            if let Some(lead) = first_leader.take() {
                assert_eq!(keys, [&2]);
                if lose { lead.abandon() } else { lead.cancel() }.unwrap();
                table.begin_timeout(&1, Duration::ZERO).lead().cancel().unwrap();
            }
            vec![1; keys.len()]
        });
        assert!(outcomes.into_iter().all(|outcome| outcome.unwrap().role == Role::Led));
        assert_eq!((table.stats().in_flight, table.stats().waiting), (0, 0));
    }
}
