//! A unique key with several callers: who waits, who repeats, who reads, and what earlier releases find.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use http::{Request, Response};
use onceflight::IdempotencyTable;
use onceflight::http::{Builder, Idempotency};
use onceflight::store::{RecordState, Store};

use crate::support::{answer, execution, over_stores, problem, request};

pub const KEY: &str = "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936";

pub fn order(key: &str, caller: &str) -> Request<&'static str> {
    let mut order = request(key, "3 teas");
    order.headers_mut().insert("host", "shop.example".parse().unwrap());
    if !caller.is_empty() {
        order.headers_mut().insert("authorization", caller.parse().unwrap());
    }
    order
}

/// `executed`, `replayed`, or the name of the problem.
pub fn outcome(response: &Response<Vec<u8>>) -> String {
    match ["idempotent-replayed", "onceflight-problem"]
        .map(|it| response.headers().contains_key(it))
    {
        [true, _] => "replayed".into(),
        [_, true] => problem(response),
        _ => "executed".into(),
    }
}

fn server(store: &Arc<dyn Store>, rules: Builder) -> Idempotency {
    rules.over(IdempotencyTable::over(Arc::clone(store)).unwrap())
}

fn send(server: &Idempotency, caller: &str, status: u16) -> String {
    outcome(&server.handle(order(KEY, caller), |_| answer(status)))
}

fn by_users() -> Builder {
    Idempotency::builder().verified_principal(|headers| {
        headers.get("authorization").map(|user| user.as_bytes().to_vec()).unwrap_or_default()
    })
}

#[test]
fn another_verified_user_has_an_order_of_their_own() {
    over_stores("unique-users", |store| {
        let server = server(store, by_users());
        let told = ["ada", "bob", "", "ada", "bob"].map(|caller| send(&server, caller, 201));
        assert_eq!(told, ["executed", "executed", "carried-out", "replayed", "replayed"]);
    });
}

#[test]
fn a_guest_who_logs_in_has_ordered() {
    over_stores("unique-login", |store| {
        let server = server(store, by_users());
        let told = ["", "ada", ""].map(|caller| send(&server, caller, 201));
        assert_eq!(told, ["executed", "carried-out", "replayed"]);
    });
}

#[test]
fn an_operator_can_call_all_keys_unique() {
    over_stores("unique-all", |store| {
        let server = server(store, Idempotency::builder().unique_keys(true));
        let send = |key, caller| outcome(&server.handle(order(key, caller), |_| answer(201)));
        let told = [send("k7", "ada"), send("k7", "renewed"), send("K7", "ada")];
        assert_eq!(told, ["executed", "carried-out", "executed"]);
    });
}

/// Catches a retry with a new token that gets the refusal of the old one, or is executed beside it.
#[test]
fn another_caller_waits_for_the_first_one() {
    for (status, expected) in [(201, "carried-out"), (401, "executed")] {
        over_stores(&format!("unique-waits-{status}"), |store| {
            let server = &server(store, Idempotency::builder().wait(Duration::from_secs(60)));
            let hasty = self::server(store, Idempotency::builder().wait(Duration::ZERO));
            thread::scope(|scope| {
                let (told, retry) = channel();
                server.handle(order(KEY, "expired"), |_| {
                    assert_eq!(send(&hasty, "renewed", 201), "in-progress");
                    scope.spawn(move || told.send(send(server, "renewed", 201)));
                    answer(status)
                });
                assert_eq!(retry.recv().unwrap(), expected);
            });
        });
    }
}

/// Catches the first caller, who reads the answer of the one that has repeated its request.
#[test]
fn what_may_be_repeated_is_the_next_callers() {
    over_stores("unique-repeated", |store| {
        let server = server(store, Idempotency::builder());
        send(&server, "ada", 500);
        let attempt = Cell::new(0);
        server.handle(order(KEY, "renewed"), |request| {
            attempt.set(execution(&request).attempt);
            answer(201)
        });
        assert_eq!(attempt.get(), 2);
        let told = ["ada", "", "renewed"].map(|caller| send(&server, caller, 201));
        assert_eq!(told, ["carried-out", "carried-out", "replayed"]);
    });
}

