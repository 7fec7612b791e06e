//! Tests a unique key that several callers send, and its copy for earlier releases.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use http::{Request, Response};
use onceflight::IdempotencyTable;
use onceflight::http::{Builder, Idempotency};
use onceflight::store::{MemoryStore, Store};

use crate::flaky::{Fault, Flaky, Operation};
use crate::support::{execution, over_stores, problem, request, response_with};

pub const KEY: &str = "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936";

pub fn order(key: &str, caller: &str) -> Request<&'static str> {
    let mut order = request(key, "3 teas");
    order.headers_mut().insert("host", "shop.example".parse().unwrap());
    if !caller.is_empty() {
        order.headers_mut().insert("authorization", caller.parse().unwrap());
    }
    order
}

/// Returns `executed`, `replayed`, or the name of the problem.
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
    outcome(&server.handle(order(KEY, caller), |_| response_with(status)))
}

fn by_users() -> Builder {
    Idempotency::builder().verified_principal(|headers| {
        headers.get("authorization").map(|user| user.as_bytes().to_vec()).unwrap_or_default()
    })
}

#[test]
fn each_verified_user_has_a_separate_operation() {
    over_stores(|store| {
        let server = server(store, by_users());
        let outcomes = ["ada", "bob", "", "ada", "bob"].map(|caller| send(&server, caller, 201));
        assert_eq!(outcomes, ["executed", "executed", "carried-out", "replayed", "replayed"]);
    });
}

#[test]
fn guest_order_is_not_repeated_after_a_login() {
    over_stores(|store| {
        let server = server(store, by_users());
        let outcomes = ["", "ada", ""].map(|caller| send(&server, caller, 201));
        assert_eq!(outcomes, ["executed", "carried-out", "replayed"]);
    });
}

#[test]
fn unique_keys_option_applies_to_any_key() {
    over_stores(|store| {
        let server = server(store, Idempotency::builder().unique_keys(true));
        let send =
            |key, caller| outcome(&server.handle(order(key, caller), |_| response_with(201)));
        let outcomes = [send("k7", "ada"), send("k7", "renewed"), send("K7", "ada")];
        assert_eq!(outcomes, ["executed", "carried-out", "executed"]);
    });
}

/// A retry with a new token must neither get the old token's 401 nor run concurrently with the
/// first request.
#[test]
fn another_caller_waits_for_the_first_one() {
    for (status, expected) in [(201, "carried-out"), (401, "executed")] {
        over_stores(|store| {
            let server = &server(store, Idempotency::builder().wait(Duration::from_secs(60)));
            let impatient = self::server(store, Idempotency::builder().wait(Duration::ZERO));
            thread::scope(|scope| {
                let (sender, retry) = channel();
                server.handle(order(KEY, "expired"), |_| {
                    assert_eq!(send(&impatient, "renewed", 201), "in-progress");
                    scope.spawn(move || sender.send(send(server, "renewed", 201)));
                    response_with(status)
                });
                assert_eq!(retry.recv().unwrap(), expected);
            });
        });
    }
}

/// After another caller has repeated the request, the first caller must not read that response.
#[test]
fn repeated_request_belongs_to_its_new_caller() {
    over_stores(|store| {
        let server = server(store, Idempotency::builder());
        send(&server, "ada", 500);
        let attempt = Cell::new(0);
        server.handle(order(KEY, "renewed"), |request| {
            attempt.set(execution(&request).attempt);
            response_with(201)
        });
        assert_eq!(attempt.get(), 2);
        let outcomes = ["ada", "", "renewed"].map(|caller| send(&server, caller, 201));
        assert_eq!(outcomes, ["carried-out", "carried-out", "replayed"]);
    });
}

/// This also holds if another caller created the record.
#[test]
fn checkpoint_is_private_to_its_caller() {
    for (first, status) in [("ada", 500), ("ada", 402), ("eve", 500), ("eve", 402)] {
        over_stores(|store| {
            let server = server(store, Idempotency::builder());
            send(&server, first, 500);
            server.handle(order(KEY, "ada"), |request| {
                execution(&request).set_checkpoint(b"packed").unwrap();
                response_with(status)
            });
            assert_eq!(["eve", ""].map(|it| send(&server, it, 201)), ["outcome-unknown"; 2]);
            let found = Cell::new(None);
            server.handle(order(KEY, "ada"), |request| {
                found.set(execution(&request).checkpoint);
                response_with(201)
            });
            assert_eq!(found.take(), Some(b"packed".to_vec()));
        });
    }
}

#[test]
fn the_second_users_order_outlasts_the_first_ones_record() {
    over_stores(|store| {
        let server = server(store, by_users());
        server.handle(order(KEY, "ada"), |_| {
            assert_eq!(send(&server, "bob", 201), "executed");
            response_with(402)
        });
        let outcomes = ["bob", "ada", "bob"].map(|caller| send(&server, caller, 201));
        assert_eq!(outcomes, ["replayed", "executed", "replayed"]);
    });
}

