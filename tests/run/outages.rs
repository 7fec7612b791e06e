//! A store that is unavailable at the start, loses a record, or fails its TLS handshake.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;

use mysql::prelude::Queryable;
use test_support::servers::Servers;

use crate::harness::{GATED, Site, wait_until};

#[test]
fn first_connection_is_retried_unless_anyway_is_set() {
    let servers = Servers::start("redis", &[]);
    let site = Site::over(&servers.url);
    servers.control("redis", "kill");
    let anyway = site.run("--anyway --verbose", "echo $run");
    assert!(
        !anyway
            .assert_exit(0, "1\n")
            .assert_stderr("running without the store")
            .err
            .contains("retrying")
    );
    let command = site.start("a", "--verbose", "echo $run");
    command.wait_for_stderr("retrying");
    servers.control("redis", "start");
    command.end().assert_exit(0, "2\n");
}

#[test]
fn rejected_login_is_not_retried() {
    for name in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER"] {
        let mut site = Site::over_server(name);
        let (scheme, rest) = site.store.as_ref().unwrap().split_once("://").unwrap();
        let server = rest.rsplit('@').next().unwrap();
        site.store = Some(format!("{scheme}://stranger:wrong@{server}"));
        let rejected = site.run("--verbose", "echo $run");
        assert!(!rejected.assert_exit(121, "").err.contains("retrying"), "{}", rejected.err);
    }
}

#[test]
fn rejected_login_is_not_retried_while_another_host_is_down() {
    // This host closes every connection, like a server that is shutting down.
    let down = TcpListener::bind("127.0.0.1:0").unwrap();
    let down_address = down.local_addr().unwrap();
    thread::spawn(move || down.incoming().for_each(drop));
    for name in ["POSTGRES", "MYSQL"] {
        let mut site = Site::over_server(name);
        let url = site.store.take().unwrap();
        let (scheme, rest) = url.split_once("://").unwrap();
        let (host, path) = rest.rsplit('@').next().unwrap().split_once('/').unwrap();
        for hosts in [format!("{host},{down_address}"), format!("{down_address},{host}")] {
            site.store = Some(format!("{scheme}://stranger:wrong@{hosts}/{path}"));
            let rejected = site.run("--verbose", "echo $run");
            rejected.assert_exit(121, "").assert_stderr("stranger");
            assert!(!rejected.err.contains("retrying"), "{}", rejected.err);
        }
    }
}

#[test]
fn login_that_pgbouncer_rejects_is_not_retried() {
    const ERROR_RESPONSE: &[u8] = b"E\0\0\0\x2fSFATAL\0C08P01\0MSASL authentication failed\0\0";
    let pooler = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://ada@{}/jobs?sslmode=disable", pooler.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in pooler.incoming().map(Result::unwrap) {
            client.write_all(ERROR_RESPONSE).unwrap();
            let _ = client.read_to_end(&mut Vec::new());
        }
    });
    let rejected = Site::over(&url).run("--verbose", "echo $run");
    rejected.assert_exit(121, "").assert_stderr("authentication failed");
    assert!(!rejected.err.contains("retrying"), "{}", rejected.err);
}

#[test]
fn read_only_mysql_server_is_retried_until_it_is_promoted() {
    let servers = Servers::start("mysql", &[]);
    let mut admin = mysql::Conn::new(servers.url.as_str()).unwrap();
    admin.query_drop("SET GLOBAL read_only = 1").unwrap();
    let site = Site::over(&servers.url);
    let command = site.start("a", "--verbose", "echo $run");
    command.wait_for_stderr("retrying");
    admin.query_drop("SET GLOBAL read_only = 0").unwrap();
    command.end().assert_exit(0, "1\n").assert_stderr("read-only");
}

#[test]
fn postgres_standby_is_retried() {
    let mut site = Site::over_server("POSTGRES");
    let url = site.store.take().unwrap();
    let standby = "options=-cdefault_transaction_read_only%3Don&target_session_attrs=read-write";
    let separator = if url.contains('?') { '&' } else { '?' };
    site.store = Some(format!("{url}{separator}{standby}"));
    let command = site.start("a", "--verbose", "echo $run");
    command.wait_for_stderr("retrying");
    command.wait_for_stderr("no server matches target_session_attrs");
}

#[test]
fn heartbeat_reclaims_a_lost_record() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k --lease 2s", GATED);
    site.shell("$PROGRAM evict --key k").assert_exit(0, "evicted\n");
    let process = format!("(process {},", leader.child.id());
    wait_until("the new claim", || site.shell("$PROGRAM inspect --key k").out.contains(&process));
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n").assert_no_stderr();
    site.run("--key k", GATED).assert_exit(0, "begin 1\nend 1\n");
}

