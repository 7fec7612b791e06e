//! A model of a batch over a store with several servers.
//!
//! A seed chooses which keys the store omits, which replies it loses, which server is down, and
//! where it panics. Each member claims its key, and then completes or withdraws it. Its outcome is
//! checked against the store's records, and the store's requests against the batch's rules.

#![allow(clippy::disallowed_methods, reason = "the model implements a store")]

use std::env;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use test_support::random::Random;

use super::*;
use crate::idempotency::workers::pool::WorkerPool;
use crate::platform::clock::FOREVER;
use crate::platform::sync::Mutex;
use crate::store::{
    Claim, Claimed, Completion, Held, MemoryStore, News, Record, RecordId, RecordKey, Release,
    Response, Settled, Store, Token,
};

const SERVERS: u64 = 3;
const MAX_MEMBERS: u64 = 40;
const SEEDS_PER_HISTORY: u64 = 50;
const HOUR: Duration = Duration::from_secs(3600);

/// Every member with a multiple of this number withdraws its claim, for which it needs a thread.
const WITHDRAWING_INTERVAL: usize = 7;

#[test]
fn each_member_gets_the_outcome_of_its_own_key() {
    for seed in seeds() {
        let model = Model::new(seed);
        let operations = (0..model.keys.len()).map(|member| model.run(member));
        let result = catch_unwind(AssertUnwindSafe(|| Batch::new(&model.calls).finish(operations)));
        let panics = model.store.log.lock().single_panics.len();
        assert_eq!(result.is_err(), panics > 0, "ONCEFLIGHT_SEED={seed}: the panic must continue");
        model.check_outcomes(&[]);
        let requests = model.store.log.lock().singles_to_failed_server;
        assert!(requests <= 1, "ONCEFLIGHT_SEED={seed}: {requests} requests waited for one outage");
    }
}

#[test]
fn stragglers_block_nobody_and_may_be_failed_or_dropped() {
    for seed in seeds() {
        let model = Model::new(seed);
        let operations = (0..model.keys.len()).map(|member| model.run(member));
        let stragglers = Batch::for_backlog(&model.calls, HOUR).advance(operations);
        assert_eq!(0, model.store.log.lock().singles, "ONCEFLIGHT_SEED={seed}: a member blocked");

        let mut random = Random(seed);
        let mut interrupted = Vec::new();
        for (member, straggler) in stragglers.into_iter().enumerate() {
            let Some(mut straggler) = straggler else { continue };
            match random.below(4) {
                0 => interrupted.push(member),
                1 if straggler.is_claiming() => {
                    let singles = model.store.log.lock().singles;
                    straggler.fail_requests(&Error::store("the caller has gone"));
                    straggler.finish();
                    assert_eq!(singles, model.store.log.lock().singles, "ONCEFLIGHT_SEED={seed}");
                    interrupted.push(member);
                }
                _ => straggler.finish(),
            }
        }
        model.check_outcomes(&interrupted);
    }
}

#[test]
fn healthy_batch_takes_one_request_for_each_step_and_server() {
    let model = Model::with_faults(Faults::default(), 0, 100);
    let completing = (0..model.keys.len()).filter(|member| member % WITHDRAWING_INTERVAL != 0);
    Batch::new(&model.calls).finish(completing.map(|member| model.run(member)));
    let log = model.store.log.lock();
    assert_eq!((2 * SERVERS, 0), (log.batches, log.singles));
}

fn seeds() -> Range<u64> {
    let number = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("ONCEFLIGHT_SEED", 0);
    first..first + SEEDS_PER_HISTORY * number("ONCEFLIGHT_HISTORIES", 10)
}

