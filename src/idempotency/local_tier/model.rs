//! A model of one price, with readers that have a tier and writers that have none.
//!
//! Each actor has a real table and a thread, and only one runs at a time. A seed chooses the next
//! actor before and after each store request, and advances a virtual clock. Some steps are followed
//! by a pause of several leases.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use test_support::random::Random;

use super::version::{self, LEASE, MAX_AGE};
use crate::error::{Error, ErrorKind};
use crate::idempotency::IdempotencyTable;
use crate::platform::clock::{self, NEVER, Timestamp, span};
use crate::store::{
    Claim, Claimed, Held, MemoryStore, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Store, Token,
};
use crate::table::Role;

const KEY: &str = "tea";
const SEEDS: u64 = 40;
const READS: usize = 60;
const CHANGES: usize = 3;
const MAX_STEP: Duration = Duration::from_millis(3);
const MAX_PAUSE: Duration = LEASE.saturating_mul(3);
const STEPS_PER_PAUSE: u64 = 12;

#[test]
fn paused_reader_gets_no_old_copy_after_a_forget() {
    let readers_and_writer: &[Actor] = &[read_often, read_often, change_often];
    let hits = (0..SEEDS).map(|seed| Model::run(seed, readers_and_writer).local_hits.load(SeqCst));
    assert!(hits.sum::<u64>() > SEEDS, "the tier is seldom used");
}

#[test]
fn each_of_two_forgetters_waits_for_the_leases() {
    for seed in 0..SEEDS {
        Model::run(seed, &[read_often, read_often, change_often, change_often]);
    }
}

#[test]
fn copies_that_a_dead_forgetter_has_left_end_with_the_next_forget() {
    fn die_and_retry(model: &Arc<Model>) {
        let price = change_and_die(model);
        model.open(0).0.forget(KEY).unwrap();
        model.promise(price, now());
    }
    for seed in 0..SEEDS {
        Model::run(seed, &[read_often, read_often, die_and_retry]);
    }
}

#[test]
fn copies_that_a_dead_forgetter_has_left_end_at_their_maximum_age() {
    fn die(model: &Arc<Model>) {
        sleep_until(now() + span(MAX_AGE / 4));
        let price = change_and_die(model);
        model.promise(price, now() + span(LEASE + MAX_AGE));
    }
    fn read_for_minutes(model: &Arc<Model>) {
        model.read(MAX_AGE / 8);
    }
    let old = (0..SEEDS / 4).map(|seed| Model::run(seed, &[read_for_minutes, die]));
    assert!(old.map(|model| model.old_hits.load(SeqCst)).sum::<u64>() > 0, "no copy was left");
}

type Actor = fn(&Arc<Model>);

fn read_often(model: &Arc<Model>) {
    model.read(LEASE / 4);
}

fn change_often(model: &Arc<Model>) {
    let (table, _) = model.open(0);
    for change in 0..CHANGES {
        model.sleep_up_to(MAX_PAUSE);
        let price = model.price.fetch_add(1, SeqCst) + 1;
        if change % 2 == 0 { table.forget(KEY) } else { table.evict(KEY) }.unwrap();
        model.promise(price, now());
    }
}

/// Forgets the key's record, but never reaches the version. Returns the new price.
fn change_and_die(model: &Arc<Model>) -> u64 {
    let (table, store) = model.open(0);
    store.dies_at_read.store(true, SeqCst);
    model.sleep_up_to(MAX_PAUSE);
    let price = model.price.fetch_add(1, SeqCst) + 1;
    table.forget(KEY).unwrap_err();
    price
}

struct Model {
    seed: u64,
    store: MemoryStore,
    schedule: Mutex<Schedule>,
    turn_changed: Condvar,
    /// The upstream's price, which only rises.
    price: AtomicU64,
    /// The lowest prices that calls may get, each with the time from which that holds.
    promises: Mutex<Vec<(u64, Timestamp)>>,
    local_hits: AtomicU64,
    /// The number of replays that were below the upstream's price.
    old_hits: AtomicU64,
}

struct Schedule {
    random: Random,
    now: Timestamp,
    running: usize,
    /// When each actor can continue, or `NEVER` once it has ended.
    ready_at: Vec<Timestamp>,
}

thread_local! {
    static ACTOR: RefCell<Option<(Arc<Model>, usize)>> = const { RefCell::new(None) };
}

/// Returns the virtual time on an actor's thread, and the real time on any other.
pub(in crate::idempotency) fn now() -> Timestamp {
    current_actor().map_or_else(clock::now, |(model, _)| model.schedule.lock().now)
}

pub(super) fn sleep_until(until: Timestamp) {
    match current_actor() {
        Some((model, actor)) => {
            model.pass_turn(actor, until);
            model.wait_for_turn(actor);
        }
        None => version::block_until(until),
    }
}

fn current_actor() -> Option<(Arc<Model>, usize)> {
    ACTOR.with_borrow(Clone::clone)
}

