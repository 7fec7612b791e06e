//! Leaders are killed at arbitrary points. Successors finish their work, and all callers see one
//! response.
//!
//! [`caller`](crate::caller) lists the invariants.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use onceflight::IdempotencyTable;
use onceflight::store;

use crate::caller::{self, Caller, Counters};
use crate::faulty_store::{FaultyStore, Lost, Point};
use crate::harness::{Fixture, Random, on_every_store, seed};
use crate::kills::{Task, kill_many};
use crate::ledger::{self, Ledger};
use crate::worker::{self, CrashPlan};

on_every_store!(killed_leaders_are_taken_over);

fn killed_leaders_are_taken_over(fixture: &Fixture) {
    let path = fixture.dir.join("ledger");
    let ledger = Ledger::open(&path);
    if let Some(task) = worker::task() {
        return lead(fixture, &task, &ledger);
    }
    let seed = seed();
    let kills = kill_many(fixture, seed, &Point::ALL);
    let last = ledger::read(&path).into_keys().max().unwrap_or(0);
    let (table, crash_plan, counters) =
        (fixture.table(caller::configure), CrashPlan::none(), Counters::default());
    let random = Random(seed);
    let caller = Caller {
        table: &table,
        ledger: &ledger,
        crash_plan: &crash_plan,
        random,
        counters: &counters,
    };
    let summary = caller::check_invariants(caller, &path, last + 1, &|_| false);
    println!("{}: {kills} kills, {summary:?}", fixture.store);
    let is_covered = summary.taken_over > 0 && summary.doubled > 0;
    assert!(is_covered, "no kill caused a takeover and a repeated effect: {summary:?}");
}

/// The worker's main loop.
fn lead(fixture: &Fixture, task: &Task<Point>, ledger: &Ledger) {
    let crash_plan = Arc::new(task.crash_plan());
    let loses = |lead| match lead % 16 {
        7 => Lost::Reply,
        15 => Lost::Claim,
        _ => Lost::Nothing,
    };
    let store = FaultyStore::new(store::open(&fixture.url).expect("a store"), &crash_plan, loses);
    let table = caller::configure(IdempotencyTable::builder()).scope(&fixture.scope);
    let (table, counters) = (table.over(Arc::new(store)).expect("a table"), Counters::default());
    thread::scope(|threads| {
        for thread in 0..2 {
            let mut random = Random(task.seed ^ thread);
            let own = Random(random.next());
            let (table, crash_plan, counters) = (&table, &crash_plan, &counters);
            threads.spawn(move || {
                let mut caller = Caller { table, ledger, crash_plan, random: own, counters };
                task.request_keys(&mut random, |key, random| {
                    caller.request_key(key, Duration::from_millis(random.within(0..100)))
                });
            });
        }
    });
}
