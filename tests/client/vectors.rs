//! Test vectors shared with the Python clients.

use onceflight::client::Operation;
use ureq::http::Request;

use super::*;

const VECTORS: &str = include_str!("../vectors/clients.txt");

pub fn vectors(kinds: &'static [&str]) -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = VECTORS.lines().filter_map(|line| line.split_once(' '));
    lines.filter(|(kind, _)| kinds.contains(kind))
}

#[test]
fn retryable_statuses_match_vectors() {
    let server = Server::start();
    let agent: Agent = Agent::config_builder().http_status_as_error(false).build().into();
    let mut sent = 0;
    for (kind, fields) in vectors(&["again", "final"]) {
        let mut fields = fields.splitn(3, ' ');
        let (status, after) = (fields.next().unwrap().parse().unwrap(), fields.next().unwrap());
        let after = if after == "-" { String::new() } else { format!("retry-after: {after}\r\n") };
        let headers = format!("content-type: application/json\r\n{after}");
        server.enqueue(http_response(
            status,
            &headers,
            fields.next().unwrap_or_default().as_bytes(),
        ));
        if kind == "again" {
            server.enqueue(http_response(201, "", b""));
        }
        let request = Request::post(server.url("/pay")).body("100").unwrap();
        let paid = text(Operation::named(format!("order-{sent}")).send(&agent, &request));
        sent += if kind == "again" { 2 } else { 1 };
        assert_eq!(paid.0, if kind == "again" { 201 } else { status }, "{status} {after}");
        assert_eq!(server.requests(sent).len(), sent, "{status} {after}");
    }
}

#[test]
fn compared_headers_match_vectors() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.mutation_ttl(LONG));
    for (kind, name) in vectors(&["one", "two"]) {
        for key in [None, Some("order-7")] {
            let post = |value: &str| {
                let request =
                    agent.post(server.url(&format!("/{name}/{key:?}"))).header(name, value);
                let request = match key {
                    Some(key) => request.header("idempotency-key", key),
                    None => request,
                };
                text(request.send("100")).1
            };
            server.enqueue(http_response(201, "", b"1"));
            post("1");
            if kind == "two" {
                server.enqueue(http_response(201, "", b"2"));
            }
            assert_eq!(post("2"), if kind == "two" { "2" } else { "1" }, "{name} {key:?}");
        }
    }
}

#[test]
fn invalidation_matches_vectors() {
    let server = Server::start();
    for (_, sent) in vectors(&["requests"]) {
        let (agent, ..) = agent(|it| it.ttl(LONG).mutation_ttl(LONG));
        let mut received = std::collections::HashMap::new();
        for (number, request) in sent.split(' ').enumerate() {
            let (is_old, request) =
                request.strip_prefix('=').map_or((false, request), |request| (true, request));
            if !is_old {
                server.enqueue(http_response(200, "", number.to_string().as_bytes()));
                received.insert(request, number);
            }
            let mut parts = request.splitn(3, ':');
            let mut part = || parts.next().unwrap();
            let builder = Request::builder().method(part()).uri(server.url(part()));
            let body = part();
            let response = if body.is_empty() {
                agent.run(builder.body(()).unwrap())
            } else {
                agent.run(builder.body(body).unwrap())
            };
            assert_eq!(text(response).1, received[request].to_string(), "{sent}: {number}");
        }
    }
}
