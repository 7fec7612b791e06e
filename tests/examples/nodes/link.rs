//! Unit tests of the link between two nodes.

use std::io::Read;
use std::net::TcpListener;

use super::cluster::eventually;
use super::net::{HELLO, Link, read_frame};

/// A snapshot larger than the queue's byte limit must still be sent.
#[test]
fn snapshot_larger_than_queue_is_delivered() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let link = Link::new(listener.local_addr().unwrap().to_string());
    let snapshot = vec![7; 65 << 20];
    link.send(snapshot.clone());
    let (mut connection, _) = listener.accept().unwrap();
    let mut hello = HELLO;
    connection.read_exact(&mut hello).unwrap();
    assert!(read_frame(&mut connection).unwrap() == snapshot, "another snapshot");
    eventually("it waits no more", || (!link.is_busy()).then_some(()));
    link.send(vec![8]);
    assert_eq!(read_frame(&mut connection).unwrap(), [8]);
}
