//! Checks the layer against `tests/http/conformance/answers.json`, which lists how every server
//! must settle a key after each response.

use http::uri::Scheme;
use http::{Request, Uri};
use onceflight::Role;
use onceflight::http::{Execution, Problem};
use onceflight::layers::IdempotencyService;
use serde_json::Value;

use crate::keys::{Rules, layered, memory};
use crate::support::{Backend, Calls, FullResponse, TestBody, read, run, send, until};

const ANSWERS: &str = include_str!("../http/conformance/answers.json");

#[test]
fn each_response_settles_the_key_as_listed() {
    let list: Value = serde_json::from_str(ANSWERS).unwrap();
    for row in list["answers"].as_array().unwrap() {
        let request = if row["request"].is_null() { &list["request"] } else { &row["request"] };
        for at_most_once in [false, true] {
            let layer =
                |layer: onceflight::layers::IdempotencyLayer| layer.at_most_once(at_most_once);
            let (service, mut calls) = layered(&memory(), Rules::default(), layer);
            let state = run(key_state(&service, &mut calls, request, &row["answer"], at_most_once));
            assert_eq!(state, row["key"], "{row}");
        }
    }
}

/// Executes a request with this response, and derives the key's state from the results of retries.
async fn key_state(
    service: &IdempotencyService<Backend>,
    calls: &mut Calls,
    request: &Value,
    answer: &Value,
    at_most_once: bool,
) -> &'static str {
    let first = send(service, order(request, ""));
    let headers = answer["headers"].as_object().unwrap().iter();
    let headers: Vec<_> = headers.map(|(name, value)| (&**name, text(value))).collect();
    let status = answer["status"].as_u64().unwrap().try_into().unwrap();
    let body: Vec<u8> = text(&answer["body"]).chars().map(|it| it.try_into().unwrap()).collect();
    let call = calls.next().await;
    if let Some(trailers) = answer["trailers"].as_object() {
        let source = call.stream(&headers);
        source.send(body);
        let parsed =
            |(name, value): (&String, _)| (name.parse().unwrap(), text(value).parse().unwrap());
        source.end_with(trailers.iter().map(parsed).collect());
    } else {
        call.respond(status, &headers, body);
    }
    let first = read(first).await;
    assert_eq!((first.status.as_u16(), first.role), (status, Some(Role::Led)));

    let other = match retry(service, calls, order(request, "?another=payload")).await {
        Ok(attempt) => {
            assert_eq!(attempt, 1);
            return "free";
        }
        Err(response) => response,
    };
    assert_eq!(other.problem, Some(Problem::KeyReused));
    match retry(service, calls, order(request, "")).await {
        Ok(attempt) => {
            assert_eq!((attempt, at_most_once), (2, false));
            "unknown"
        }
        Err(response) if response.problem == Some(Problem::OutcomeUnknown) => {
            assert!(at_most_once);
            "unknown"
        }
        Err(response) => {
            assert_eq!(
                (response.status, response.text, response.role),
                (first.status, first.text, Some(Role::Replayed))
            );
            "replayed"
        }
    }
}

/// Sends a retry. Returns its attempt number if it is executed, and otherwise its response.
#[expect(clippy::result_large_err, reason = "both outcomes are common")]
async fn retry(
    service: &IdempotencyService<Backend>,
    calls: &mut Calls,
    request: Request<TestBody>,
) -> Result<u32, FullResponse> {
    let pending = send(service, request);
    until(|| pending.is_finished() || !calls.is_empty()).await;
    if calls.is_empty() {
        return Err(read(pending).await);
    }
    let call = calls.next().await;
    let attempt = call.head.extensions.get::<Execution>().unwrap().attempt;
    call.respond(201, &[], "at last");
    read(pending).await;
    Ok(attempt)
}

fn order(request: &Value, query: &str) -> Request<TestBody> {
    let url: Uri = text(&request["url"]).parse().unwrap();
    let mut order = Request::post(format!("{}{query}", url.path()))
        .header("host", url.host().unwrap())
        .header("idempotency-key", "k")
        .header("content-type", text(&request["type"]))
        .body(TestBody::whole(text(&request["body"]).to_owned()))
        .unwrap();
    // A server that knows the request's scheme provides it in this extension.
    order.extensions_mut().insert(url.scheme().cloned().unwrap_or(Scheme::HTTP));
    order
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