struct Model {
    seed: u64,
    store: Arc<FaultyStore>,
    calls: Calls,
    keys: Vec<RecordKey>,
    outcomes: Mutex<Vec<Option<Outcome>>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Completed,
    Withdrawn,
    Failed { may_be_claimed: bool },
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let faults = Faults {
            omitted_percent: *random.of(&[0, 10, 100]),
            lost_percent: *random.of(&[0, 30]),
            panic_percent: *random.of(&[0, 0, 10]),
            failed_server: random.one_in(2).then(|| random.below(SERVERS)),
            fails_only_singles: random.one_in(2),
        };
        Self::with_faults(faults, seed, random.within(1..MAX_MEMBERS))
    }

    fn with_faults(faults: Faults, seed: u64, members: u64) -> Self {
        let random = Mutex::new(Random(seed));
        let store = Arc::new(FaultyStore {
            records: MemoryStore::new(),
            faults,
            random,
            log: Mutex::default(),
        });
        let key = |member: u64| RecordKey::new(seed.to_string(), member.to_string()).unwrap();
        let keys: Vec<_> = (0..members).map(key).collect();
        let calls = Calls::new(Arc::clone(&store) as _, HOUR, WorkerPool::default());
        Self { seed, store, calls, outcomes: Mutex::new(vec![None; keys.len()]), keys }
    }

    async fn run(&self, member: usize) {
        let key = &self.keys[member];
        let call = self.calls.start(Purpose::Claim { limit: FOREVER });
        let token = Token::draw().unwrap();
        let claim = Claim { token, ..Claim::for_test() };
        let result = match call.claim(key, &claim).await {
            Ok(Claimed::Lead(_)) if member.is_multiple_of(WITHDRAWING_INTERVAL) => {
                call.withdraw(key, token).await.map(|()| Outcome::Withdrawn)
            }
            Ok(Claimed::Lead(grant)) => {
                let held = Held { token, epoch: grant.epoch };
                let settled = call.complete(key, held, &Response::new(0, key.key()), HOUR).await;
                // A member that has received the grant of another key would be rejected.
                assert_ne!(Ok(Settled::Stale), settled);
                settled.map(|_| Outcome::Completed)
            }
            Ok(claimed) => panic!("a new key has returned {claimed:?}"),
            Err(error) => Err(error),
        };
        let outcome =
            result.unwrap_or(Outcome::Failed { may_be_claimed: call.sent_at().is_some() });
        assert_eq!(None, self.outcomes.lock()[member].replace(outcome));
    }

    /// `interrupted` lists the members that were dropped, or whose requests were failed.
    fn check_outcomes(&self, interrupted: &[usize]) {
        let outcomes = self.outcomes.lock();
        for (member, key) in self.keys.iter().enumerate() {
            let record = self.store.records.read(key, Instant::now() + HOUR).unwrap();
            let has_panicked = self.store.log.lock().single_panics.contains(&key.id());
            let is_down = self.store.faults.failed_server == Some(self.store.server_of(key));
            let is_right = match outcomes[member] {
                Some(Outcome::Completed) => record
                    .and_then(|record| record.response)
                    .is_some_and(|response| response.data() == key.key()),
                Some(Outcome::Withdrawn) => record.is_none(),
                Some(Outcome::Failed { may_be_claimed }) => {
                    (is_down || interrupted.contains(&member))
                        && (may_be_claimed || record.is_none())
                }
                None => has_panicked || interrupted.contains(&member),
            };
            assert!(
                is_right,
                "ONCEFLIGHT_SEED={}: member {member} has {:?}",
                self.seed, outcomes[member]
            );
        }
    }
}

#[derive(Debug, Default)]
struct Faults {
    /// The share of a batch's keys that get no result.
    omitted_percent: u64,
    /// The share of batches that fail after they have been applied.
    lost_percent: u64,
    panic_percent: u64,
    failed_server: Option<u64>,
    /// Whether that server still answers batches, so that its members reach their later requests.
    fails_only_singles: bool,
}

#[derive(Default)]
struct Log {
    batches: u64,
    singles: u64,
    singles_to_failed_server: u64,
    single_panics: Vec<RecordId>,
}

