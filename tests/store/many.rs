//! Many keys in one call: each gets what it would alone, in few calls to the store.

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::{
    Claim, Claimed, Completion, Held, MemoryStore, News, Record, RecordId, RecordKey, Release,
    Settled, Store, Token,
};
use onceflight::{Error, ErrorKind, IdempotencyTable, Outcome, Response, Role};

use crate::flaky::{Fault, Flaky, Verb};
use crate::harness::*;

suite!(
    each_key_gets_what_run_would,
    keys_take_a_few_calls,
    stale_copies_take_a_few_calls,
    read_many_and_evict_many_match_the_single_calls,
    callers_that_overlap_do_each_key_once,
    a_response_that_is_not_kept_reaches_a_batch_that_worked_meanwhile,
    work_that_fails_abandons_its_keys,
    answers_that_are_lost_repeat_no_work,
    a_lead_that_was_replaced_is_not_saved,
    a_waiter_elsewhere_hears_of_a_completion;
    alone:
    leases_are_renewed_together,
);

#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
mod held_up {
    use super::a_claim_that_comes_too_late_leads_nothing;
    use crate::harness::suite;

    suite!(@postgres, POSTGRES, "postgres": alone: a_claim_that_comes_too_late_leads_nothing);
    suite!(@mysql, MYSQL, "mysql": alone: a_claim_that_comes_too_late_leads_nothing);
    suite!(@redis, REDIS, "redis": alone: a_claim_that_comes_too_late_leads_nothing);
}

type Outcomes = Vec<Result<Outcome<Response>, Error>>;

fn options(world: &World) -> Builder {
    IdempotencyTable::builder().scope(&world.scope).store_timeout(MAX_WAIT / 2)
}

fn table(world: &World) -> IdempotencyTable {
    options(world).over(world.another().0).unwrap()
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("event {number}")).collect()
}

fn answer(key: &str) -> Response {
    Response::new(200, format!("of {key}").as_bytes())
}

fn answers<Q: AsRef<str> + ?Sized>(keys: &[&Q]) -> Vec<Response> {
    keys.iter().map(|key| answer(key.as_ref())).collect()
}

fn roles(outcomes: &Outcomes) -> Vec<Result<Role, ErrorKind>> {
    outcomes.iter().map(|it| it.as_ref().map(|it| it.role).map_err(Error::kind)).collect()
}

#[track_caller]
fn all_are(outcomes: &Outcomes, keys: &[String], role: Role) {
    let expected: Outcomes =
        keys.iter().map(|key| Ok(Outcome { value: answer(key), role })).collect();
    assert_eq!(*outcomes, expected);
}

fn lead<'t>(table: &'t IdempotencyTable, key: &str) -> Lead<'t> {
    match table.begin(key).unwrap() {
        Begin::Lead(lead) => lead,
        other => panic!("a lead was due: {other:?}"),
    }
}

fn each_key_gets_what_run_would(world: &World) {
    let other = table(world);
    let table =
        options(world).max_key_len(20).max_response_len(30).over(world.another().0).unwrap();
    for key in ["done", "other payload", "expired"] {
        let ttl = if key == "expired" { Duration::ZERO } else { LONG };
        other.request(key).ttl(ttl).run(|| answer(key)).unwrap();
    }
    drop(lead(&other, "lost"));
    drop(lead(&other, "held"));
    lead(&other, "unkept").complete_unkept(200).unwrap();
    let _busy = lead(&other, "busy");
    let scope = unique();
    let (requests, expected): (Vec<_>, Vec<_>) = [
        (table.request("new"), Ok(Role::Led)),
        (table.request("done"), Ok(Role::Replayed)),
        (table.request("new"), Ok(Role::Shared)),
        (table.request("done").scope(&scope), Ok(Role::Led)),
        (table.request("other payload").fingerprint("x"), Err(ErrorKind::Mismatch)),
        (table.request("other payload"), Ok(Role::Replayed)),
        (table.request("new").fingerprint("x"), Err(ErrorKind::Mismatch)),
        (table.request("expired"), Ok(Role::Led)),
        (table.request("lost"), Ok(Role::Led)),
        (table.request("held").at_most_once(), Err(ErrorKind::Unknown)),
        (table.request("unkept"), Err(ErrorKind::NotKept)),
        (table.request("busy").timeout(Duration::ZERO), Err(ErrorKind::Timeout)),
        (table.request("a key that is longer than it may be"), Err(ErrorKind::TooLarge)),
        (table.request("large"), Ok(Role::NotKept)),
        (other.request("new"), Err(ErrorKind::Invalid)),
    ]
    .into_iter()
    .unzip();
    let mut calls = Vec::new();
    let Ok(outcomes) = table.try_run_many(requests, |places| {
        calls.push(places.to_vec());
        Ok::<_, Infallible>(
            places.iter().map(|at| Response::new(-7, &vec![b'\''; at * 3])).collect(),
        )
    });
    assert_eq!(roles(&outcomes), expected);
    assert_eq!(calls, [[0, 3, 7, 8, 13]]);
    let value = |at: usize| outcomes[at].clone().unwrap().value;
    assert_eq!(
        [value(1), value(2), value(13)],
        [answer("done"), value(0), Response::new(-7, &[b'\''; 39])]
    );
    let again = other.run_many(["lost", "new", "large"], |_| panic!("all were done"));
    assert_eq!(roles(&again), [Ok(Role::Replayed), Ok(Role::Replayed), Err(ErrorKind::NotKept)]);
    assert_eq!(again[0].clone().unwrap().value, value(8));
    assert_eq!(other.look_up("lost").unwrap().unwrap().attempt, 2);
    assert_eq!(table.stats().in_flight, 0);
    assert!(table.run_many::<str>([], |_| panic!("there are no keys")).is_empty());
}

