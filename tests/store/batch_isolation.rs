//! The keys of a batch don't affect each other, because they may belong to unrelated callers.

use std::any::Any;
use std::thread;
use std::time::Duration;

use ::mysql::TxOpts;
use ::mysql::prelude::Queryable;
use ::postgres::NoTls;
use onceflight::Response;
use onceflight::store::{
    self, Claimed, Completion, Held, MysqlStore, PostgresStore, RecordKey, RecordState, Settled,
    Store,
};
use test_support::proxy::Proxy;
use test_support::servers::accepting_volatile;

use crate::batching_store::with_parameter;
use crate::harness::*;
use crate::mysql_server;

const MIB: usize = 1 << 20;

suite!(@postgres, POSTGRES, "postgres":
    one_of_two_claims_of_a_key_leads,
    large_record_is_left_out_of_a_batch,
    unrelated_callers_share_only_small_records,
    read_without_payload_transfers_none,
    locked_row_is_skipped;
    alone: call_for_a_locked_row_lets_others_use_its_connection,
);
suite!(@mysql, MYSQL, "mysql":
    one_of_two_claims_of_a_key_leads,
    large_record_is_left_out_of_a_batch,
    unrelated_callers_share_only_small_records,
    read_without_payload_transfers_none,
    locked_row_is_skipped;
    alone: call_for_a_locked_row_lets_others_use_its_connection,
);
suite!(@redis, REDIS, "redis":
    one_of_two_claims_of_a_key_leads,
    large_record_is_left_out_of_a_batch,
    unrelated_callers_share_only_small_records,
    read_without_payload_transfers_none,
    replies_are_divided_among_round_trips,
);

fn is_lead(result: Option<&Claimed>) -> bool {
    matches!(result, Some(Claimed::Lead(_)))
}

fn store_response(world: &World, key: &RecordKey, data: &[u8], ttl: Duration) {
    let held = world.store().lead(key, &claim()).held;
    assert_eq!(world.store().complete(key, held, data, ttl), Settled::Done);
}

fn expired_key(world: &World, name: &str) -> RecordKey {
    let key = world.key(name);
    store_response(world, &key, b"old", Duration::ZERO);
    eventually("its expiry", || world.store().read(&key).is_none().then_some(()));
    key
}

fn through_proxy(world: &World) -> (Proxy, Client) {
    let (mut proxies, url) = Proxy::for_url(&accepting_volatile(&world.url));
    (proxies.remove(0), Client(store::open(&url).unwrap()))
}

/// Locks the row of a record until the result is dropped.
fn lock_row(world: &World, key: &RecordKey) -> Box<dyn Any> {
    let lock = |id| format!("BEGIN; SELECT 1 FROM onceflight_records WHERE id = {id} FOR UPDATE");
    if world.backend.name == "postgres" {
        let mut session = ::postgres::Client::connect(&world.url, NoTls).unwrap();
        session.batch_execute(&lock(format!("'\\x{}'", key.id()))).unwrap();
        Box::new(session)
    } else {
        let mut session = mysql_server::connect(&world.url);
        session.query_drop(lock(format!("x'{}'", key.id()))).unwrap();
        Box::new(session)
    }
}

fn one_of_two_claims_of_a_key_leads(world: &World) {
    let store = world.store();
    for key in [world.key("new"), expired_key(world, "expired")] {
        let claims = [(&key, claim()), (&key, claim())];
        let results = store.0.claim_many(&claims, soon()).unwrap();
        let leads = claims.iter().zip(results).filter(|(_, result)| is_lead(result.as_ref()));
        let leads: Vec<_> = leads.map(|((_, claim), result)| led(claim, result.unwrap())).collect();
        assert_eq!(leads.len(), 1);
        assert_eq!(store.complete(&key, leads[0].held, b"new", LONG), Settled::Done);
    }
}

