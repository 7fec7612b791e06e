//! TCP keepalive, without which a firewall silently drops idle connections.

use std::fs;

use onceflight::store::RecordKey;

use crate::harness::*;
use crate::{memcached_servers, redis_servers};

/// Waits until all connections to the port are idle and have a keepalive timer.
#[track_caller]
fn is_kept_alive(port: u16) {
    const ESTABLISHED: &str = "01";
    const KEEPALIVE: &str = "02:";
    let server = format!(":{port:04X}");
    eventually_slow("keepalive", || {
        let all = fs::read_to_string("/proc/net/tcp").expect("Linux has it");
        let all = all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let ours = |line: &Vec<&str>| line[2].ends_with(&server) && line[3] == ESTABLISHED;
        let timers: Vec<_> = all.filter(ours).map(|line| line[5].starts_with(KEEPALIVE)).collect();
        (!timers.is_empty() && !timers.contains(&false)).then_some(())
    });
}

#[test]
fn idle_connections_are_kept_alive() {
    let redis = redis_servers::Server::start(&[]);
    let memcached = memcached_servers::Server::start_with(&["-m", "64"]);
    for (store, port) in [(redis.store(), redis.port), (memcached.store(), memcached.port)] {
        let _lead = store.lead(&RecordKey::new("s", "k").expect("short"), &claim());
        is_kept_alive(port);
    }
}
