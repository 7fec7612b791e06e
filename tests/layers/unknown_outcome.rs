//! Tests executions that fail, panic or lose their client, so that their outcome may be unknown.

use std::task::{Context, Waker};

use http::{HeaderValue, StatusCode};
use onceflight::http::{Execution, Idempotency, Problem};
use onceflight::layers::{Executed, IdempotencyLayer, IdempotencyService, Memory};
use onceflight::store::MemoryStore;
use onceflight::{IdempotencyTable, Role};
use tower_layer::Layer;
use tower_service::Service;

use crate::flaky::{Flaky, Operation};
use crate::keys::{Rules, layered, memory, order, waiting};
use crate::support::{
    Backend, BackendError, Call, Calls, MAX_WAIT, TestBody, next_chunk, read, response, run, send,
    until,
};

/// The result of a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    /// The retry is executed as this attempt.
    Executed(u32),
    /// The retry gets 409 `outcome-unknown`.
    Blocked,
    /// The retry gets 409 `response-not-kept`.
    NotKept,
    Replayed,
}

async fn retry(service: &IdempotencyService<Backend>, calls: &mut Calls) -> Retry {
    let retry = send(service, order(&[], "tea"));
    until(|| retry.is_finished() || !calls.is_empty()).await;
    if calls.is_empty() {
        let response = read(retry).await;
        if response.problem == Some(Problem::OutcomeUnknown) {
            assert_eq!((response.status, response.role), (StatusCode::CONFLICT, None));
            assert!(!response.headers.contains_key("idempotent-replayed"));
            return Retry::Blocked;
        }
        if matches!(response.problem, Some(Problem::ResponseNotKept(_))) {
            return Retry::NotKept;
        }
        assert_eq!(response.role, Some(Role::Replayed));
        return Retry::Replayed;
    }
    let call = calls.next().await;
    let attempt = call.head.extensions.get::<Execution>().unwrap().attempt;
    call.respond(200, &[], "at last");
    read(retry).await;
    Retry::Executed(attempt)
}

/// Ends one order with `end`, and returns the result of a retry: with `at_most_once(false)`, by
/// default, and with `at_most_once(true)`.
fn retries_after(end: &dyn Fn(Call)) -> [Retry; 3] {
    [Some(false), None, Some(true)].map(|at_most_once| {
        let configure = |layer: IdempotencyLayer| {
            let classify = |error: &BackendError| match error {
                BackendError::Unreachable => Executed::No,
                BackendError::TooLate => Executed::Yes,
                BackendError::Lost => Executed::Unknown,
            };
            let layer = layer.errors(classify);
            match at_most_once {
                Some(at_most_once) => layer.at_most_once(at_most_once),
                None => layer,
            }
        };
        let (service, mut calls) = layered(&memory(), Rules::default(), configure);
        run(async {
            let first = send(&service, order(&[], "tea"));
            end(calls.next().await);
            let _ = first.await;
            retry(&service, &mut calls).await
        })
    })
}

fn respond_executed(call: Call, status: u16, executed: Executed) {
    let mut response = response(status, &[], TestBody::whole("x"));
    response.extensions_mut().insert(executed);
    call.send_response(response);
}

#[test]
fn inner_service_reports_whether_a_request_was_executed() {
    use Retry::{Blocked, Executed as Again, Replayed};
    assert_eq!(retries_after(&|call| respond_executed(call, 502, Executed::No)), [Again(1); 3]);
    assert_eq!(retries_after(&|call| respond_executed(call, 502, Executed::Yes)), [Replayed; 3]);
    assert_eq!(
        retries_after(&|call| respond_executed(call, 502, Executed::Unknown)),
        [Again(2), Blocked, Blocked]
    );
    assert_eq!(
        retries_after(&|call| call.respond(500, &[], "complete")),
        [Again(2), Blocked, Blocked]
    );
    assert_eq!(retries_after(&|call| call.fail(BackendError::Unreachable)), [Again(1); 3]);
    assert_eq!(retries_after(&|call| call.fail(BackendError::Lost)), [Again(2), Blocked, Blocked]);
    assert_eq!(retries_after(&|call| call.fail(BackendError::TooLate)), [Blocked; 3]);
    assert_eq!(retries_after(&Call::panic), [Again(2), Blocked, Blocked]);
}