fn keys_take_a_few_calls(world: &World) {
    let store = Counted::before(world);
    let table = options(world).lease(LONG).over(store.clone()).unwrap();
    // More than one call takes, where a store takes many.
    let (some, all) = if takes_many(world) { (600, 1100) } else { (6, 11) };
    let keys = names(all);
    all_are(&table.run_many(&keys[..some], answers), &keys[..some], Role::Led);
    let mut outcomes = table.run_many(&keys, |missing| {
        assert!(missing.iter().copied().eq(&keys[some..]));
        answers(missing)
    });
    all_are(&outcomes.split_off(some), &keys[some..], Role::Led);
    all_are(&outcomes, &keys[..some], Role::Replayed);
    if takes_many(world) {
        assert!(store.singles.load(Ordering::Relaxed) < 10); // a slow server may call a claim late
    }
}

fn stale_copies_take_a_few_calls(world: &World) {
    if !takes_many(world) {
        return;
    }
    let store = Counted::before(world);
    let options = options(world).lease(LONG).ttl(LONG).renew_before(LONG);
    let [one, other] = [(); 2].map(|()| options.clone().over(store.clone()).unwrap());
    let keys = names(100);
    let singles = || store.singles.swap(0, Ordering::Relaxed);
    all_are(&one.run_many(&keys, answers), &keys, Role::Led);
    assert!(singles() < 10);
    let refreshed = one.run_many(&keys, |missing| {
        // Postgres and MySQL claim expired records one by one.
        singles();
        for table in [&one, &other] {
            all_are(&table.run_many(&keys, |_| panic!("all are stale")), &keys, Role::Replayed);
        }
        assert!(singles() < 10);
        answers(missing)
    });
    all_are(&refreshed, &keys, Role::Led);
    // MySQL keeps the row of an evicted record, so it claims the copies one by one too.
    assert!(singles() < if world.backend.name == "mysql" { 110 } else { 10 });
}

fn read_many_and_evict_many_match_the_single_calls(world: &World) {
    if !takes_many(world) {
        return;
    }
    let store = world.store();
    let keys = ["completed", "expired", "led", "missing", "other"].map(|name| world.key(name));
    let held = [0, 1, 2, 4].map(|at| store.lead(&keys[at], &claim()).held);
    assert_eq!(store.complete(&keys[0], held[0], b"kept", LONG), Settled::Done);
    assert_eq!(store.complete(&keys[1], held[1], b"gone", Duration::ZERO), Settled::Done);
    eventually("its expiry", || store.read(&keys[1]).is_none().then_some(()));
    let batch = &keys.each_ref()[..4];
    let records = store.0.read_many(batch, soon()).unwrap();
    assert_eq!(records.len(), 4);
    for (key, record) in batch.iter().zip(records) {
        assert_eq!(essence(record), essence(store.read(key)));
    }
    assert_eq!(store.0.evict_many(batch, soon()).unwrap(), [true; 4]);
    assert_eq!(store.complete(&keys[2], held[2], b"late", LONG), Settled::Stale);
    assert_eq!(keys.map(|key| store.read(&key).is_some()), [false, false, false, false, true]);
}