/// A process has crashed, and left a record under one of the caller's earlier names.
#[test]
#[cfg(all(feature = "sqlite", feature = "tower"))]
fn copy_is_recognised_regardless_of_its_remaining_lease() {
    use onceflight::layers::internal::Caller;
    use onceflight::store::{Claim, Token};

    for (is_copy, days, expected) in [(true, 1, "executed"), (false, 20, "in-progress")] {
        let dir = test_support::temp_dir();
        let url = format!("sqlite:{}", dir.path().join("records.db").display());
        let store = onceflight::store::open(&url).unwrap();
        let server = server(&store, Idempotency::builder().wait(Duration::ZERO));
        let by = |client_id: u8, earlier: &[[u8; 16]]| {
            let mut order = order(KEY, "");
            order.extensions_mut().insert(Caller::new([9; 16], &[client_id; 16], earlier));
            order
        };
        let soon = Instant::now() + Duration::from_secs(60);
        let name = server.records_of(KEY, &by(1, &[])).remove(1);
        let mut fingerprint = None;
        server.handle(by(1, &[]), |_| {
            fingerprint = store.read(&name, soon).unwrap().unwrap().fingerprint;
            response_with(402)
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
        assert_eq!(outcome(&server.handle(by(2, &[[1; 16]]), |_| response_with(201))), expected);
    }
}

/// The retry must not run under the name of the first attempt's copy, where other callers wouldn't
/// find it.
#[test]
#[cfg(feature = "tower")]
fn copy_of_a_failed_attempt_is_ignored() {
    use onceflight::layers::internal::Caller;

    over_stores(|store| {
        let server = server(store, Idempotency::builder());
        let send = |cookie: u8, earlier: &[[u8; 16]], status| {
            let mut order = order(KEY, "");
            order.extensions_mut().insert(Caller::new([cookie; 16], &[cookie; 16], earlier));
            outcome(&server.handle(order, |_| response_with(status)))
        };
        let outcomes = [send(1, &[], 500), send(2, &[[1; 16]], 201), send(3, &[], 201)];
        assert_eq!(outcomes, ["executed", "executed", "carried-out"]);
    });
}

#[test]
fn response_not_kept_does_not_blame_the_size() {
    let problem = onceflight::http::Problem::ResponseNotKept(http::StatusCode::OK);
    let store: Arc<dyn Store> = Arc::new(onceflight::store::MemoryStore::new());
    let text =
        String::from_utf8(server(&store, Idempotency::builder()).refusal(&problem).into_body())
            .unwrap();
    assert!(text.contains("was executed") && !text.contains("too large"), "{text}");
}

#[test]
fn unknown_outcome_blocks_all_callers_until_eviction() {
    over_stores(|store| {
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

/// `tests/released` checks the copy against a build of an earlier release.
#[test]
#[cfg(feature = "sqlite")]
fn copy_has_the_state_of_its_record() {
    use onceflight::store::RecordState;

    let dir = test_support::temp_dir();
    let url = format!("sqlite:{}", dir.path().join("records.db").display());
    let store = onceflight::store::open(&url).unwrap();
    let server = server(&store, Idempotency::builder());
    let name = &server.records_of(KEY, &order(KEY, "ada"))[1];
    let copy = || store.read(name, Instant::now() + Duration::from_secs(60)).unwrap();
    for (status, left) in [(402, None), (201, Some(RecordState::Completed))] {
        server.handle(order(KEY, "ada"), |_| {
            assert_eq!(copy().map(|it| it.state), Some(RecordState::InProgress));
            response_with(status)
        });
        assert_eq!(copy().map(|it| it.state).filter(|it| *it != RecordState::Released), left);
    }
    // A key that spells the copy's name must not get its response.
    let mut spelled = order(str::from_utf8(name.key()).unwrap(), "ada");
    spelled.headers_mut().remove("host");
    assert_eq!(outcome(&server.handle(spelled, |_| response_with(201))), "carried-out");
}

/// The request waits for a leader of an earlier release, which is then lost. It must then run under
/// the shared name, so that other callers find it.
#[test]
#[cfg(feature = "sqlite")]
fn request_lost_by_an_earlier_release_runs_under_the_shared_name() {
    use onceflight::idempotency::Begin;

    let dir = test_support::temp_dir();
    let url = format!("sqlite:{}", dir.path().join("records.db").display());
    let store = onceflight::store::open(&url).unwrap();
    let server = server(&store, Idempotency::builder().wait(Duration::from_secs(60)));
    let soon = || Instant::now() + Duration::from_secs(60);
    let own = server.records_of(KEY, &order(KEY, "ada")).remove(1);
    let mut fingerprint = None; // The copy has an earlier release's fingerprint.
    server.handle(order(KEY, "ada"), |_| {
        fingerprint = store.read(&own, soon()).unwrap().and_then(|it| it.fingerprint);
        response_with(402)
    });
    let old = IdempotencyTable::builder().heartbeat(false).over(Arc::clone(&store)).unwrap();
    let fingerprint = fingerprint.expect("a copy");
    let old_request = old.request(own.key()).scope(own.scope()).fingerprint(&fingerprint);
    let Ok(Begin::Lead(_hangs)) = old_request.lease(Duration::from_millis(300)).begin() else {
        panic!("the key is free")
    };
    assert_eq!(["ada", "renewed"].map(|it| send(&server, it, 201)), ["executed", "carried-out"]);
}

#[test]
fn failed_write_of_the_copy_does_not_delay_the_response() {
    let flaky = Flaky::over(&MemoryStore::new());
    let server = Idempotency::builder().over(IdempotencyTable::over(flaky.clone()).unwrap());
    // The shared record is completed before its copy.
    flaky.hold_next(Operation::Complete).open();
    flaky.next(Operation::Complete, Fault::Fail);
    assert_eq!(send(&server, "ada", 201), "executed");
    assert_eq!(flaky.begun(Operation::Complete), 2, "no write should be retried");
    assert_eq!(send(&server, "ada", 201), "replayed");
}