/// Also if the record began as another caller's.
#[test]
fn a_checkpoint_is_for_the_caller_that_left_it() {
    for (first, status) in [("ada", 500), ("ada", 402), ("eve", 500), ("eve", 402)] {
        over_stores(&format!("unique-checkpoint-{first}-{status}"), |store| {
            let server = server(store, Idempotency::builder());
            send(&server, first, 500);
            server.handle(order(KEY, "ada"), |request| {
                execution(&request).set_checkpoint(b"packed").unwrap();
                answer(status)
            });
            assert_eq!(["eve", ""].map(|it| send(&server, it, 201)), ["outcome-unknown"; 2]);
            let found = Cell::new(None);
            server.handle(order(KEY, "ada"), |request| {
                found.set(execution(&request).checkpoint);
                answer(201)
            });
            assert_eq!(found.take(), Some(b"packed".to_vec()));
        });
    }
}

#[test]
fn the_second_users_order_outlasts_the_first_ones_record() {
    over_stores("unique-second-user", |store| {
        let server = server(store, by_users());
        server.handle(order(KEY, "ada"), |_| {
            assert_eq!(send(&server, "bob", 201), "executed");
            answer(402)
        });
        let told = ["bob", "ada", "bob"].map(|caller| send(&server, caller, 201));
        assert_eq!(told, ["replayed", "executed", "replayed"]);
    });
}

/// A process has died, and has left a record under a name that the caller had before.
#[test]
#[cfg(all(feature = "sqlite", feature = "tower"))]
fn a_copy_is_known_whatever_is_left_of_its_lease() {
    use onceflight::layers::internal::Caller;
    use onceflight::store::{Claim, Token};

    for (is_copy, days, expected) in [(true, 1, "executed"), (false, 20, "in-progress")] {
        let dir = crate::support::Dir::new(&format!("unique-lease-{days}"));
        let url = format!("sqlite:{}", dir.0.join("records.db").display());
        let store = onceflight::store::open(&url).unwrap();
        let server = server(&store, Idempotency::builder().wait(Duration::ZERO));
        let by = |badge: u8, earlier: &[[u8; 16]]| {
            let mut order = order(KEY, "");
            order.extensions_mut().insert(Caller::new([9; 16], &[badge; 16], earlier));
            order
        };
        let soon = Instant::now() + Duration::from_secs(60);
        let name = server.records_of(KEY, &by(1, &[])).remove(1);
        let mut fingerprint = None;
        server.handle(by(1, &[]), |_| {
            fingerprint = store.read(&name, soon).unwrap().unwrap().fingerprint;
            answer(402)
        });
        let claim = Claim {
            token: if is_copy { Token(name.id().0) } else { Token::draw().unwrap() },
            fingerprint: fingerprint.as_deref(),
            lease: Some(Duration::from_secs(days * 24 * 3600)),
            keep: None,
            take_over: true,
            watch: false,
            following: None,
        };
        let _ = store.claim(&name, &claim, soon).unwrap();
        assert_eq!(outcome(&server.handle(by(2, &[[1; 16]]), |_| answer(201))), expected);
    }
}

/// Catches an order that is repeated under the name of its first attempt's copy, where other callers don't find it.
#[test]
#[cfg(feature = "tower")]
fn the_copy_of_a_failed_attempt_is_no_record() {
    use onceflight::layers::internal::Caller;

    over_stores("unique-failed-copy", |store| {
        let server = server(store, Idempotency::builder());
        let send = |cookie: u8, earlier: &[[u8; 16]], status| {
            let mut order = order(KEY, "");
            order.extensions_mut().insert(Caller::new([cookie; 16], &[cookie; 16], earlier));
            outcome(&server.handle(order, |_| answer(status)))
        };
        let told = [send(1, &[], 500), send(2, &[[1; 16]], 201), send(3, &[], 201)];
        assert_eq!(told, ["executed", "executed", "carried-out"]);
    });
}