fn leases_are_renewed_together(world: &World) {
    let store = Counted::before(world);
    let table = options(world).lease(Duration::from_secs(4)).over(store.clone()).unwrap();
    let keys = names(100);
    let outcomes = table.run_many(&keys, |missing| {
        let renewed = if takes_many(world) { &store.renewed } else { &store.renewed_alone };
        eventually("a renewal of all", || (renewed.load(Ordering::Relaxed) >= 100).then_some(()));
        answers(missing)
    });
    all_are(&outcomes, &keys, Role::Led);
    if !takes_many(world) {
        return;
    }
    // The store does renew them, and no others.
    let store = world.store();
    let keys = ["own", "another's"].map(|name| world.key(name));
    let held = keys.each_ref().map(|key| store.lead(key, &claim()).held);
    let renewed =
        store.0.renew_many(&[(&keys[0], held[0]), (&keys[1], held[0])], Some(3 * LONG), soon());
    assert_eq!(renewed.unwrap(), [true, false]);
    assert_eq!(keys.map(|key| store.record(&key).lease_left.unwrap() > 2 * LONG), [true, false]);
}

/// Two threads of each of two processes, with their keys in different orders. Catches a circle, too.
fn callers_that_overlap_do_each_key_once(world: &World) {
    let (tables, keys, done) = ([table(world), table(world)], names(200), Mutex::new(Vec::new()));
    at_once(4, |number| {
        let mut own = keys[number * 30..number * 30 + 110].to_vec();
        if number > 1 {
            own.reverse();
        }
        let outcomes = tables[number % 2].run_many(&own, |missing| {
            done.lock().unwrap().extend(missing.iter().map(|key| (*key).clone()));
            answers(missing)
        });
        for (key, outcome) in own.iter().zip(outcomes) {
            assert_eq!(outcome.unwrap().value, answer(key));
        }
    });
    let (mut done, mut keys) = (done.into_inner().unwrap(), keys);
    done.sort();
    keys.sort();
    assert_eq!(done, keys);
}

/// Also catches a batch that waits before it has worked: the other leaders settle only then.
fn a_response_that_is_not_kept_reaches_a_batch_that_worked_meanwhile(world: &World) {
    let (other, table) = (table(world), table(world));
    let keys = ["far", "far too", "near", "own", "given up"];
    let leads = [(&other, "far"), (&other, "far too"), (&table, "near")];
    let mut leads = leads.map(|(table, key)| (key, lead(table, key))).into_iter();
    let (mut given_up, mut calls) = (Some(lead(&other, "given up")), Vec::new());
    let outcomes = table.run_many(keys, |missing| {
        calls.push(missing.to_vec());
        for (key, lead) in &mut leads {
            lead.complete_for(answer(key), Duration::ZERO).unwrap();
        }
        given_up.take();
        answers(missing)
    });
    assert_eq!(calls, [["own"], ["given up"]]);
    let [shared, led] = [Role::Shared, Role::Led].map(Ok);
    assert_eq!(roles(&outcomes), [shared, shared, shared, led, led]);
}

fn work_that_fails_abandons_its_keys(world: &World) {
    let careful = options(world).at_most_once().over(world.another().0).unwrap();
    let keys = names(6);
    let panicked =
        catch_unwind(AssertUnwindSafe(|| careful.run_many(&keys[..2], |_| panic!("on purpose"))));
    assert!(panicked.is_err());
    let too_few = careful.run_many(&keys[2..4], |_| vec![answer("one")]);
    assert_eq!(roles(&too_few), [Err(ErrorKind::Invalid); 2]);
    let requests = keys[4..].iter().map(|key| careful.request(key));
    assert_eq!(careful.try_run_many(requests, |_| Err("no line")), Err("no line"));

    let is_lost =
        |key: &String| world.store().record(&world.key(key)).lease_left == Some(Duration::ZERO);
    if world.backend.lists {
        eventually("the end of all leads", || keys.iter().all(is_lost).then_some(()));
    }
    let again = careful.run_many(&keys, |_| panic!("it may have happened"));
    assert_eq!(roles(&again), [Err(ErrorKind::Unknown); 6]);
    all_are(&table(world).run_many(&keys, answers), &keys, Role::Led);
}