impl Model {
    fn run(seed: u64, actors: &[Actor]) -> Arc<Self> {
        let ready_at = vec![0; actors.len()];
        let schedule = Schedule { random: Random(seed), now: clock::now(), running: 0, ready_at };
        let model = Arc::new(Self {
            seed,
            store: MemoryStore::new(),
            schedule: Mutex::new(schedule),
            turn_changed: Condvar::new(),
            price: AtomicU64::new(0),
            promises: Mutex::default(),
            local_hits: AtomicU64::new(0),
            old_hits: AtomicU64::new(0),
        });
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for (number, actor) in actors.iter().enumerate() {
                let model = &model;
                threads.push(scope.spawn(move || {
                    ACTOR.set(Some((Arc::clone(model), number)));
                    let _end = EndOfActor(model, number);
                    model.wait_for_turn(number);
                    actor(model);
                }));
            }
            // ThreadSanitizer sees a join, but not the synchronization at the end of a scope.
            for thread in threads {
                thread.join().unwrap();
            }
        });
        model
    }

    fn open(&self, local_bytes: usize) -> (IdempotencyTable, Arc<SteppingStore>) {
        let store = Arc::new(SteppingStore {
            store: self.store.clone(),
            requests: AtomicU64::new(0),
            dies_at_read: AtomicBool::new(false),
        });
        let table = IdempotencyTable::builder().local_bytes(local_bytes);
        (table.over(Arc::clone(&store) as _).unwrap(), store)
    }

    fn read(&self, max_interval: Duration) {
        let (table, store) = self.open(1 << 20);
        for _ in 0..READS {
            self.sleep_up_to(max_interval);
            let lowest = self.lowest_price(now());
            let requests = store.requests.load(SeqCst);
            // A caller that waited for a paused leader would never pass its turn on.
            let request = table.request(KEY).timeout(Duration::ZERO);
            let outcome =
                match request.run(|| Response::new(0, &self.price.load(SeqCst).to_le_bytes())) {
                    Err(error) if error.kind() == ErrorKind::Timeout => continue,
                    outcome => outcome.unwrap(),
                };
            let price = u64::from_le_bytes(outcome.value.data().try_into().unwrap());
            assert!(price >= lowest, "seed {}: got {price} after {lowest}", self.seed);
            if outcome.role == Role::Replayed {
                let is_local = store.requests.load(SeqCst) == requests;
                self.local_hits.fetch_add(is_local.into(), SeqCst);
                self.old_hits.fetch_add((price < self.price.load(SeqCst)).into(), SeqCst);
            }
        }
    }

    fn promise(&self, price: u64, from: Timestamp) {
        self.promises.lock().push((price, from));
    }

    fn lowest_price(&self, at: Timestamp) -> u64 {
        let promises = self.promises.lock();
        let due = promises.iter().filter(|(_, from)| *from <= at);
        due.map(|(price, _)| *price).max().unwrap_or(0)
    }

    fn sleep_up_to(&self, max: Duration) {
        let time = self.schedule.lock().random.below(span(max));
        sleep_until(now() + time);
    }

    /// Lets the other actors run, sometimes for several leases.
    fn step(&self) {
        let pauses = self.schedule.lock().random.one_in(STEPS_PER_PAUSE);
        self.sleep_up_to(if pauses { MAX_PAUSE } else { MAX_STEP });
    }

    /// Runs the actor that can continue soonest.
    fn pass_turn(&self, actor: usize, ready_at: Timestamp) {
        let mut schedule = self.schedule.lock();
        schedule.ready_at[actor] = ready_at;
        let (at, next) = schedule.ready_at.iter().copied().zip(0..).min().unwrap();
        if at != NEVER {
            schedule.now = schedule.now.max(at);
            schedule.running = next;
            self.turn_changed.notify_all();
        }
    }

    fn wait_for_turn(&self, actor: usize) {
        let mut schedule = self.schedule.lock();
        self.turn_changed.wait_while(&mut schedule, |schedule| schedule.running != actor);
    }
}

/// Lets the other actors finish, even after a failed assertion.
struct EndOfActor<'a>(&'a Model, usize);

impl Drop for EndOfActor<'_> {
    fn drop(&mut self) {
        ACTOR.take();
        self.0.pass_turn(self.1, NEVER);
    }
}

/// A store whose requests and replies are separate steps.
#[derive(Debug)]
struct SteppingStore {
    store: MemoryStore,
    requests: AtomicU64,
    /// The first read of a `forget` is that of the version.
    dies_at_read: AtomicBool,
}

impl SteppingStore {
    fn send<T>(&self, request: impl FnOnce(&MemoryStore) -> T) -> T {
        let Some((model, _)) = current_actor() else { return request(&self.store) };
        self.requests.fetch_add(1, SeqCst);
        model.step();
        let reply = request(&self.store);
        model.step();
        reply
    }
}

macro_rules! stepped {
    ($(fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $($name: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.send(|store| store.$method($($name,)* deadline))
        }
    )*};
}

#[allow(clippy::disallowed_methods, reason = "this store wraps another one")]
impl Store for SteppingStore {
    stepped! {
        fn claim(key: &RecordKey, claim: &Claim<'_>) -> Claimed;
        fn renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled;
        fn checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        fn complete(key: &RecordKey, held: Held, response: &Response, ttl: Duration) -> Settled;
        fn release(key: &RecordKey, held: Held, release: Release) -> Settled;
        fn withdraw(key: &RecordKey, token: Token) -> ();
        fn forget(key: &RecordKey) -> bool;
        fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        fn evict(key: &RecordKey) -> bool;
        fn purge(max: usize) -> usize;
        fn listen() -> Box<dyn News>;
    }

    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error> {
        if self.dies_at_read.load(SeqCst) {
            return Err(Error::store("the process has died"));
        }
        self.send(|store| store.read(key, deadline))
    }
}
