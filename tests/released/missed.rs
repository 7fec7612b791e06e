//! The formats of a request for a missed response and of its copy, as 9e3ecfd stored them. Both
//! records last only seconds, so this file holds their bytes instead of a dump.

use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::IdempotencyTable;
use onceflight::idempotency::Begin;
use onceflight::store::{Claim, Claimed, MemoryStore, RecordKey, Response, Store, Token};

/// 9e3ecfd derives these from the scope `shop` and the key `stock`, without a fingerprint.
const REQUEST_SCOPE: &[u8] =
    b"\0onceflight: missed\xb8\xc7\x07\x12\x46\xf8\xec\xa8\x53\xa3\x76\xeb\xdc\x05\x12\xd4";
const REQUEST_KEY: &[u8] = b"\x73\x0f\x8a\xfe\xfd\xf4\xf1\x29\x8b\x5d\xc1\x33\x0f\xb9\xe0\x6a\
    \xd2\x34\x68\x0d\xca\x93\xd3\xf1\x80\xfc\x5c\x18\x3c\xee\xc5\x6d";
const REQUEST_TOKEN: Token = Token(*b"missed responses");

const TIMEOUT: Duration = Duration::from_secs(100);

#[test]
fn request_of_9e3ecfd_gets_its_copy() {
    let store = Arc::new(MemoryStore::new());
    let deadline = Instant::now() + TIMEOUT;
    let request = RecordKey::new(REQUEST_SCOPE, REQUEST_KEY).unwrap();
    let claim = Claim {
        token: REQUEST_TOKEN,
        fingerprint: None,
        lease: Some(TIMEOUT),
        keep: Some(TIMEOUT),
        take_over: false,
        watch: false,
        following: None,
    };
    let Claimed::Lead(ticket) = store.claim(&request, &claim, deadline).unwrap() else {
        panic!("the first request should be granted");
    };
    let copy_name = [REQUEST_KEY, &ticket.epoch.to_be_bytes()].concat();
    let copy_key = RecordKey::new(REQUEST_SCOPE, copy_name).unwrap();

    let builder = IdempotencyTable::builder().scope("shop").ttl(Duration::ZERO);
    let table = builder.over(Arc::clone(&store) as Arc<dyn Store>).unwrap();
    let key = RecordKey::new("shop", "stock").unwrap();
    let mut epochs = Vec::new();
    let copy = loop {
        assert!(Instant::now() < deadline, "the leader has written no copy");
        if let Begin::Lead(lead) = table.begin("stock").unwrap() {
            epochs.push(store.read(&key, deadline).unwrap().expect("a lead has a record").epoch);
            lead.complete(Response::new(201, b"seven")).unwrap();
        }
        if let Some(copy) = store.read(&copy_key, deadline).unwrap().and_then(|row| row.response) {
            break copy;
        }
    };

    let (epoch, data) = copy.data().split_first_chunk().unwrap();
    assert!(epochs.contains(&u64::from_be_bytes(*epoch)));
    assert_eq!((201, &b"seven"[..]), (copy.status(), data));
}