/// Envoy and Heroku respond with 503 even after the application has received a request.
#[test]
fn gateway_status_leaves_the_outcome_unknown() {
    use Retry::{Blocked, Executed as Again, Replayed};
    for status in [502, 503, 504, 524] {
        let with_keep = |keep| {
            retries_after(&move |call| call.respond(status, &[("onceflight-keep", keep)], ""))
        };
        assert_eq!(
            retries_after(&|call| call.respond(status, &[], "")),
            [Again(2), Blocked, Blocked],
            "{status}"
        );
        assert_eq!(with_keep("no"), [Again(1); 3], "{status}");
        assert_eq!(with_keep("yes"), [Replayed; 3], "{status}");
    }
    assert_eq!(
        retries_after(&|call| call.respond(503, &[("retry-after", "1")], "")),
        [Again(1); 3]
    );
    assert_eq!(
        retries_after(&|call| call.respond(500, &[("onceflight-keep", "unknown")], "")),
        [Again(2), Blocked, Blocked]
    );
}

/// A gRPC response has HTTP status 200 whatever its outcome is.
#[test]
fn grpc_call_is_classified_by_its_own_status() {
    use Retry::{Blocked, Executed as Again, Replayed};
    for (statuses, then) in [
        (&["0"][..], [Replayed; 3]),
        (&["3", "5", "6", "7", "8", "9", "10", "11", "12", "16"], [Again(1); 3]),
        (&["1", "2", "4", "13", "14", "15", "99"], [Again(2), Blocked, Blocked]),
    ] {
        for status in statuses {
            let headers = [("grpc-status", *status)];
            assert_eq!(retries_after(&|call| call.respond(200, &headers, "")), then, "{status}");
        }
    }
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let pending = send(&service, order(&[], "tea"));
        calls.next().await.respond(200, &[("grpc-status", "14")], "");
        let response = read(pending).await;
        assert_eq!(
            (response.status.as_u16(), &response.headers["grpc-status"]),
            (200, &"14".parse().unwrap())
        );
    });
}

/// The response head has already reported the success.
#[test]
fn truncated_success_is_not_executed_again() {
    let broken = |status| {
        retries_after(&move |call| {
            let (source, test_body) = TestBody::new();
            call.send_response(response(status, &[], test_body));
            source.send("half");
            source.fail();
        })
    };
    assert_eq!(broken(201), [Retry::NotKept, Retry::NotKept, Retry::Blocked]);
    assert_eq!(broken(500), [Retry::Executed(2), Retry::Blocked, Retry::Blocked]);
    assert_eq!(broken(504), [Retry::Executed(2), Retry::Blocked, Retry::Blocked]);
}

/// The problem document replaces the inner service's response, and so inherits its CORS headers.
#[test]
fn immediate_body_error_becomes_a_problem_with_cors_headers() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        let first = send(&service, order(&[("origin", "https://a.example")], "tea"));
        let allowed = ("access-control-allow-origin", "https://a.example");
        calls.next().await.stream(&[allowed]).fail();
        let response = read(first).await;
        assert_eq!((response.status, response.role), (StatusCode::BAD_GATEWAY, Some(Role::Led)));
        assert_eq!(response.headers["content-type"], "application/problem+json");
        assert_eq!(response.headers[allowed.0], allowed.1);
        assert!(response.text.contains(":no-response\""), "{}", response.text);
    });
}

/// This covers tokio's runtime and a spawn hook.
#[test]
fn execution_continues_after_its_client_disconnects() {
    let spawned = |layer: IdempotencyLayer| layer.spawn(|task| drop(tokio::spawn(task)));
    let usual = layered(&memory(), Rules::default(), |layer| layer);
    for (service, mut calls) in [usual, layered(&memory(), Rules::default(), spawned)] {
        run(async {
            let first = send(&service, order(&[], "tea"));
            let call = calls.next().await;
            first.abort();
            assert!(first.await.is_err());
            // A retry waits for the late response.
            let retry = send(&service, order(&[], "tea"));
            until(|| waiting(&service) == 1).await;
            call.respond(201, &[], "late");
            assert_eq!(read(retry).await.text, "late");
            assert!(calls.is_empty());
        });
    }
}