fn answers_that_are_lost_repeat_no_work(world: &World) {
    let store = Arc::new(Counted { store: world.another().0, loses: true, ..Counted::new() });
    let careful = options(world).at_most_once().over(store).unwrap();
    let keys = names(20);
    all_are(&careful.run_many(&keys, answers), &keys, Role::Led);
    all_are(&table(world).run_many(&keys, |_| panic!("all were done")), &keys, Role::Replayed);
    assert!(keys.iter().all(|key| world.store().record(&world.key(key)).attempt == 1));
}

fn a_lead_that_was_replaced_is_not_saved(world: &World) {
    let (other, table) = (table(world), table(world));
    let mut successor = None;
    let outcomes = table.run_many(["replaced", "forgotten", "usual"], |missing| {
        let first = other.look_up("replaced").unwrap().unwrap().epoch;
        assert!(other.evict("replaced").unwrap());
        assert!(successor.insert(lead(&other, "replaced")).fence() > first);
        other.forget("forgotten").unwrap();
        answers(missing)
    });
    assert_eq!(roles(&outcomes), [Ok(Role::Overtaken), Ok(Role::Led), Ok(Role::Led)]);
    let response = |key| other.look_up(key).unwrap().and_then(|record| record.response);
    assert_eq!(
        ["replaced", "forgotten", "usual"].map(response),
        [None, None, Some(answer("usual"))]
    );
}

fn a_waiter_elsewhere_hears_of_a_completion(world: &World) {
    let (table, store) = (table(world), world.store());
    let (mut news, key) = (store.listen(), world.key("watched"));
    table.run_many(["watched", "other"], |missing| {
        in_progress(store.claim(&key, &Claim { fingerprint: None, watch: true, ..claim() }));
        answers(missing)
    });
    eventually("the news", || {
        let mut has_heard = false;
        news.wait(Instant::now() + SHORT, &mut |_| has_heard = true).unwrap();
        has_heard.then_some(())
    });
}

/// Catches a batch that was held up on its way, and leads for nobody.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
fn a_claim_that_comes_too_late_leads_nothing(world: &World) {
    let (proxies, url) = crate::proxy::Proxy::before_all(&world.url);
    let store = onceflight::store::open(&url).unwrap();
    let keys = ["a", "b", "c", "d"].map(|name| world.key(name));
    let claims = keys.each_ref().map(|key| (key, claim()));
    store.claim_many(&claims[..2], soon()).unwrap(); // the connection has all that it needs then
    proxies[0].forget_after((world.backend.name == "mysql").into()); // which reads first
    failed(store.claim_many(&claims[2..], Instant::now() + 4 * SHORT));
    proxies[0].deliver();
    assert!(world.store().read(&keys[2]).is_none());
}

/// Catches a call that waits for the store once for each key, and responses that are lost with it.
#[test]
fn a_store_that_is_away_fails_a_batch_once() {
    let memory = MemoryStore::new();
    let flaky = Flaky::over(&memory);
    let table = IdempotencyTable::builder()
        .store_timeout(SHORT)
        .at_most_once()
        .over(flaky.clone())
        .unwrap();
    let keys = names(50);
    let gate = flaky.hold_next_answer(Verb::Claim);
    let outcomes = table.run_many(&keys, |_| panic!("nothing was granted"));
    assert_eq!(roles(&outcomes), [Err(ErrorKind::Store); 50]);
    assert_eq!(flaky.begun(Verb::Claim), 1);
    gate.open();
    let is_free = |key: &String| table.look_up(key).unwrap().is_none();
    eventually("the withdrawal", || keys.iter().all(is_free).then_some(()));

    flaky.every(Verb::Complete, Fault::Fail);
    all_are(&table.run_many(&keys, answers), &keys, Role::Unrecorded);
    flaky.mend();
    let other = IdempotencyTable::over(Arc::new(memory)).unwrap();
    assert!(other.run_many(&keys, |_| panic!("all were done")).iter().all(Result::is_ok));
}

