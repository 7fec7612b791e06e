//! Tests gRPC calls, which usually have no key, and whose clients read `grpc-status`.

use http::Request;
use onceflight::http::{Idempotency, Problem, Requirement};
use onceflight::layers::IdempotencyService;

use crate::keys::{Rules, layered, memory};
use crate::support::{Backend, Calls, TestBody, read, request, run, send};

const KIND: (&str, &str) = ("content-type", "application/grpc+proto");

fn call(key: Option<&'static str>, message: &'static str) -> Request<TestBody> {
    let mut call = request("POST", "/grpc.health.v1.Health/Check", &[KIND], message);
    if let Some(key) = key {
        call.headers_mut().insert("idempotency-key", key.parse().unwrap());
    }
    call
}

async fn passes(service: &IdempotencyService<Backend>, calls: &mut Calls, call: Request<TestBody>) {
    let pending = send(service, call);
    calls.next().await.respond(200, &[("grpc-status", "0")], "serving");
    assert_eq!(read(pending).await.text, "serving");
}

/// Otherwise health checks would fail, and the server would be considered dead.
#[test]
fn call_without_a_key_is_forwarded() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    let strict = Idempotency::builder().require(|_, _| Requirement::Required);
    let (strict, _calls) = layered(&memory(), strict, |layer| layer);
    run(async {
        passes(&service, &mut calls, call(None, "shop")).await;
        let refused = read(send(&strict, call(None, "shop"))).await;
        assert_eq!(
            (refused.problem, refused.headers["grpc-status"].to_str().unwrap()),
            (Some(Problem::KeyMissing), "3")
        );
    });
}

#[test]
fn rejection_is_a_grpc_status() {
    let (service, mut calls) = layered(&memory(), Rules::default(), |layer| layer);
    run(async {
        passes(&service, &mut calls, call(Some("1"), "tea")).await;
        let refused = read(send(&service, call(Some("1"), "coffee"))).await;
        assert_eq!((refused.status.as_u16(), &*refused.text), (200, ""));
        assert_eq!(refused.headers["content-type"], KIND.1);
        assert_eq!(refused.headers["grpc-status"], "9"); // FAILED_PRECONDITION
        let message = refused.headers["grpc-message"].to_str().unwrap();
        assert!(message.contains("a different payload"), "{message}");
        assert_eq!(
            read(send(&service, call(Some("a,b"), "tea"))).await.headers["grpc-status"],
            "3"
        );
    });
}