/// The handler may have depended on its request's task, for example on a task-local value.
#[test]
fn panic_after_a_disconnect_blocks_the_key() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer.hold(false));
    run(async {
        let first = send(&service, order(&[], "tea"));
        let call = calls.next().await;
        first.abort();
        assert!(first.await.is_err());
        call.panic();
        assert_eq!(retry(&service, &mut calls).await, Retry::Blocked);
    });
}

#[test]
fn a_program_can_await_one_of_its_layers() {
    let mut finished = None;
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| {
        finished = Some(layer.finished());
        layer
    });
    run(async {
        let first = send(&service, order(&[], "tea"));
        let call = calls.next().await;
        let mut finished = Box::pin(finished.unwrap());
        let mut context = Context::from_waker(Waker::noop());
        assert!(finished.as_mut().poll(&mut context).is_pending());
        first.abort();
        assert!(first.await.is_err());
        assert!(finished.as_mut().poll(&mut context).is_pending());
        call.respond(201, &[], "late");
        finished.await;
        assert_eq!(retry(&service, &mut calls).await, Retry::Replayed);
    });
}

/// The request may have been executed, so the next server must not repeat it.
#[test]
fn runtime_shutdown_blocks_the_key() {
    for leaves in [false, true] {
        let store = memory();
        let (service, mut calls) = layered(&store, Rules::default(), |layer| layer.hold(false));
        let _call = run(async {
            let first = send(&service, order(&[], "tea"));
            let call = calls.next().await;
            if leaves {
                first.abort();
            }
            call
        });
        drop(service);
        let (service, mut calls) = layered(&store, Rules::default(), |layer| layer.hold(false));
        assert_eq!(run(retry(&service, &mut calls)), Retry::Blocked);
    }
}

/// The client gets each chunk immediately, and the end of the body once the response is stored.
#[test]
fn a_response_without_a_length_is_streamed_while_it_is_collected() {
    let spawned = |layer: IdempotencyLayer| layer.spawn(|task| drop(tokio::spawn(task)));
    let (service, mut calls) = layered(&memory(), Rules::default(), spawned);
    run(async {
        for leaves in [false, true] {
            let key = if leaves { "left" } else { "stays" };
            let order = || {
                let mut order = order(&[], "tea");
                order.headers_mut().insert("idempotency-key", key.parse().unwrap());
                order
            };
            let first = send(&service, order());
            let source = calls.next().await.stream(&[]);
            let mut body = first.await.unwrap().unwrap().into_body();
            source.send("one, ");
            assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "one, ");
            let retry = send(&service, order());
            until(|| waiting(&service) == 1).await;
            let body = (!leaves).then_some(body);
            source.send("two");
            drop(source);
            if let Some(mut body) = body {
                assert_eq!(next_chunk(&mut body).await.unwrap().unwrap(), "two");
                assert!(next_chunk(&mut body).await.is_none());
                let again = read(send(&service, order())).await;
                assert_eq!((&*again.text, again.role), ("one, two", Some(Role::Replayed)));
            }
            assert_eq!(read(retry).await.text, "one, two");
        }
        assert!(calls.is_empty());
    });
}

#[test]
fn unread_chunks_count_against_the_memory_limit() {
    let limit = Memory::new(1 << 20);
    let rules = Idempotency::new(IdempotencyTable::over(memory()).unwrap());
    let layer = IdempotencyLayer::new(rules).memory(limit.clone());
    let (backend, mut calls) = Backend::new();
    let service = layer.spawn(|task| drop(tokio::spawn(task))).layer(backend);
    run(async {
        let first = send(&service, order(&[], "tea"));
        let source = calls.next().await.stream(&[]);
        let body = first.await.unwrap().unwrap().into_body();
        source.send(vec![b'x'; 200_000]);
        drop(source);
        assert_eq!(read(send(&service, order(&[], "tea"))).await.text.len(), 200_000);
        assert_eq!(limit.used(), 200_000);
        drop(body);
        until(|| limit.used() == 0).await;
    });
}

