//! Opening a store that doesn't respond.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use onceflight::{ErrorKind, IdempotencyTable};

use crate::support::*;

#[test]
fn open_fails_after_the_store_timeout() {
    // The kernel accepts connections to this socket, but nothing ever responds.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    for url in [format!("postgres://user@{address}/database"), format!("redis://{address}")] {
        let began = Instant::now();
        let opened = IdempotencyTable::builder().store_timeout(SHORT).open(&url);
        assert_eq!(ErrorKind::Store, kind(opened), "{url}");
        assert!(began.elapsed() < Duration::from_secs(5), "{url}: {:?}", began.elapsed());
    }
}