struct FaultyStore {
    records: MemoryStore,
    faults: Faults,
    random: Mutex<Random>,
    log: Mutex<Log>,
}

impl FaultyStore {
    fn happens(&self, percent: u64) -> bool {
        self.random.lock().percent(percent)
    }

    fn check_server(&self, key: &RecordKey) -> Result<(), Error> {
        let is_down = self.faults.failed_server == Some(self.server_of(key));
        if is_down { Err(Error::unavailable("the server is stopped")) } else { Ok(()) }
    }

    fn begin_single(&self, key: &RecordKey) -> Result<(), Error> {
        self.log.lock().singles += 1;
        self.check_server(key).inspect_err(|_| self.log.lock().singles_to_failed_server += 1)?;
        if self.happens(self.faults.panic_percent) {
            self.log.lock().single_panics.push(key.id());
            // Unlike `panic!`, this prints nothing.
            resume_unwind(Box::new("the store has a bug"));
        }
        Ok(())
    }

    /// Applies `request` to the index of each key that the batch doesn't omit.
    fn batch<T>(
        &self,
        keys: &[&RecordKey],
        request: impl Fn(usize) -> T,
    ) -> Result<Vec<Option<T>>, Error> {
        self.log.lock().batches += 1;
        assert!(keys.is_sorted_by(|key, next| key.id() < next.id()));
        if !self.faults.fails_only_singles {
            self.check_server(keys[0])?;
        }
        let result = |index| (!self.happens(self.faults.omitted_percent)).then(|| request(index));
        let results = (0..keys.len()).map(result).collect();
        if self.happens(self.faults.panic_percent) {
            resume_unwind(Box::new("the store has a bug"));
        }
        if self.happens(self.faults.lost_percent) {
            Err(Error::store("the reply is lost"))
        } else {
            Ok(results)
        }
    }
}

impl std::fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.faults.fmt(f)
    }
}

/// Implements the methods that the model never calls.
macro_rules! unused {
    ($(fn $method:ident($($type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $(_: $type,)* _: Instant) -> Result<$output, Error> {
            unreachable!("no member makes this request")
        }
    )*};
}

impl Store for FaultyStore {
    fn server_of(&self, key: &RecordKey) -> u64 {
        u64::from(key.id().0[0]) % SERVERS
    }

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        self.begin_single(key)?;
        self.records.claim(key, claim, deadline)
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.begin_single(key)?;
        self.records.complete(key, held, response, ttl, deadline)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        self.begin_single(key)?;
        self.records.withdraw(key, token, deadline)
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        let keys: Vec<_> = claims.iter().map(|(key, _)| *key).collect();
        self.batch(&keys, |index| {
            self.records.claim(keys[index], &claims[index].1, deadline).unwrap()
        })
    }

    fn complete_many(
        &self,
        completions: &[Completion<'_>],
        deadline: Instant,
    ) -> Result<Vec<bool>, Error> {
        let keys: Vec<_> = completions.iter().map(|completion| completion.key).collect();
        let results = self.batch(&keys, |index| {
            let Completion { key, held, response, ttl } = completions[index];
            self.records.complete(key, held, response, ttl, deadline).unwrap()
        })?;
        Ok(results.into_iter().map(|settled| settled == Some(Settled::Done)).collect())
    }

    unused! {
        fn renew(&RecordKey, Held, Option<Duration>) -> Settled;
        fn checkpoint(&RecordKey, Held, &[u8]) -> Settled;
        fn release(&RecordKey, Held, Release) -> Settled;
        fn forget(&RecordKey) -> bool;
        fn read(&RecordKey) -> Option<Record>;
        fn list(&[u8], Option<RecordId>, usize) -> Vec<Record>;
        fn evict(&RecordKey) -> bool;
        fn purge(usize) -> usize;
        fn listen() -> Box<dyn News>;
    }
}
