//! A node's JSON protocol and the command-line client, as a user would use them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Stdio};

use super::cluster::{Cluster, NODES};
use super::net::{HELLO, write_frame};

#[test]
fn json_protocol_works_by_hand() {
    let cluster = Cluster::stable(&[]);
    let leader = cluster.leader_of(&NODES);
    let output_text =
        send_raw(&cluster, leader, b"{\"ask\":\"register\",\"client\":\"ann\",\"nonce\":\"73\"}\n");
    let registered = output_text.trim().strip_prefix(r#"{"answer":"registered","incarnation":"#);
    let incarnation = registered.and_then(|rest| rest.strip_suffix('}')).expect(&output_text);
    let typed = r#"{"ask":"update","key":"x","add":5,"client":"ann","incarnation":N,"seq":1,"ack":1}
{"ask":"update","key":"x","add":5,"client":"ann","incarnation":N,"seq":1,"ack":1}
{"ask":"update","key":"y","write":"a","client":"ben","seq":1}
{"ask":"update","key":"y","cas":{"from":"a","to":"b"},"client":"ben","seq":2}
{"ask":"update","key":"y","cas":{"from":"a","to":"b"},"client":"ben","seq":3}
{"ask":"update","key":"z","cas":{"from":"a","to":"b"},"client":"ben","seq":4}
{"ask":"update","key":"y","append":"c","client":"ben","seq":5}
{"ask":"keep_alive","client":"ann","incarnation":N}
{"ask":"read","key":"y"}
{"ask":"read","key":"z"}
"#;
    let output_text = send_raw(&cluster, leader, typed.replace('N', incarnation).as_bytes());
    let expected = [
        r#"{"answer":"done","value":"5"}"#,
        r#"{"answer":"done","value":"5"}"#,
        r#"{"answer":"done","value":null}"#,
        r#"{"answer":"done","value":null}"#,
        r#"{"answer":"failed","code":22}"#,
        r#"{"answer":"failed","code":20}"#,
        r#"{"answer":"done","value":"bc"}"#,
        r#"{"answer":"done","value":null}"#,
        r#"{"answer":"done","value":"bc"}"#,
        r#"{"answer":"done","value":null}"#,
    ];
    assert_eq!(output_text.lines().collect::<Vec<_>>(), expected);
    let follower = NODES.into_iter().find(|node| *node != leader).unwrap();
    let output_text = send_raw(&cluster, follower, b"{\"ask\":\"read\",\"key\":\"y\"}\n");
    assert_eq!(output_text.trim(), format!(r#"{{"answer":"not_leader","leader":{leader}}}"#));
}

#[test]
fn garbage_closes_only_its_connection() {
    let cluster = Cluster::stable(&[]);
    let leader = cluster.leader_of(&NODES);
    let frame = |frame: &[u8]| {
        let mut bytes = HELLO.to_vec();
        write_frame(&mut bytes, frame).unwrap();
        bytes
    };
    for garbage in [
        b"\0who is there?".to_vec(),
        HELLO.to_vec(),
        HELLO[..3].to_vec(),
        [&HELLO[..], &[0xff; 4]].concat(),
        frame(b""),
        frame(&[0xff; 100]),
        // A packet from an unknown node.
        frame(&[9, 1, 1, 1]),
        b"\xff\xfe\n".to_vec(),
        vec![b'x'; 2 << 20],
        Vec::new(),
    ] {
        assert_eq!(send_raw(&cluster, leader, &garbage), "");
    }
    let output_text = send_raw(&cluster, leader, b"hello\n[]\n\n{\"ask\":\"dance\"}\n");
    assert_eq!(
        output_text.lines().filter(|line| line.contains(r#""kind":"malformed""#)).count(),
        4
    );
    let output_text = send_raw(&cluster, leader, b"{\"ask\":\"read\",\"key\":\"x\"}\n");
    assert_eq!(output_text.trim(), r#"{"answer":"done","value":null}"#);
}

#[test]
fn command_line_client_finds_leader() {
    let cluster = Cluster::stable(&[]);
    let mut client = start_client(&cluster, &[]);
    let mut input = client.stdin.take().unwrap();
    input
        .write_all(b"add x 5\nadd x 5\n\nwrite y a\ncas y a b\ncas y a b\nappend y c\nread y\n")
        .unwrap();
    drop(input);
    let output = client.wait_with_output().unwrap();
    assert!(output.status.success());
    let expected = r#"{"answer":"done","value":"5"}
{"answer":"done","value":"10"}
{"answer":"done","value":null}
{"answer":"done","value":null}
{"answer":"failed","code":22}
{"answer":"done","value":"bc"}
{"answer":"done","value":"bc"}
"#;
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
}

#[test]
fn fenced_client_exits_and_leaves_its_name_to_the_new_one() {
    let cluster = Cluster::stable(&[]);
    let mut old = start_client(&cluster, &["--name", "worker"]);
    assert!(ask(&mut old, "add x 1").contains(r#""value":"1""#));
    let mut new = start_client(&cluster, &["--name", "worker"]);
    assert!(ask(&mut new, "add x 1").contains(r#""value":"2""#));
    assert!(ask(&mut old, "add x 1").contains("may have been executed"));
    assert_eq!(old.wait().unwrap().code(), Some(1));
    assert!(ask(&mut new, "add x 1").contains(r#""value":"3""#));
    assert!(new.wait().unwrap().success());
}

fn start_client(cluster: &Cluster, flags: &[&str]) -> Child {
    let mut client = Cluster::program();
    client.arg("client").args(flags).stdin(Stdio::piped()).stdout(Stdio::piped());
    for (node, address) in cluster.client_proxy.endpoints() {
        client.arg("--node").arg(format!("{node}={address}"));
    }
    client.spawn().unwrap()
}

/// Sends one request to a command-line client, and returns the line that it prints.
fn ask(client: &mut Child, request: &str) -> String {
    writeln!(client.stdin.as_mut().unwrap(), "{request}").unwrap();
    let mut line = String::new();
    BufReader::new(client.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    line
}

/// Sends raw bytes to a node and returns everything that it responds with.
fn send_raw(cluster: &Cluster, node: u64, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(cluster.address(node).unwrap()).unwrap();
    // The node may close the connection early.
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut output_text = Vec::new();
    let _ = stream.read_to_end(&mut output_text);
    String::from_utf8(output_text).unwrap()
}
