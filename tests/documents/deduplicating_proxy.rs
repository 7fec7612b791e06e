//! The deduplicating proxy: identical concurrent requests reach the backend once.

use std::io::Write;
use std::path::PathBuf;
use std::sync::LazyLock;

use hyper::Request;
use serde_json::json;
use test_support::example;

use crate::harness::{
    Backend, Proxy, Reply, Steps, get, join_all, roles, send_request, spawn_clients,
};
use crate::process::Node;

/// The first message of Maelstrom's protocol. The node must accept it on several lines too.
const INIT: &str = r#"{
"src": "c0",
"dest": "n1",
"body": {
"type": "init",
"msg_id": 1,
"node_id": "n1",
"node_ids": [
"n1"
]
}
}"#;
const INIT_OK: &str =
    r#"{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#;

const COALESCE: [&str; 2] = ["--coalesce", "get,head,post"];

fn started() -> Node {
    static NODE: LazyLock<PathBuf> = LazyLock::new(|| example!("maelstrom_dedup"));
    let mut node = Node::start(&NODE, &[]);
    node.stdin().write_all(INIT.as_bytes()).unwrap();
    assert_eq!(node.line(), INIT_OK);
    node
}

fn post(url: &str, body: &'static str) -> Reply {
    send_request(Request::post(url).body(body).unwrap())
}

#[test]
fn maelstrom_init_is_answered() {
    started().end();
}

#[test]
fn the_node_executes_identical_requests_once() {
    let mut node = started();
    for client in 1..=8 {
        node.request(&format!("c{client}"), client, json!({"type": "fetch", "key": "hot"}));
    }
    let replies: Vec<_> = (1..=8).map(|_| node.message()["body"]["value"].take()).collect();
    assert!(replies.iter().all(|reply| *reply == json!({"key": "hot", "execution": 1})));
    node.end();
}

#[test]
fn the_key_is_method_url_and_body() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &COALESCE);
    let [a, b, c, d] = ["/a", "/b", "/c", "/d"].map(|path| proxy.url(path));
    let mut clients = spawn_clients(6, move |number| match number / 2 {
        0 => post(&c, "1"),
        1 => post(&c, "2"),
        _ => post(&d, "1"),
    });
    // GETs don't join over a POST that has succeeded. None does before the backend is released.
    assert_eq!(proxy.steps(6), Steps { leads: 3, waits: 3, replays: 0, alone: 0 });
    clients.extend(spawn_clients(4, move |number| get(if number < 2 { &a } else { &b })));
    assert_eq!(proxy.steps(4), Steps { leads: 2, waits: 2, replays: 0, alone: 0 });
    backend.release();
    let replies = join_all(clients);
    for pair in replies.chunks(2) {
        assert_eq!(pair[0].body, pair[1].body);
    }
    assert_eq!(backend.seen(), 5);
}

#[test]
fn a_request_whose_key_is_in_flight_waits_and_gets_the_same_response() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &COALESCE);
    let url = proxy.url("/hot");
    let clients = spawn_clients(32, move |_| post(&url, "one order"));
    assert_eq!(proxy.steps(32), Steps { leads: 1, waits: 31, replays: 0, alone: 0 });
    backend.wait_for(1);
    assert_eq!(backend.seen(), 1);
    backend.release();
    let replies = join_all(clients);
    assert_eq!((roles(&replies, "led"), roles(&replies, "shared")), (1, 31));
    for reply in replies {
        assert_eq!(String::from_utf8(reply.body).unwrap(), "1: POST /hot one order\n");
    }
}

#[test]
fn after_the_response_the_key_is_free() {
    let backend = Backend::held();
    backend.release();
    let proxy = Proxy::for_backend(&backend, &COALESCE);
    for number in ["1", "2"] {
        assert_eq!(get(&proxy.url("/hot")).header("x-number"), number);
    }
    for number in ["3", "4"] {
        assert_eq!(post(&proxy.url("/hot"), "").header("x-number"), number);
    }
}

#[test]
fn headers_that_affect_the_response_prevent_coalescing() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &[]);
    let url = proxy.url("/hot");
    let clients = spawn_clients(4, move |number| {
        let language = ["de", "en"][number % 2];
        send_request(Request::get(&url).header("accept-language", language).body(()).unwrap())
    });
    assert_eq!(proxy.steps(4), Steps { leads: 2, waits: 2, replays: 0, alone: 0 });
    backend.release();
    join_all(clients);
    assert_eq!(backend.seen(), 2);
}