fn large_record_is_left_out_of_a_batch(world: &World) {
    let keys = ["large", "small", "new", "checkpointed"].map(|name| world.key(name));
    let large = vec![7; 2 * MIB];
    store_response(world, &keys[0], &large, LONG);
    store_response(world, &keys[1], b"small", LONG);
    let claims = keys.each_ref().map(|key| (key, claim()));
    // The batch repeats this claim, whose lead must not lose its checkpoint.
    let held = world.store().lead(&keys[3], &claims[3].1).held;
    assert_eq!(world.store().checkpoint(&keys[3], held, &large), Settled::Done);

    let (proxy, store) = through_proxy(world);
    let results = store.0.claim_many(&claims, soon()).unwrap();
    let is_expected =
        matches!(results[..], [None, Some(Claimed::Completed(_)), Some(Claimed::Lead(_)), None]);
    assert!(is_expected);
    assert!(proxy.max_reply_len() < MIB, "{}", proxy.max_reply_len());

    // A read has no way to omit a key, so it fetches each large record separately.
    let records = store.0.read_many(&keys.each_ref(), soon()).unwrap();
    assert_eq!(records.len(), keys.len());
    for (key, record) in keys.iter().zip(records) {
        assert!(stable_fields(record) == stable_fields(world.store().read(key)), "{key:?}");
    }
    assert!(proxy.max_reply_len() < 3 * MIB, "{}", proxy.max_reply_len());
}

fn unrelated_callers_share_only_small_records(world: &World) {
    let keys = ["image", "small"].map(|name| world.key(name));
    store_response(world, &keys[0], &vec![7; MIB / 8], LONG);
    store_response(world, &keys[1], b"small", LONG);
    let claims = keys.each_ref().map(|key| (key, claim()));

    let (proxy, store) = through_proxy(world);
    let results = store.0.claim_small(&claims, soon()).unwrap();
    assert!(matches!(results[..], [None, Some(Claimed::Completed(_))]));
    let records = store.0.read_small(&keys.each_ref(), soon()).unwrap();
    assert!(matches!(records[..], [None, Some(Some(_))]));
    assert!(proxy.max_reply_len() < MIB / 16, "{}", proxy.max_reply_len());

    // The batch of one caller has to hold all of its records anyway.
    let results = store.0.claim_many(&claims, soon()).unwrap();
    assert!(matches!(results[..], [Some(Claimed::Completed(_)), Some(Claimed::Completed(_))]));
}

fn read_without_payload_transfers_none(world: &World) {
    let key = world.key("report");
    store_response(world, &key, &vec![7; MIB], LONG);
    let (proxy, store) = through_proxy(world);
    assert!(store.0.read_without_payload(&key, soon()).unwrap().is_some());
    assert!(proxy.max_reply_len() < MIB / 16, "{}", proxy.max_reply_len());
}

/// Redis holds the replies of a round trip in the memory that `maxmemory` limits.
fn replies_are_divided_among_round_trips(world: &World) {
    const KEYS: u8 = 100;
    let data = |number: u8| vec![number; if number.is_multiple_of(2) { MIB / 4 } else { 10 }];
    let keys: Vec<_> = (0..KEYS).map(|number| world.key(&number.to_string())).collect();
    for (number, key) in (0..KEYS).zip(&keys) {
        store_response(world, key, &data(number), LONG);
    }
    let (proxy, store) = through_proxy(world);
    let claims: Vec<_> = keys.iter().map(|key| (key, claim())).collect();
    let results = store.0.claim_many(&claims, soon()).unwrap();
    let replayed = results.into_iter().map(|result| completed(result.unwrap()).data().to_vec());
    assert!(replayed.eq((0..KEYS).map(data)));
    let records = store.0.read_many(&keys.iter().collect::<Vec<_>>(), soon()).unwrap();
    let responses = records.into_iter().map(|record| record.unwrap().response.unwrap());
    assert!(responses.map(|response| response.data().to_vec()).eq((0..KEYS).map(data)));
    assert!(proxy.max_reply_len() <= 4 * MIB, "{}", proxy.max_reply_len());
    assert!(proxy.messages_received() < u64::from(KEYS) / 2, "{}", proxy.messages_received());
}

fn call_for_a_locked_row_lets_others_use_its_connection(world: &World) {
    let (proxies, url) = Proxy::for_url(&world.url);
    let store = Client(store::open(&with_parameter(&url, "max_connections=1")).unwrap());
    let [locked, free] = ["locked", "free"].map(|name| world.key(name));
    let [of_locked, of_free] = [&locked, &free].map(|key| store.lead(key, &claim()).held);
    let complete = || assert_eq!(store.complete(&locked, of_locked, b"done", LONG), Settled::Done);
    let evict = || assert!(store.0.evict(&locked, soon()).unwrap());
    for call in [&complete as &(dyn Fn() + Sync), &evict] {
        let lock = lock_row(world, &locked);
        let sent = proxies[0].messages_sent();
        thread::scope(|scope| {
            let blocked = scope.spawn(call);
            eventually("its request", || (proxies[0].messages_sent() > sent).then_some(()));
            assert_eq!(store.0.renew(&free, of_free, Some(LONG), soon()), Ok(Settled::Done));
            assert!(!blocked.is_finished());
            drop(lock);
        });
    }
}

