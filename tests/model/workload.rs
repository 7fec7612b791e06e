//! Runs random operations on a few keys from several threads, and records them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use onceflight::Response;
use parking_lot::Mutex;
use test_support::polling::{MAX_WAIT, wait_until, within};
use test_support::random::Random;

use crate::history::{
    Call, History, Id, LONG, LeadDetails, Operation, Reply, Request, SHORT, Work, ttl_of,
};
use crate::tables::{Subject, Worker};

const KEYS: [&str; 3] = ["a", "b", "c"];
const THREADS: Id = 4;
const STEPS: Id = 50;

#[derive(Default)]
struct Recorder {
    clock: AtomicU64,
    work: Mutex<HashMap<Id, Vec<Work>>>,
}

impl Recorder {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn work(&self, request: &Request, lead: Option<LeadDetails>) -> Result<Response, Id> {
        let start = self.tick();
        // The delays only provoke overlaps and expired leases. No rule relies on them.
        match request.id % 4 {
            _ if request.lease == SHORT => thread::sleep(3 * SHORT),
            0 => thread::sleep(SHORT / 4),
            _ => thread::yield_now(),
        }
        let span = start..self.tick();
        self.work.lock().entry(request.id).or_default().push(Work { span, lead });
        if request.fails { Err(request.id) } else { Ok(Response::new(request.id, b"")) }
    }
}

/// Returns the history for a seed. Panics if a call hangs, or if a lead or a follower remains.
pub fn run(subject: Subject, seed: u64) -> History {
    within(MAX_WAIT, move || {
        let (recorder, start) = (Arc::default(), Barrier::new(THREADS as usize));
        let mut calls: Vec<_> = thread::scope(|scope| {
            let (subject, recorder, start) = (&subject, &recorder, &start);
            let spawn = |number| {
                scope.spawn(move || {
                    start.wait();
                    run_thread(subject, recorder, seed, number)
                })
            };
            let threads: Vec<_> = (0..THREADS).map(spawn).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        // Each piece of background work holds a reference to the recorder.
        wait_until("the end of all work", || Arc::strong_count(&recorder) == 1);
        wait_until("idle tables", || {
            subject.tables.iter().map(|it| it.counters()).all(|it| it.in_flight + it.waiting == 0)
        });
        for call in &mut calls {
            call.work = recorder.work.lock().remove(&call.request.id).unwrap_or_default();
        }
        History { calls, is_over_store: subject.is_over_store, may_evict: subject.may_evict }
    })
}

fn run_thread(subject: &Subject, recorder: &Arc<Recorder>, seed: u64, number: Id) -> Vec<Call> {
    let mut random = Random(seed << 8 | u64::from(number.unsigned_abs()));
    let own_recorder = Arc::clone(recorder);
    let worker: Worker = Arc::new(move |request, lead| own_recorder.work(request, lead));
    let mut calls = Vec::new();
    for step in 0..STEPS {
        let closes = seed % 4 == 3 && (number, step) == (0, STEPS * 3 / 4);
        let (table, first_key) = (random.index(subject.tables.len()), random.index(KEYS.len()));
        let received = last_value(&calls, KEYS[first_key]);
        let operation =
            if closes { Operation::Close } else { draw_operation(&mut random, received) };
        let len = if operation == Operation::RunMany { 2 + random.index(2) } else { 1 };
        let requests = (0..len).zip((number * STEPS + step) * 3..).map(|(at, id)| {
            let key = KEYS[(first_key + at) % KEYS.len()];
            draw_request(&mut random, subject, operation, id, key)
        });
        let requests: Vec<_> = requests.collect();
        let start = recorder.tick();
        let replies = subject.tables[table].call(operation, &requests, &worker);
        let span = start..recorder.tick();
        for (request, reply) in requests.into_iter().zip(replies) {
            let span = span.clone();
            calls.push(Call { operation, table, request, span, reply, work: Vec::new() });
        }
    }
    calls
}

fn last_value(calls: &[Call], key: &str) -> Option<Id> {
    calls.iter().rev().find_map(|call| match call.reply {
        Reply::Value(id, _) if call.request.key == key => Some(id),
        _ => None,
    })
}

fn draw_operation(random: &mut Random, seen: Option<Id>) -> Operation {
    match random.below(105) {
        0..12 => Operation::Run,
        12..24 => Operation::TryRun,
        24..32 => Operation::RunDetached,
        32..38 => Operation::RunAsync,
        38..46 => Operation::RunOnTokio,
        46..62 => Operation::RunMany,
        62..78 => Operation::Begin,
        78..80 => Operation::Decline,
        80..86 => Operation::Get,
        86..88 => Operation::Insert,
        88..98 => Operation::Forget,
        98..103 => Operation::ForgetIf(seen.unwrap_or(Id::MAX)),
        _ => Operation::Clear,
    }
}

fn draw_request(
    random: &mut Random,
    subject: &Subject,
    operation: Operation,
    id: Id,
    key: &'static str,
) -> Request {
    const ZERO: Duration = Duration::ZERO;
    let defaults = Request {
        id,
        key,
        fingerprint: None,
        ttl: LONG,
        uses_ttl_hook: false,
        stale_for: subject.stale_for,
        renew_before: ZERO,
        lease: LONG,
        timeout: Duration::MAX,
        fails: false,
    };
    if subject.has_ttl_hook && (operation == Operation::Insert || random.one_in(3)) {
        return Request { ttl: ttl_of(id), uses_ttl_hook: true, ..defaults };
    }
    if matches!(operation, Operation::Get | Operation::Insert) {
        return defaults;
    }
    let (ttl, stale_for, renew_before) = match random.below(20) {
        0 => (LONG, ZERO, ZERO),
        1 => (LONG, LONG, ZERO),
        2..4 => (ZERO, ZERO, ZERO),
        4 => (ZERO, LONG, ZERO),
        5 => (SHORT, ZERO, ZERO),
        6..11 => (SHORT, LONG, ZERO),
        // The value is stale as soon as it is cached.
        _ => (LONG, ZERO, LONG),
    };
    Request {
        fingerprint: random.one_in(16).then_some(b"other"),
        ttl,
        stale_for,
        renew_before,
        lease: if random.one_in(8) { SHORT } else { LONG },
        timeout: if random.one_in(6) { ZERO } else { Duration::MAX },
        fails: operation == Operation::Decline || random.one_in(5),
        ..defaults
    }
}