/// Catches callers that wait for a batch's work though they want a key that another process leads.
#[test]
fn a_batch_that_works_holds_up_nobody_else() {
    let store = Arc::new(MemoryStore::new());
    let [other, table] = [(); 2].map(|()| IdempotencyTable::over(store.clone()).unwrap());
    let mut far = Some(lead(&other, "far"));
    let outcomes = table.run_many(["far", "own"], |missing| {
        let (tell, told) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                tell.send(table.request("far").timeout(MAX_WAIT).run(|| answer("again")))
            });
            far.take().unwrap().complete(answer("far")).unwrap();
            assert_eq!(told.recv().unwrap().unwrap().value, answer("far"));
        });
        let within = table.run_many(["own"], |_| panic!("it is led"));
        assert_eq!(roles(&within), [Err(ErrorKind::WouldDeadlock)]);
        answers(missing)
    });
    assert_eq!(roles(&outcomes), [Ok(Role::Shared), Ok(Role::Led)]);
}

/// Catches a batch that draws its epochs without the lock of a single claim, or waits for that lock while it holds others.
#[cfg(feature = "postgres")]
#[test]
fn a_key_whose_lock_is_held_is_left_out() {
    let world = World::new(&POSTGRES);
    let keys = ["locked", "free"].map(|name| world.key(name));
    let lock = i64::from_be_bytes(*keys[0].id().0.first_chunk().unwrap());
    let mut session = ::postgres::Client::connect(&world.url, ::postgres::NoTls).unwrap();
    session.execute("SELECT pg_advisory_lock($1)", &[&lock]).unwrap();
    let claims = keys.each_ref().map(|key| (key, claim()));
    let answers = world.store().0.claim_many(&claims, soon()).unwrap();
    assert!(matches!(answers[..], [None, Some(Claimed::Lead(_))]), "{answers:?}");
}

fn takes_many(world: &World) -> bool {
    !matches!(world.backend.name, "memory" | "memcached")
}

/// Counts what a table asks of a store.
#[derive(Debug)]
struct Counted {
    store: Arc<dyn Store>,
    /// Claims, completions, reads and evictions of one key.
    singles: AtomicUsize,
    /// Leases.
    renewed: AtomicUsize,
    renewed_alone: AtomicUsize,
    /// Whether calls for many keys are done, and their answers lost.
    loses: bool,
}

impl Counted {
    fn new() -> Self {
        let (singles, renewed, renewed_alone) = Default::default();
        Self { store: Arc::new(MemoryStore::new()), singles, renewed, renewed_alone, loses: false }
    }

    fn before(world: &World) -> Arc<Self> {
        Arc::new(Self { store: world.another().0, ..Self::new() })
    }

    fn answer<T>(&self, answer: Result<T, Error>) -> Result<T, Error> {
        if self.loses { Err(Error::store("the answer was lost")) } else { answer }
    }
}

/// Methods that only call those of the store.
macro_rules! passed_on {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty $(, $count:ident)?;)+) => {$(
        fn $name(&self, $($argument: $type,)* at: Instant) -> Result<$answer, Error> {
            $(self.$count.fetch_add(1, Ordering::Relaxed);)?
            self.store.$name($($argument,)* at)
        }
    )+};
}

impl Store for Counted {
    passed_on! {
        claim(key: &RecordKey, claim: &Claim<'_>) -> Claimed, singles;
        complete(key: &RecordKey, held: Held, with: &Response, ttl: Duration) -> Settled, singles;
        renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled, renewed_alone;
        checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        release(key: &RecordKey, held: Held, how: Release) -> Settled;
        withdraw(key: &RecordKey, token: Token) -> ();
        forget(key: &RecordKey) -> bool;
        read(key: &RecordKey) -> Option<Record>, singles;
        read_many(keys: &[&RecordKey]) -> Vec<Option<Record>>;
        list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        evict(key: &RecordKey) -> bool, singles;
        evict_many(keys: &[&RecordKey]) -> Vec<bool>;
        purge(max: usize) -> usize;
        listen() -> Box<dyn News>;
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        at: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        self.answer(self.store.claim_many(claims, at))
    }

    fn renew_many(
        &self,
        leads: &[(&RecordKey, Held)],
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Vec<bool>, Error> {
        let renewed = self.store.renew_many(leads, lease, at)?;
        self.renewed.fetch_add(renewed.iter().filter(|it| **it).count(), Ordering::Relaxed);
        Ok(renewed)
    }

    fn complete_many(&self, all: &[Completion<'_>], at: Instant) -> Result<Vec<bool>, Error> {
        self.answer(self.store.complete_many(all, at))
    }
}
