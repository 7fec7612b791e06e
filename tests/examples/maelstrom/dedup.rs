//! `maelstrom_dedup` executes identical concurrent requests once.
//!
//! Most tests play the role of the service (`--service lin-kv`). The node reads its input in order,
//! so all requests written before the service's reply have begun by then, and the tests do not
//! depend on timing.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::LazyLock;

use serde_json::{Value, json};
use test_support::example;

use super::process::{INIT, LIMIT, Node};

#[test]
fn init_reply_is_exact() {
    let mut node = start(&[]);
    node.write(INIT);
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#
    );
    node.end();
}

#[test]
fn thousands_of_identical_requests_are_executed_once() {
    const CLIENTS: u64 = 3000;
    let mut node = with_service();
    for client in 0..CLIENTS {
        node.request(&format!("c{client}"), 100 + client, json!({"type": "read", "key": "x"}));
    }
    let service_request = node.message();
    assert_eq!(service_request["dest"], "lin-kv");
    assert_eq!(service_request["body"]["type"], "read");
    assert_eq!(service_request["body"]["key"], "x");
    serve(&mut node, &service_request, json!({"type": "read_ok", "value": 7}));

    let mut callers = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    for _ in 0..CLIENTS {
        let reply = node.message();
        assert_eq!(reply["src"], "n1");
        assert_eq!(reply["body"]["type"], "read_ok");
        assert_eq!(reply["body"]["value"], 7);
        let caller = reply["dest"].as_str().unwrap().to_string();
        assert_eq!(reply["body"]["in_reply_to"], 100 + caller[1..].parse::<u64>().unwrap());
        assert!(callers.insert(caller), "two replies to one caller");
        assert!(numbers.insert(reply["body"]["msg_id"].as_u64().unwrap()), "a msg_id twice");
    }

    // Nothing is cached after the flight, so the next request queries the service again.
    node.request("c0", 500, json!({"type": "read", "key": "x"}));
    let service_request = node.message();
    serve(&mut node, &service_request, json!({"type": "read_ok", "value": 8}));
    assert_eq!(node.message()["body"]["value"], 8);
    node.end();
}