/// One HTTP/2 connection can carry hundreds of such requests.
#[test]
fn many_small_bodies_are_bounded_too() {
    let limit = Memory::new(1 << 20);
    let rules = Idempotency::new(IdempotencyTable::over(memory()).unwrap());
    let (backend, mut calls) = Backend::new();
    let service = IdempotencyLayer::new(rules).memory(limit.clone()).layer(backend);
    run(async {
        let mut executed = Vec::new();
        for key in 0..20 {
            let mut order = order(&[], "");
            order.headers_mut().insert("idempotency-key", key.into());
            *order.body_mut() = TestBody::whole(vec![b'x'; 60_000]);
            let sent = send(&service, order);
            until(|| sent.is_finished() || !calls.is_empty()).await;
            if sent.is_finished() {
                assert_eq!(read(sent).await.problem, Some(Problem::Overloaded));
            } else {
                executed.push((calls.next().await, sent));
            }
        }
        // The bodies fill at most three quarters of the limit.
        assert_eq!((executed.len(), limit.used()), (12, 12 * 60_000));
    });
}

/// Beyond the size limit, the client reads directly from the inner service.
#[test]
fn oversized_stream_continues_but_is_not_stored() {
    let spawned = |layer: IdempotencyLayer| layer.spawn(|task| drop(tokio::spawn(task)));
    let (service, mut calls) = layered(&memory(), Rules::default(), spawned);
    run(async {
        let first = send(&service, order(&[], "tea"));
        let source = calls.next().await.stream(&[]);
        let mut body = first.await.unwrap().unwrap().into_body();
        for len in [600, 600, 600] {
            source.send(vec![b'x'; len]);
            assert_eq!(next_chunk(&mut body).await.unwrap().unwrap().len(), len);
        }
        let retry = read(send(&service, order(&[], "tea"))).await;
        assert_eq!(retry.problem, Some(Problem::ResponseNotKept(StatusCode::OK)));
        source.fail();
        assert!(next_chunk(&mut body).await.unwrap().is_err());
    });
}

#[test]
fn panic_in_a_spawned_task_gets_500() {
    let spawned = |layer: IdempotencyLayer| layer.spawn(|task| drop(tokio::spawn(task)));
    let (service, mut calls) = layered(&memory(), Rules::default(), spawned);
    run(async {
        let first = send(&service, order(&[], "tea"));
        calls.next().await.panic();
        let lost = Problem::NoResponse(StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(read(first).await.problem, Some(lost));
    });
}

/// No runtime is available to continue the execution.
#[test]
fn execution_without_a_runtime_is_cancelled_with_its_client() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    let mut first = service.clone().call(order(&[], "tea"));
    assert!(first.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let mut call = pollster::block_on(calls.next());
    drop(first);
    pollster::block_on(call.cancelled());
    assert_eq!(run(retry(&service, &mut calls)), Retry::Blocked);
}

/// A rejection looks up its record's name for the log. That lookup must time out if the store hangs
/// and other requests occupy the pool.
#[test]
fn rejection_does_not_wait_for_a_hung_store() {
    let store = Flaky::over(&MemoryStore::new());
    let table = IdempotencyTable::builder().store_timeout(2 * MAX_WAIT).over(store.clone());
    let (backend, mut calls) = Backend::new();
    let rules = Rules::default().wait(2 * MAX_WAIT).over(table.unwrap());
    let service = IdempotencyLayer::new(rules).at_most_once(true).layer(backend);
    run(async {
        let first = send(&service, order(&[], "tea"));
        calls.next().await.fail(BackendError::Lost);
        let _ = first.await;
        // The new store is marked in the background, and that claim must not be counted below.
        until(|| store.ended(Operation::Complete) > 0).await;
        let before = store.begun(Operation::Claim);
        let answer = store.hold_next_reply(Operation::Claim);
        let retry = send(&service, order(&[], "tea"));
        until(|| store.begun(Operation::Claim) == before + 1).await;
        let hung = store.freeze();
        for key in 0..20 {
            let mut order = order(&[], "tea");
            order.headers_mut().insert("idempotency-key", HeaderValue::from(key));
            drop(send(&service, order));
        }
        until(|| store.begun(Operation::Claim) == before + 16).await; // The pool is now full.
        answer.open();
        assert_eq!(read(retry).await.problem, Some(Problem::OutcomeUnknown));
        hung.fail_all();
    });
}
