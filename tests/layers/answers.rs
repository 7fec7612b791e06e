//! What becomes of a key after each answer of the list that all servers are put to: `tests/http/conformance/answers.json`.

use http::uri::Scheme;
use http::{Request, Uri};
use onceflight::Role;
use onceflight::http::{Execution, Problem};
use onceflight::layers::IdempotencyService;
use serde_json::Value;

use crate::keys::{Rules, layered, memory};
use crate::support::{Backend, Calls, Flow, Whole, read, run, send, until};

const ANSWERS: &str = include_str!("../http/conformance/answers.json");

#[test]
fn each_answer_says_what_becomes_of_the_key() {
    let list: Value = serde_json::from_str(ANSWERS).unwrap();
    for row in list["answers"].as_array().unwrap() {
        let request = if row["request"].is_null() { &list["request"] } else { &row["request"] };
        for at_most_once in [false, true] {
            let layer =
                |layer: onceflight::layers::IdempotencyLayer| layer.at_most_once(at_most_once);
            let (service, mut calls) = layered(&memory(), Rules::default(), layer);
            let became = run(becomes(&service, &mut calls, request, &row["answer"], at_most_once));
            assert_eq!(became, row["key"], "{row}");
        }
    }
}

/// Has it answered so, and finds out what the next requests with its key get.
async fn becomes(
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
        call.say(status, &headers, body);
    }
    let first = read(first).await;
    assert_eq!((first.status.as_u16(), first.role), (status, Some(Role::Led)));

    let other = match again(service, calls, order(request, "?another=payload")).await {
        Ok(attempt) => {
            assert_eq!(attempt, 1);
            return "free";
        }
        Err(told) => told,
    };
    assert_eq!(other.problem, Some(Problem::KeyReused));
    match again(service, calls, order(request, "")).await {
        Ok(attempt) => {
            assert_eq!((attempt, at_most_once), (2, false));
            "unknown"
        }
        Err(told) if told.problem == Some(Problem::OutcomeUnknown) => {
            assert!(at_most_once);
            "unknown"
        }
        Err(told) => {
            assert_eq!(
                (told.status, told.text, told.role),
                (first.status, first.text, Some(Role::Replayed))
            );
            "replayed"
        }
    }
}

/// Which attempt a request is executed as, or what it is told without.
async fn again(
    service: &IdempotencyService<Backend>,
    calls: &mut Calls,
    request: Request<Flow>,
) -> Result<u32, Whole> {
    let answered = send(service, request);
    until(|| answered.is_finished() || !calls.is_empty()).await;
    if calls.is_empty() {
        return Err(read(answered).await);
    }
    let call = calls.next().await;
    let attempt = call.head.extensions.get::<Execution>().unwrap().attempt;
    call.say(201, &[], "at last");
    read(answered).await;
    Ok(attempt)
}

fn order(request: &Value, query: &str) -> Request<Flow> {
    let url: Uri = text(&request["url"]).parse().unwrap();
    let mut order = Request::post(format!("{}{query}", url.path()))
        .header("host", url.host().unwrap())
        .header("idempotency-key", "k")
        .header("content-type", text(&request["type"]))
        .body(Flow::whole(text(&request["body"]).to_owned()))
        .unwrap();
    // As a server says it that knows how it was asked.
    order.extensions_mut().insert(url.scheme().cloned().unwrap_or(Scheme::HTTP));
    order
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