fn locked_row_is_skipped(world: &World) {
    let store = world.store();
    let keys = ["locked", "free"].map(|name| world.key(name));
    let leads: [(_, Held); 2] = keys.each_ref().map(|key| (key, store.lead(key, &claim()).held));
    let expired = ["expired and locked", "expired"].map(|name| expired_key(world, name));
    let locks = [&keys[0], &expired[0]].map(|key| lock_row(world, key));

    let claims = expired.each_ref().map(|key| (key, claim()));
    let results = store.0.claim_many(&claims, soon()).unwrap();
    assert!(matches!(results[..], [None, Some(Claimed::Lead(_))]), "{results:?}");
    assert_eq!(store.0.renew_many(&leads, Some(3 * LONG), soon()).unwrap(), [false, true]);
    assert!(store.record(&keys[1]).lease_left > Some(2 * LONG));
    let response = &Response::new(200, b"done");
    let completions = leads.map(|(key, held)| Completion { key, held, response, ttl: LONG });
    assert_eq!(store.0.complete_many(&completions, soon()).unwrap(), [false, true]);
    assert_eq!(store.record(&keys[1]).state, RecordState::Completed);
    assert_eq!(store.0.evict_many(&keys.each_ref(), soon()).unwrap(), [false, true]);
    assert!(store.read(&keys[1]).is_none());
    assert_eq!(store.0.complete_many(&completions[..1], soon()).unwrap(), [false]);
    let free = world.key("released");
    let releases = [leads[0], (&free, store.lead(&free, &claim()).held)];
    let releases = releases.map(|(key, held)| (key, held, CANCEL));
    assert_eq!(store.0.release_many(&releases, soon()).unwrap(), [false, true]);

    // The single calls succeed afterwards.
    drop(locks);
    assert_eq!(store.respond(&keys[0], leads[0].1, response, LONG), Settled::Done);
    store.lead(&expired[0], &claims[0].1);
}

#[test]
fn uncommitted_mysql_claim_is_skipped() {
    let world = World::new(&MYSQL);
    let keys = ["uncommitted", "free"].map(|name| world.key(name));
    let store = MysqlStore::open(&world.url).unwrap();
    let mut session = mysql_server::connect(&world.url);
    let mut tx = session.start_transaction(TxOpts::default()).unwrap();
    assert!(is_lead(Some(&store.claim_in(&mut tx, &keys[0], &claim()).unwrap())));
    let claims = keys.each_ref().map(|key| (key, claim()));
    let results = world.store().0.claim_many(&claims, soon()).unwrap();
    assert!(matches!(results[..], [None, Some(Claimed::Lead(_))]), "{results:?}");
}

#[test]
fn only_batches_with_many_new_keys_queue_for_the_postgres_lock_table() {
    // Advisory locks apply to a whole database, so they would block other tests in the shared one.
    let world = World::new(&POSTGRES);
    let name = unique();
    let mut admin = ::postgres::Client::connect(&world.url, NoTls).unwrap();
    admin.batch_execute(&format!("CREATE DATABASE \"{name}\"")).unwrap();
    let url = format!("{}/{name}", world.url.rsplit_once('/').unwrap().0);
    let store = PostgresStore::open(&url).unwrap();
    let mut session = ::postgres::Client::connect(&url, NoTls).unwrap();
    let take_all_slots =
        "SELECT pg_advisory_lock(x'6f6e6365'::integer, slot) FROM generate_series(0, 7) AS slot";
    session.batch_execute(take_all_slots).unwrap();

    let keys: Vec<_> = (0..200).map(|number| world.key(&number.to_string())).collect();
    let count_leads = |count: usize| {
        let claims: Vec<_> = keys[..count].iter().map(|key| (key, claim())).collect();
        let results = store.claim_many(&claims, soon())?;
        Ok(results.iter().filter(|result| is_lead(result.as_ref())).count())
    };
    let counts: [Result<_, onceflight::Error>; 3] = [50, 100, 200].map(count_leads);
    assert!(matches!(counts, [Ok(50), Ok(50), Err(_)]), "{counts:?}");
    admin.batch_execute(&format!("DROP DATABASE \"{name}\" WITH (FORCE)")).unwrap();
}
