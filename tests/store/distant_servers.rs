//! A slow login succeeds although other hosts or addresses share the timeout.

use std::net::{Shutdown, TcpStream};
use std::time::Duration;
use std::{io, thread};

use onceflight::{IdempotencyTable, Response};
use test_support::proxy::listen;

use crate::harness::*;

/// An equal share of `TIMEOUT` among this many addresses is shorter than `LOGIN_DELAY`.
const COUNT: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(30);
const LOGIN_DELAY: Duration = Duration::from_millis(500);

/// If each of these hosts took half of the remaining time, less than `LOGIN_DELAY` would be left.
const HANGING_HOSTS: usize = 6;

#[test]
fn hanging_postgres_hosts_leave_time_for_the_last_one() {
    assert_reachable_after_hanging_hosts(&POSTGRES);
}

#[test]
fn hanging_mysql_hosts_leave_time_for_the_last_one() {
    assert_reachable_after_hanging_hosts(&MYSQL);
}

/// The test runs itself again in a mount namespace that has its own `/etc/hosts`.
#[cfg(target_os = "linux")]
#[test]
fn postgres_with_many_addresses_is_reachable() {
    use std::io::Write;
    use std::net::ToSocketAddrs;
    use std::process::Command;
    use std::{env, fs};

    const CASE: &str = "distant_servers::postgres_with_many_addresses_is_reachable";
    const HOSTS_FILE: &str = "ONCEFLIGHT_TEST_HOSTS_FILE";
    if env::var_os(HOSTS_FILE).is_some() {
        assert_eq!(("db.test", 0).to_socket_addrs().unwrap().count(), COUNT);
        return assert_reachable(&POSTGRES, "db.test");
    }
    let directory = test_support::temp_dir();
    let hosts = directory.path().join("hosts");
    fs::write(&hosts, "127.0.0.1 db.test\n".repeat(COUNT)).unwrap();
    let in_namespace = || {
        let script = format!(r#"mount --bind "${HOSTS_FILE}" /etc/hosts && exec "$0" "$@""#);
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", &script]);
        command.env(HOSTS_FILE, &hosts).env("RESOLV_MULTI", "on");
        command
    };
    if !in_namespace().arg("true").status().is_ok_and(|status| status.success()) {
        // The test harness captures `eprintln`.
        return writeln!(io::stderr(), "{CASE} SKIPPED: nothing can be mounted here").unwrap();
    }
    let program = env::current_exe().unwrap();
    let output = in_namespace().arg(program).args([CASE, "--exact"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("1 passed"), "{report}");
}

fn assert_reachable_after_hanging_hosts(backend: &'static Backend) {
    let hanging = listen();
    let closing = listen();
    let hanging_hosts = format!("{},", hanging.local_addr().unwrap()).repeat(HANGING_HOSTS);
    // These hosts fail immediately. They shorten the test by reducing the hanging hosts' shares.
    let closing_hosts = format!("{},", closing.local_addr().unwrap()).repeat(COUNT);
    thread::spawn(move || closing.incoming().for_each(drop));
    assert_reachable(backend, &format!("{hanging_hosts}{closing_hosts}127.0.0.1"));
}

/// Runs a call through a slow relay, whose port is appended to the last of `hosts`.
fn assert_reachable(backend: &'static Backend, hosts: &str) {
    let url = World::new(backend).url;
    let server = url.split(['@', '/']).nth(3).expect("the URL should name a user and a server");
    let port = start_slow_relay(server.to_owned());
    let url = url.replace(server, &format!("{hosts}:{port}"));
    let table = IdempotencyTable::builder().store_timeout(TIMEOUT).open(&url).unwrap();
    table.run(unique(), || Response::new(200, b"paid")).unwrap();
}

/// Returns a port that accepts connections immediately, and forwards them after `LOGIN_DELAY`.
fn start_slow_relay(server: String) -> u16 {
    let listener = listen();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&server).unwrap();
            thread::spawn(move || {
                thread::sleep(LOGIN_DELAY);
                thread::scope(|scope| {
                    scope.spawn(|| forward(&client, &server));
                    forward(&server, &client);
                });
            });
        }
    });
    port
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Both);
}