#[test]
fn a_response_that_staff_have_dropped_gets_no_wrong_reason() {
    let problem = onceflight::http::Problem::ResponseNotKept(http::StatusCode::OK);
    let store: Arc<dyn Store> = Arc::new(onceflight::store::MemoryStore::new());
    let text =
        String::from_utf8(server(&store, Idempotency::builder()).refusal(&problem).into_body())
            .unwrap();
    assert!(text.contains("was executed") && !text.contains("too large"), "{text}");
}

#[test]
fn what_may_have_happened_is_held_for_all_until_its_record_is_evicted() {
    over_stores("unique-held", |store| {
        let server = server(store, Idempotency::builder().at_most_once(true));
        let evict = || {
            let name = &server.records_of(KEY, &order(KEY, ""))[0];
            assert!(store.evict(name, Instant::now() + Duration::from_secs(60)).unwrap());
        };
        assert_eq!(send(&server, "ada", 500), "executed");
        assert_eq!(["ada", "renewed"].map(|it| send(&server, it, 201)), ["outcome-unknown"; 2]);
        assert_eq!(server.table().undecided(9).unwrap().len(), 1);
        for _ in 0..2 {
            evict();
            assert_eq!([(); 2].map(|()| send(&server, "ada", 201)), ["executed", "replayed"]);
        }
    });
}

/// `tests/released` has the program of such a release.
#[test]
#[cfg(feature = "sqlite")]
fn the_name_with_the_caller_follows_the_record() {
    let dir = crate::support::Dir::new("unique-copy");
    let url = format!("sqlite:{}", dir.0.join("records.db").display());
    let store = onceflight::store::open(&url).unwrap();
    let server = server(&store, Idempotency::builder());
    let name = &server.records_of(KEY, &order(KEY, "ada"))[1];
    let copy = || store.read(name, Instant::now() + Duration::from_secs(60)).unwrap();
    for (status, left) in [(402, None), (201, Some(RecordState::Completed))] {
        server.handle(order(KEY, "ada"), |_| {
            assert_eq!(copy().map(|it| it.state), Some(RecordState::InProgress));
            answer(status)
        });
        assert_eq!(copy().map(|it| it.state).filter(|it| *it != RecordState::Released), left);
    }
    // A key that spells its name reads nothing.
    let mut spelled = order(str::from_utf8(name.key()).unwrap(), "ada");
    spelled.headers_mut().remove("host");
    assert_eq!(outcome(&server.handle(spelled, |_| answer(201))), "carried-out");
}

/// Catches an order that only its first caller finds, since it has waited for an earlier release, whose leader was then lost.
#[test]
#[cfg(feature = "sqlite")]
fn what_an_earlier_release_gives_up_is_executed_for_all() {
    use onceflight::idempotency::Begin;

    let dir = crate::support::Dir::new("unique-given-up");
    let url = format!("sqlite:{}", dir.0.join("records.db").display());
    let store = onceflight::store::open(&url).unwrap();
    let server = server(&store, Idempotency::builder().wait(Duration::from_secs(60)));
    let soon = || Instant::now() + Duration::from_secs(60);
    let own = server.records_of(KEY, &order(KEY, "ada")).remove(1);
    let mut fingerprint = None; // as such a release has it
    server.handle(order(KEY, "ada"), |_| {
        fingerprint = store.read(&own, soon()).unwrap().and_then(|it| it.fingerprint);
        answer(402)
    });
    let old = IdempotencyTable::builder().heartbeat(false).over(Arc::clone(&store)).unwrap();
    let fingerprint = fingerprint.expect("a copy");
    let asked = old.request(own.key()).scope(own.scope()).fingerprint(&fingerprint);
    let Ok(Begin::Lead(_hangs)) = asked.lease(Duration::from_millis(300)).begin() else {
        panic!("the key is free")
    };
    assert_eq!(["ada", "renewed"].map(|it| send(&server, it, 201)), ["executed", "carried-out"]);
}