#[test]
fn requests_are_compared_by_canonical_body() {
    let mut node = with_service();
    node.request("c1", 1, json!({"type": "read", "key": "x"}));
    node.request("c1", 2, json!({"type": "read", "key": "y"}));
    node.request("c1", 3, json!({"type": "read", "key": 1}));
    node.request("c1", 4, json!({"type": "read", "key": "1"}));
    node.request("c1", 5, json!({"type": "fetch", "key": "x"}));
    node.request("c1", 6, json!({"type": "read", "key": "x", "fresh": true}));
    node.write(r#"{"dest":"n1","body":{ "key":"x","msg_id":7, "type" : "read"},"src":"c2"}"#);
    let service_request: Vec<_> = (0..6).map(|_| node.message()).collect();
    for query in &service_request {
        serve(&mut node, query, json!({"type": "read_ok", "value": query["body"]["msg_id"]}));
    }
    let mut values = BTreeSet::new();
    let mut of_first = Vec::new();
    for _ in 0..7 {
        let body = node.message()["body"].clone();
        let value = body["value"].as_u64().unwrap();
        values.insert(value);
        if [1, 7].contains(&body["in_reply_to"].as_u64().unwrap()) {
            of_first.push(value);
        }
    }
    assert_eq!(values.len(), 6, "six executions, each with a value of its own");
    assert_eq!(of_first[0], of_first[1], "c2 joined c1's first");
    node.end();
}

#[test]
fn error_is_shared_with_all_callers() {
    let mut node = with_service();
    for client in ["c1", "c2", "c3"] {
        node.request(client, 1, json!({"type": "read", "key": "x"}));
    }
    let service_request = node.message();
    serve(&mut node, &service_request, json!({"type": "error", "code": 20, "text": "no such key"}));
    for _ in 0..3 {
        let body = node.message()["body"].clone();
        assert_eq!((&body["type"], &body["code"]), (&json!("error"), &json!(20)));
        assert_eq!(body["text"], "no such key");
    }
    node.end();
}

#[test]
fn invalid_requests_get_error_codes() {
    let mut node = start(&[]);
    node.request("c1", 1, json!({"type": "echo", "echo": "too early"}));
    assert_eq!(node.message()["body"]["code"], 11);
    node.write(INIT);
    node.line();
    for (body, code) in [
        (json!({}), 12),
        (json!({"type": 5}), 12),
        (json!({"type": "read"}), 12),
        (json!({"type": "echo"}), 12),
        (json!({"type": "init"}), 12),
        (json!({"type": "init", "node_id": "n2"}), 22),
        (json!({"type": "write", "key": "x", "value": 1}), 10),
    ] {
        node.request("c1", 9, body.clone());
        let reply = node.message();
        assert_eq!((&reply["src"], &reply["dest"]), (&json!("n1"), &json!("c1")));
        assert_eq!(reply["body"]["type"], "error", "{body}");
        assert_eq!(reply["body"]["in_reply_to"], 9, "{body}");
        assert_eq!(reply["body"]["code"], code, "{body}");
    }
    node.end();
}

#[test]
fn unanswerable_messages_are_logged_and_skipped() {
    let mut node = start(&["--delay-ms", "0"]);
    node.write(INIT);
    node.line();
    for line in [
        r#"{"src":"c1","dest":"n1"}"#,
        r#"{"dest":"n1","body":{"type":"echo","msg_id":1,"echo":1}}"#,
        r#"{"src":"c1","dest":"n1","body":{"type":"echo","echo":1}}"#,
        r#"{"src":"c1","dest":"n1","body":{"type":"echo","msg_id":"1","echo":1}}"#,
        r#"{"src":"c1","dest":"n1","body":{"type":"read_ok","in_reply_to":99}}"#,
        r#"{"src":"c1","dest":"n1","body":{"type":"read_ok","in_reply_to":"x"}}"#,
    ] {
        node.write(line);
        assert!(node.stderr.recv_timeout(LIMIT).is_ok(), "{line}");
    }
    node.request("c1", 2, json!({"type": "echo", "echo": {"still": "here"}}));
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c1","body":{"type":"echo_ok","in_reply_to":2,"msg_id":1,"echo":{"still":"here"}}}"#
    );
    node.end();
}

#[test]
fn requests_in_flight_finish_after_eof() {
    let mut node = start(&["--delay-ms", "200"]);
    node.write(INIT);
    node.line();
    let mut waiting = BTreeSet::new();
    for number in 0..40 {
        node.request("c1", number, json!({"type": "fetch", "key": number % 20}));
        waiting.insert(number);
    }
    node.close();
    for _ in 0..40 {
        let body = node.message()["body"].clone();
        let number = body["in_reply_to"].as_u64().unwrap();
        assert_eq!(body["type"], "fetch_ok");
        assert_eq!(body["value"]["key"], number % 20);
        assert!(waiting.remove(&number));
    }
    node.end();
}

#[test]
fn service_requests_fail_after_eof() {
    let mut node = with_service();
    node.request("c1", 1, json!({"type": "read", "key": "x"}));
    node.request("c2", 1, json!({"type": "read", "key": "x"}));
    node.message();
    node.close();
    for _ in 0..2 {
        assert_eq!(node.message()["body"]["code"], 11);
    }
    node.end();
}

fn start(arguments: &[&str]) -> Node {
    static NODE: LazyLock<PathBuf> = LazyLock::new(|| example!("maelstrom_dedup"));
    Node::start(&NODE, arguments)
}

/// Starts a node that queries lin-kv, which the test impersonates.
fn with_service() -> Node {
    let mut node = start(&["--service", "lin-kv"]);
    node.write(INIT);
    node.line();
    node
}

/// Sends the service's reply to one of the node's requests.
fn serve(node: &mut Node, query: &Value, mut body: Value) {
    body["in_reply_to"] = query["body"]["msg_id"].clone();
    node.write(&json!({"src": "lin-kv", "dest": "n1", "body": body}).to_string());
}
