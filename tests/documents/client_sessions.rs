//! Client sessions: a retried request is executed once, and its response is replayed.

use std::io::Write;
use std::path::PathBuf;
use std::sync::LazyLock;

use onceflight::SessionTable;
use onceflight::session::SessionRequest;
use serde_json::{Value, json};
use test_support::example;

use crate::process::Node;

const SAMPLE: &str = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
{"src":"c1","dest":"n1","body":{"type":"write","msg_id":2,"key":"x","value":1,"client_id":"c1","seq":1}}"#;
const ANSWERS: [&str; 2] = [
    r#"{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#,
    r#"{"src":"n1","dest":"c1","body":{"type":"write_ok","in_reply_to":2,"msg_id":1}}"#,
];

/// Returns the node after it has processed two Maelstrom messages without a final newline.
fn started() -> Node {
    static NODE: LazyLock<PathBuf> = LazyLock::new(|| example!("maelstrom_kv"));
    let mut node = Node::start(&NODE, &[]);
    node.stdin().write_all(SAMPLE.as_bytes()).unwrap();
    assert_eq!([node.line(), node.line()], ANSWERS);
    node
}

/// Sends a request, and returns the reply's body without its message IDs.
fn ask(node: &mut Node, client: &str, seq: u64, mut request: Value) -> Value {
    request["client_id"] = client.into();
    request["seq"] = seq.into();
    node.request("c1", 7, request);
    let mut body = node.message()["body"].take();
    let fields = body.as_object_mut().unwrap();
    fields.remove("in_reply_to");
    fields.remove("msg_id");
    body
}

fn write(value: u64) -> Value {
    json!({"type": "write", "key": "x", "value": value})
}

fn read() -> Value {
    json!({"type": "read", "key": "x"})
}

#[test]
fn maelstrom_init_and_write_are_answered() {
    started().end();
}

#[test]
fn a_number_up_to_the_latest_gets_a_cached_response_and_any_other_is_executed() {
    let mut node = started();
    let found = |value: u64| json!({"type": "read_ok", "value": value});
    assert_eq!(ask(&mut node, "c1", 2, read()), found(1));
    // Another client's first number is its own choice.
    assert_eq!(ask(&mut node, "c2", 10, write(10)), json!({"type": "write_ok"}));
    for seq in [10, 5] {
        assert_eq!(ask(&mut node, "c2", seq, write(seq + 1)), json!({"type": "write_ok"}));
    }
    assert_eq!(ask(&mut node, "c1", 2, read()), found(1), "the cached response");
    assert_eq!(ask(&mut node, "c1", 3, read()), found(10), "only number 10 was executed");
    node.end();
}

#[test]
fn the_sessions_survive_a_change_of_leaders_in_the_replicated_state() {
    let (mut balance, request) = (0, SessionRequest::sequential(b"c1", 1));
    let mut deposit = |sessions: &mut SessionTable| {
        let applied = sessions.apply(&request, 1_000, || {
            balance += 10;
            (0, balance.to_string())
        });
        applied.unwrap().response.data().to_owned()
    };
    let mut leader = SessionTable::builder().build().unwrap();
    assert_eq!(deposit(&mut leader), b"10");
    let snapshot = leader.freeze().unwrap().to_bytes();
    let mut successor = SessionTable::restore(&snapshot).unwrap();
    assert_eq!(deposit(&mut successor), b"10");
    assert_eq!(balance, 10);
}

#[test]
fn old_sessions_are_collected() {
    let mut sessions = SessionTable::builder().timeout_ms(300_000).build().unwrap();
    for (client, now) in [(b"c1", 0), (b"c2", 1_000)] {
        sessions.apply(&SessionRequest::sequential(client, 1), now, || (0, "")).unwrap();
    }
    assert_eq!(sessions.expire(300_000).unwrap(), 1);
    assert_eq!(sessions.len(), 1);
}
