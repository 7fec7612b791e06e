//! Input parsing in both nodes: JSON values with arbitrary line breaks, and errors for malformed
//! ones.

use std::io::Write;

use test_support::example;

use super::process::{LIMIT, Node};

const INIT: &str = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#;

/// Runs `test` against each initialized node. Its requests have an unknown type, so each gets an
/// error reply with its message ID.
fn for_each_node(test: impl Fn(Node)) {
    for name in ["maelstrom_dedup", "maelstrom_kv"] {
        let mut node = Node::start(&example!(name), &[]);
        node.write(INIT);
        assert_eq!(node.message()["body"]["type"], "init_ok");
        test(node);
    }
}

fn request(number: u64) -> String {
    format!(r#"{{"src":"c1","dest":"n1","body":{{"type":"none","msg_id":{number}}}}}"#)
}

#[track_caller]
fn expect_reply(node: &Node, number: u64) {
    assert_eq!(node.message()["body"]["in_reply_to"], number);
}

#[test]
fn values_can_span_lines() {
    for_each_node(|mut node| {
        let lines: String = request(1)
            .chars()
            .map(|it| if "{},:".contains(it) { format!("\r\n{it}\n\t") } else { it.into() })
            .collect();
        node.stdin().write_all(lines.as_bytes()).unwrap();
        // The node must reply without waiting for more input.
        expect_reply(&node, 1);
        let row = request(2) + &request(3) + " \u{feff}" + &request(4);
        node.stdin().write_all(row.as_bytes()).unwrap();
        (2..=4).for_each(|number| expect_reply(&node, number));
        node.end();
    });
}

#[test]
fn malformed_input_is_reported_and_skipped() {
    let broken: [(&[u8], &str); 11] = [
        (b"not JSON", "line 2: expected ident"),
        (b"42", "line 2: a message is a JSON object"),
        (b"[1,\n2]", "line 2: a message is a JSON object"),
        (br#"{"src" "c1"}"#, r#"line 2: expected `:`: {"src" ""#),
        (b"{\n\"src\":\n'c1'}", "line 4: expected value: '"),
        (br#"{"src":"c1","body":{"#, "line 3: key must be a string"),
        (br#"{"src":"c1"#, "line 2: control character"),
        (br#"{"src":"c1"}"#, "line 2: no body"),
        (b"{\"src\":\"\x1b[31m\"}", "found while parsing a string: {\"src\":\" "),
        (b"\xff\xfe{\0}\0", "line 2: the input isn't UTF-8"),
        (b"{\"a\":}{\"b\":1}", "line 2: expected value"),
    ];
    for_each_node(|mut node| {
        let mut line = 2;
        for (number, (bytes, error)) in (1..).zip(broken) {
            node.stdin().write_all(bytes).unwrap();
            node.write(&format!("\n{}", request(number)));
            let message = node.stderr.recv_timeout(LIMIT).unwrap();
            let lines = bytes.split(|byte| *byte == b'\n').count() - 1;
            // Line numbers count from the start of the input.
            let expected = (2..=4).rev().fold(error.to_owned(), |error, of| {
                error.replace(&format!("line {of}:"), &format!("line {}:", line + of - 2))
            });
            assert!(message.contains(&expected), "{message} isn't {expected}");
            expect_reply(&node, number);
            line += lines + 2;
        }
        assert!(node.stderr.recv_timeout(LIMIT).unwrap().contains("no body"), "of the part");
        node.end();
    });
}

#[test]
fn oversized_value_is_rejected() {
    for_each_node(|mut node| {
        let long = "x".repeat((1 << 20) + (1 << 16));
        node.write(&format!(r#"{{"src":"{long}"}}"#));
        let message = node.stderr.recv_timeout(LIMIT).unwrap();
        assert!(message.ends_with("a value of more than 1048576 bytes"), "{message}");
        node.write(&request(1));
        expect_reply(&node, 1);
        node.end();
    });
}
