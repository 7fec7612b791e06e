//! A scope is the namespace of a key.

use std::time::Duration;

use onceflight::ErrorKind;
use onceflight::store::MemoryStore;

use crate::support::*;

#[test]
fn scopes_separate_equal_keys() {
    let [one, two] = processes(default_options);
    let ada = one.request("k").scope("ada").fingerprint("a").begin().lead();
    let bob = two.request("k").scope("bob").fingerprint("b").begin().lead();
    let nobody = one.begin("k").lead();
    ada.complete(response(1)).unwrap();
    bob.complete(response(2)).unwrap();
    nobody.complete(response(3)).unwrap();
    for process in [&one, &two] {
        let replay = |scope: &str, fingerprint: &str| {
            process.request("k").scope(scope).fingerprint(fingerprint).begin().replayed()
        };
        assert_eq!((1, 2), (replay("ada", "a"), replay("bob", "b")));
        assert_eq!(3, process.begin("k").replayed());
    }
}

#[test]
fn boundary_between_scope_and_key_is_unambiguous() {
    let [one, two] = processes(default_options);
    let names =
        [("ab", "c", ""), ("a", "bc", ""), ("", "abc", ""), ("abc", "", ""), ("a", "b", "c")];
    let leads = names.map(|(scope, key, fingerprint)| {
        one.request(key).scope(scope).fingerprint(fingerprint).begin().lead()
    });
    for (lead, status) in leads.into_iter().zip(0..) {
        lead.complete(response(status)).unwrap();
    }
    for ((scope, key, fingerprint), status) in names.into_iter().zip(0..) {
        let replay = two.request(key).scope(scope).fingerprint(fingerprint).begin().replayed();
        assert_eq!(status, replay);
    }
}

#[test]
fn tables_scope_applies_to_requests_and_operator_calls() {
    let store = MemoryStore::new();
    let ada = Process::new(&store, |table| table.scope("ada"));
    let bob = Process::new(&store, |table| table.scope("bob"));
    ada.begin("k").lead().complete(response(1)).unwrap();
    bob.begin("k").lead().complete(response(2)).unwrap();
    assert_eq!(1, bob.request("k").scope("ada").begin().replayed());
    assert_eq!(b"ada", ada.record("k").key.scope());
    let listed = ada.list(None, 10).unwrap();
    assert_eq!(vec![&b"ada"[..]], listed.iter().map(|r| r.key.scope()).collect::<Vec<_>>());
    assert!(ada.forget("k").unwrap());
    assert_eq!(2, bob.begin("k").replayed());
    ada.begin("k").lead().cancel().unwrap();
}

/// A scope of 16 bytes could be mistaken for that of an HTTP server.
#[test]
fn operator_calls_match_the_exact_key_in_any_scope() {
    let [one] = processes(|table| table.scope("shop.example.com"));
    one.begin("ann@mail.example").lead().complete(response(1)).unwrap();
    assert!(one.look_up("ann").unwrap().is_none());
    assert!(!one.evict("ann").unwrap());
    assert_eq!(1, one.begin("ann@mail.example").replayed());
    assert_eq!(0, one.flaky.begun(Operation::List), "a miss costs no list");
}

#[test]
fn oversized_scope_is_rejected() {
    let [one] = processes(default_options);
    let (longest, too_long) = ([7; 1024], [7; 1025]);
    one.request("k").scope(&longest).begin().lead().cancel().unwrap();
    let refused = error(one.request("k").scope(&too_long).timeout(Duration::ZERO).begin());
    assert_eq!(ErrorKind::TooLarge, refused.kind());
    assert!(refused.to_string().contains("1025") && refused.to_string().contains("1024"));
    let table = onceflight::IdempotencyTable::builder().scope(too_long);
    assert_eq!(ErrorKind::TooLarge, kind(table.over(one.flaky.clone())));
}
