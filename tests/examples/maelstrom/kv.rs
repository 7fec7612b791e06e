//! `maelstrom_kv` replays the response to a retry instead of executing it again.

use std::io::Write;
use std::path::PathBuf;
use std::sync::LazyLock;

use serde_json::{Value, json};
use test_support::example;

use super::process::{INIT, Node};

const WRITE: &str = r#"{"src":"c1","dest":"n1","body":{"type":"write","msg_id":2,"key":"x","value":1,"client_id":"c1","seq":1}}"#;

#[test]
fn replies_are_exact() {
    let mut node = start(&[]);
    node.write(INIT);
    node.write(WRITE);
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#
    );
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c1","body":{"type":"write_ok","in_reply_to":2,"msg_id":1}}"#
    );
    node.write(&WRITE.replace(r#""msg_id":2"#, r#""msg_id":3"#));
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c1","body":{"type":"write_ok","in_reply_to":3,"msg_id":2}}"#
    );
    node.write(r#"{"src":"c2","dest":"n1","body":{"type":"read","msg_id":1,"key":"x"}}"#);
    assert_eq!(
        node.line(),
        r#"{"src":"n1","dest":"c2","body":{"type":"read_ok","in_reply_to":1,"msg_id":3,"value":1}}"#
    );
    node.end();
}

#[test]
fn input_without_final_newline_is_handled() {
    let mut node = start(&[]);
    node.write(INIT);
    node.stdin().write_all(WRITE.as_bytes()).unwrap();
    node.close();
    node.line();
    assert_eq!(node.message()["body"]["type"], "write_ok");
    node.end();
}

#[test]
fn requests_without_client_are_not_deduplicated() {
    let mut node = initialized(&[]);
    for (request, reply) in [
        (json!({"type": "read", "key": "x"}), json!(20)),
        (json!({"type": "cas", "key": "x", "from": 1, "to": 2}), json!(20)),
        (json!({"type": "write", "key": "x", "value": 1}), json!("write_ok")),
        (json!({"type": "cas", "key": "x", "from": 1, "to": 2}), json!("cas_ok")),
        (json!({"type": "cas", "key": "x", "from": 1, "to": 2}), json!(22)),
        (json!({"type": "read", "key": "x"}), json!({"value": 2})),
        // Keys and values can be any JSON.
        (json!({"type": "write", "key": 1, "value": [null, {"a": 1.5}]}), json!("write_ok")),
        (json!({"type": "read", "key": "1"}), json!(20)),
        (json!({"type": "read", "key": 1}), json!({"value": [null, {"a": 1.5}]})),
        (
            json!({"type": "cas", "key": "y", "from": 0, "to": 5, "create_if_not_exists": true}),
            json!("cas_ok"),
        ),
        (json!({"type": "read", "key": "y"}), json!({"value": 5})),
    ] {
        assert_eq!(call(&mut node, &request), reply, "{request}");
    }
    node.end();
}

#[test]
fn numbers_are_normalized_without_losing_precision() {
    let mut node = initialized(&[]);
    let mut check = |request: &str, reply: &str| {
        let reply: Value = serde_json::from_str(reply).unwrap();
        assert_eq!(call(&mut node, &serde_json::from_str(request).unwrap()), reply, "{request}");
    };
    check(r#"{"type":"write","key":1.0,"value":18446744073709551617}"#, r#""write_ok""#);
    check(r#"{"type":"read","key":1}"#, r#"{"value":18446744073709551617}"#);
    check(r#"{"type":"cas","key":1,"from":18446744073709551616,"to":1}"#, "22");
    check(r#"{"type":"cas","key":1,"from":18446744073709551617.0,"to":1.0}"#, r#""cas_ok""#);
    check(r#"{"type":"cas","key":10e-1,"from":1,"to":2,"client_id":7,"seq":1}"#, r#""cas_ok""#);
    check(r#"{"type":"cas","key":1,"from":1,"to":2,"client_id":7.0,"seq":1.0}"#, r#""cas_ok""#);
    check(r#"{"type":"read","key":1}"#, r#"{"value":2}"#);
    node.end();
}

#[test]
fn retried_cas_replays_first_result() {
    let mut node = initialized(&[]);
    let mut check = |request: Value, reply: Value| {
        assert_eq!(call(&mut node, &request), reply, "{request}");
    };
    let write = json!({"type": "write", "key": "x", "value": 1, "client_id": "a", "seq": 1});
    let there = json!({"type": "cas", "key": "x", "from": 1, "to": 2, "client_id": "a", "seq": 2});
    let read = json!({"type": "read", "key": "x", "client_id": "a", "seq": 3});
    check(write.clone(), json!("write_ok"));
    check(there.clone(), json!("cas_ok"));
    check(read.clone(), json!({"value": 2}));
    // If the retries were executed, the CAS would fail with 22 and the read would see the new
    // value.
    check(json!({"type": "cas", "key": "x", "from": 2, "to": 1}), json!("cas_ok"));
    check(json!({"type": "write", "key": "x", "value": 9}), json!("write_ok"));
    for _ in 0..2 {
        check(write.clone(), json!("write_ok"));
        check(there.clone(), json!("cas_ok"));
        check(read.clone(), json!({"value": 2}));
    }
    check(json!({"type": "read", "key": "x"}), json!({"value": 9}));
    // Sequence numbers are per client.
    let theirs = json!({"type": "cas", "key": "x", "from": 9, "to": 1, "client_id": "b", "seq": 1});
    check(theirs, json!("cas_ok"));
    node.end();
}

#[test]
fn failed_cas_replays_its_error() {
    let mut node = initialized(&[]);
    let cas = json!({"type": "cas", "key": "x", "from": 1, "to": 2, "client_id": "a", "seq": 1});
    node.request("a", 1, cas.clone());
    let first = node.message();
    assert_eq!(first["body"]["code"], 20);
    assert_eq!(call(&mut node, &json!({"type": "write", "key": "x", "value": 1})), "write_ok");
    node.request("a", 2, cas);
    let second = node.message();
    assert_eq!(second["body"]["in_reply_to"], 2);
    assert_eq!(second["body"]["code"], 20);
    assert_eq!(second["body"]["text"], first["body"]["text"]);
    assert_eq!(call(&mut node, &json!({"type": "read", "key": "x"})), json!({"value": 1}));
    node.end();
}

#[test]
fn seq_up_to_highest_is_not_executed() {
    let mut node = initialized(&["--window", "2"]);
    let mut check = |request: Value, reply: Value| {
        assert_eq!(call(&mut node, &request), reply, "{request}");
    };
    let write = |seq: u64, value: u64| json!({"type": "write", "key": "x", "value": value, "client_id": "a", "seq": seq});
    let read = |seq: u64, client: &str| json!({"type": "read", "key": "x", "client_id": client, "seq": seq});
    // The first sequence number can be any value.
    check(write(10, 10), json!("write_ok"));
    check(write(5, 5), json!("write_ok"));
    check(read(11, "a"), json!({"value": 10}));
    check(write(10, 0), json!("write_ok"));
    // Without a cached response of its own, a retry gets the latest one.
    check(write(9, 9), json!({"value": 10}));
    check(write(0, 0), json!({"value": 10}));
    check(read(0, "b"), json!({"value": 10}));
    check(json!({"type": "write", "key": "x", "value": 1}), json!("write_ok"));
    check(read(0, "b"), json!({"value": 10}));
    check(read(1, "b"), json!({"value": 1}));
    node.end();
}

#[test]
fn registration_resets_sequence_numbers() {
    let mut node = initialized(&[]);
    let read = |seq: u64| json!({"type": "cas", "key": "x", "from": 0, "to": seq, "create_if_not_exists": true, "client_id": "a", "seq": seq});
    assert_eq!(call(&mut node, &read(7)), "cas_ok");
    assert_eq!(call(&mut node, &read(1)), "cas_ok", "a retry");
    let first = register(&mut node, "a");
    assert_eq!(call(&mut node, &read(1)), 22, "it is executed");
    assert!(register(&mut node, "a") > first);
    assert_eq!(call(&mut node, &json!({"type": "register"})), 12);
    assert_eq!(call(&mut node, &json!({"type": "register", "client_id": "x".repeat(300)})), 12);
    node.end();
}

#[test]
fn invalid_strict_requests_are_rejected_without_effect() {
    let mut node = initialized(&["--window", "2"]);
    let a = register(&mut node, "a");
    let write = |value: u64, incarnation: u64, seq: u64| json!({"type": "write", "key": "x", "value": value, "client_id": "a", "incarnation": incarnation, "seq": seq});
    let mut check = |request: &Value, reply: Value| {
        assert_eq!(call(&mut node, request), reply, "{request}");
    };
    check(&write(1, a, 1), json!("write_ok"));
    check(&write(1, a, 1), json!("write_ok"));
    // A different payload with the same sequence number.
    check(&write(2, a, 1), json!(12));
    // Out of order, within the window.
    check(&write(3, a, 3), json!("write_ok"));
    check(&write(4, a, 2), json!("write_ok"));
    check(&write(5, a, 9), json!("write_ok"));
    // Older than the window.
    check(&write(3, a, 3), json!(14));
    check(&write(6, a, 7), json!(14));
    // Sequence numbers 0 and `u64::MAX` are invalid.
    check(&write(8, a, 0), json!(12));
    check(&write(8, a, u64::MAX), json!(12));
    // The session does not exist.
    check(&write(7, a + 1, 1), json!(13));
    check(&json!({"type": "read", "key": "x"}), json!({"value": 5}));
    let next = register(&mut node, "a");
    assert_eq!(call(&mut node, &write(9, a, 10)), 13, "of an earlier life");
    assert_eq!(call(&mut node, &write(9, next, 1)), "write_ok");
    node.end();
}

#[test]
fn malformed_request_does_not_consume_seq() {
    let mut node = initialized(&[]);
    for (request, code) in [
        (json!({"type": "append", "key": "x", "value": 1, "client_id": "a", "seq": 1}), 10),
        (json!({"type": "write", "key": "x", "client_id": "a", "seq": 1}), 12),
        (json!({"type": "write", "value": 1, "client_id": "a", "seq": 1}), 12),
        (json!({"type": "cas", "key": "x", "from": 1, "client_id": "a", "seq": 1}), 12),
        (json!({"type": "write", "key": "x", "value": 1, "client_id": "a"}), 12),
        (json!({"type": "write", "key": "x", "value": 1, "seq": 1}), 12),
        (json!({"type": "write", "key": "x", "value": 1, "client_id": "a", "seq": -1}), 12),
        (json!({"type": "write", "key": "x", "value": 1, "client_id": "a", "seq": "1"}), 12),
        (json!({"type": 5}), 12),
    ] {
        assert_eq!(call(&mut node, &request), code, "{request}");
    }
    let request = json!({"type": "read", "key": "x", "client_id": "a", "seq": 1});
    assert_eq!(call(&mut node, &request), 20, "seq 1 is still free");
    node.end();
}

#[test]
fn expired_strict_session_is_rejected() {
    // The session expires as soon as two requests are more than 1 ms apart.
    let mut node = initialized(&["--session-timeout", "0.001"]);
    let incarnation = register(&mut node, "a");
    let mut seq = 0;
    let code = loop {
        seq += 1;
        let request = json!({"type": "write", "key": "x", "value": seq, "client_id": "a", "incarnation": incarnation, "seq": seq});
        let reply = call(&mut node, &request);
        if reply != "write_ok" {
            break reply;
        }
    };
    assert_eq!(code, 13);
    let value = if seq == 1 { json!(20) } else { json!({"value": seq - 1}) };
    assert_eq!(call(&mut node, &json!({"type": "read", "key": "x"})), value);
    node.end();
}

/// New clients must not evict the session.
#[test]
fn delayed_duplicate_is_not_executed_at_capacity() {
    let mut node = initialized(&["--max-clients", "2"]);
    let write = |client: &str, value: u64| json!({"type": "write", "key": "x", "value": value, "client_id": client, "seq": 1});
    assert_eq!(call(&mut node, &write("a", 1)), "write_ok");
    assert_eq!(call(&mut node, &write("b", 2)), "write_ok");
    assert_eq!(call(&mut node, &write("c", 3)), 11);
    assert_eq!(call(&mut node, &json!({"type": "register", "client_id": "c"})), 11);
    assert_eq!(call(&mut node, &write("a", 1)), "write_ok");
    assert_eq!(call(&mut node, &json!({"type": "read", "key": "x"})), json!({"value": 2}));
    node.end();
}

fn start(arguments: &[&str]) -> Node {
    static NODE: LazyLock<PathBuf> = LazyLock::new(|| example!("maelstrom_kv"));
    Node::start(&NODE, arguments)
}

/// Starts and initializes a node.
fn initialized(arguments: &[&str]) -> Node {
    let mut node = start(arguments);
    node.write(INIT);
    node.line();
    node
}

/// Registers a session and returns its incarnation.
fn register(node: &mut Node, client: &str) -> u64 {
    node.request("c1", 7, json!({"type": "register", "client_id": client}));
    let body = node.message()["body"].take();
    assert_eq!(body["type"], "register_ok");
    body["incarnation"].as_u64().unwrap()
}

/// Sends a request and summarizes the reply as its error code, the value read or its type.
fn call(node: &mut Node, request: &Value) -> Value {
    node.request("c1", 7, request.clone());
    let body = node.message()["body"].take();
    assert_eq!(body["in_reply_to"], 7);
    match body["type"].as_str().unwrap() {
        "error" => body["code"].clone(),
        "read_ok" => json!({"value": body["value"]}),
        other => json!(other),
    }
}