#[test]
fn result_is_stored_if_the_record_was_lost_after_the_last_heartbeat() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k --lease 1h", GATED);
    site.shell("$PROGRAM evict --key k").assert_exit(0, "evicted\n");
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n").assert_no_stderr();
    site.run("--key k", GATED).assert_exit(0, "begin 1\nend 1\n");
    assert!(site.shell("$PROGRAM inspect --key k").out.contains("exit code    0"));
}

#[test]
fn followers_let_the_leader_restore_a_lost_record() {
    // Postgres notifies all followers of the eviction, so their claims race with each other.
    let site = Site::over_server("POSTGRES");
    let key = site.dir.display();
    let flags = &format!("--key {key} --lease 1h");
    let leader = site.leader("a", flags, GATED);
    let followers = ["a", "b", "c", "d", "e"].map(|machine| site.follower(machine, flags, GATED));
    site.shell(&format!("$PROGRAM evict --key {key}")).assert_exit(0, "evicted\n");
    for follower in &followers {
        follower.wait_for_stderr("waiting for the leader to restore it");
    }
    site.open_gate();
    leader.end().assert_exit(0, "begin 1\nend 1\n").assert_no_stderr();
    for follower in followers {
        follower.end().assert_exit(0, "begin 1\nend 1\n");
    }
    assert_eq!(site.runs(), 1);
}

#[test]
fn follower_takes_over_if_both_record_and_leader_are_lost() {
    let site = Site::shared();
    let leader = site.leader("a", "--key k --lease 1h", GATED);
    let follower = site.follower("b", "--key k --lease 1s", "echo $run");
    leader.kill();
    site.shell("$PROGRAM evict --key k").assert_exit(0, "evicted\n");
    follower.end().assert_exit(0, "2\n").assert_stderr("taking over");
}

#[test]
fn leader_stops_if_a_successor_has_finished_with_ttl_zero() {
    // A process that is paused during a write would keep the lock of an SQLite file.
    let site = Site::over_server("POSTGRES");
    let flags = format!("--key {} --ttl 0 --lease 2s", site.dir.display());
    let paused = site.leader("a", &flags, GATED);
    paused.wait_for_stdout("begin 1");
    paused.signal(libc::SIGSTOP);
    site.start("b", &flags, "echo $run").end().assert_exit(0, "2\n");
    paused.signal(libc::SIGCONT);
    paused.end().assert_exit(123, "begin 1\n");
}

#[test]
fn fallback_to_plain_text_warns_with_the_tls_error() {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    const HANDSHAKE_FAILURE_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://ada@{}/jobs", server.local_addr().unwrap());
    let (plain_login, plain_logins) = mpsc::channel();
    thread::spawn(move || {
        for mut client in server.incoming().map(Result::unwrap) {
            let mut first = [0; 8];
            client.read_exact(&mut first).unwrap();
            if first == SSL_REQUEST {
                client.write_all(b"S").unwrap();
                client.read_exact(&mut first).unwrap();
                client.write_all(&HANDSHAKE_FAILURE_ALERT).unwrap();
                let _ = client.read_to_end(&mut Vec::new());
            } else {
                plain_login.send(()).unwrap();
            }
        }
    });
    let required = Site::over(&format!("{url}?sslmode=require")).run("--wait 0", "true");
    assert!(!required.assert_exit(121, "").err.contains("plain text"));
    assert!(plain_logins.try_recv().is_err());

    let preferred = Site::over(&url).run("--wait 500ms", "true");
    preferred
        .assert_exit(121, "")
        .assert_stderr("falls back to plain text: it rejected the TLS handshake");
    assert_eq!(preferred.err.matches("warning:").count(), 1, "{}", preferred.err);
    assert!(plain_logins.try_recv().is_ok());
}

#[test]
fn server_without_the_required_tls_is_no_outage() {
    let mut site = Site::over_server("POSTGRES");
    let url = site.store.take().unwrap();
    let server = url.split('?').next().unwrap();
    site.store = Some(format!("{server}?sslmode=verify-full"));
    site.run("--anyway", "echo $run").assert_exit(125, "").assert_stderr("has no TLS");
}

#[test]
fn schema_that_would_hide_the_records_is_no_outage() {
    let servers = Servers::start("postgres", &[]);
    let site = Site::over(&servers.url);
    site.run("--ttl 1h", "echo $run").assert_exit(0, "1\n");
    let mut admin = postgres::Client::connect(&servers.url, postgres::NoTls).unwrap();
    admin.batch_execute("CREATE SCHEMA AUTHORIZATION CURRENT_USER").unwrap();
    site.run("--ttl 1h --anyway", "echo $run").assert_exit(125, "").assert_stderr("would hide");
}
