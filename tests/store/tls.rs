//! Redis and memcached over TLS: valid and invalid certificates, and the resulting errors.

use std::any::Any;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use onceflight::store::{self, RecordKey, Settled};
use onceflight::{ErrorKind, IdempotencyTable};
use test_support::authority::Authority;
use test_support::proxy::Proxy;

use crate::harness::*;
use crate::{memcached_servers, redis_servers};

/// A certificate and its key.
type Files = (PathBuf, PathBuf);

/// A server, with the URLs of its TLS and plain-text ports.
struct Server {
    secure: String,
    plain: String,
    _runs: Box<dyn Any>,
}

/// Starts a server, which requires client certificates if a CA is given.
type Start = fn(&Files, Option<&Authority>) -> Server;

fn redis(files: &Files, client_ca: Option<&Authority>) -> Server {
    let (server, port) = redis_with(files, client_ca, &[]);
    let (secure, plain) =
        (format!("rediss://127.0.0.1:{port}/"), format!("redis://127.0.0.1:{port}/"));
    Server { secure, plain, _runs: Box::new(server) }
}

/// Also returns the TLS port.
pub fn redis_with(
    (certificate, key): &Files,
    client_ca: Option<&Authority>,
    more: &[&str],
) -> (redis_servers::Server, u16) {
    let port = redis_servers::free_port();
    let ca = client_ca.map(|authority| authority.certificate().display().to_string());
    let mut options = vec!["--tls-auth-clients", if ca.is_some() { "yes" } else { "no" }];
    let (port_text, certificate) = (port.to_string(), certificate.display().to_string());
    let key = key.display().to_string();
    options.extend(["--tls-port", &port_text, "--tls-cert-file", &certificate]);
    options.extend(["--tls-key-file", &key]);
    options.extend(ca.iter().flat_map(|ca| ["--tls-ca-cert-file", ca]));
    options.extend(more);
    (redis_servers::Server::start(&options), port)
}

fn memcached((certificate, key): &Files, client_ca: Option<&Authority>) -> Server {
    let ca = client_ca.map_or_else(String::new, |authority| {
        format!(",ssl_verify_mode=2,ssl_ca_cert={}", authority.certificate().display())
    });
    let (certificate, key) = (certificate.display(), key.display());
    let options = format!("ssl_chain_cert={certificate},ssl_key={key}{ca}");
    let server = memcached_servers::Server::start_with(&["-Z", "-o", &options]);
    let at = format!("127.0.0.1:{}/", server.port);
    let (secure, plain) = (format!("memcacheds://{at}"), format!("memcached://{at}"));
    Server { secure, plain, _runs: Box::new(server) }
}

/// Leads and completes a key at the URL, or returns the error.
fn use_once(url: &str) -> Result<(), String> {
    let store = store::open(url).map_err(|error| error.to_string())?;
    let (key, claim) = (RecordKey::new("s", unique()).expect("short"), claim());
    let claimed = store.claim(&key, &claim, soon()).map_err(|error| error.to_string())?;
    let led = led(&claim, claimed);
    assert_eq!(Client(store).complete(&key, led.held, b"done", LONG), Settled::Done);
    Ok(())
}

#[track_caller]
fn fails(url: &str, why: &str) {
    let error = use_once(url).expect_err(why);
    assert!(error.contains(why), "{url}: {error}");
}

/// The verification rules themselves are tested in `src/store/net/tls/mod.rs`.
fn server_certificates_are_verified(start: Start) {
    let (ours, other) = (Authority::new(), Authority::new());
    let trusting = |url: &str, client: &Authority| {
        format!("{url}?sslrootcert={}", client.certificate().display())
    };

    let good = start(&ours.issue("IP:127.0.0.1"), None);
    assert_eq!(use_once(&trusting(&good.secure, &ours)), Ok(()));
    let by_name = good.secure.replace("127.0.0.1", "localhost");
    fails(&trusting(&by_name, &ours), "is for 127.0.0.1, and not for localhost");
    assert_eq!(use_once(&(trusting(&by_name, &ours) + "&sslmode=verify-ca")), Ok(()));
    fails(&trusting(&good.secure, &other), "CA that this system doesn't trust");
    fails(&good.secure, "CA that this system doesn't trust"); // Verification is the default.
    assert_eq!(store::open(&good.secure).unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(use_once(&format!("{}?sslmode=require", good.secure)), Ok(()));
    fails(&good.plain, if good.plain.starts_with("redis") { "rediss://" } else { "memcacheds://" });
}

fn client_certificates_are_verified(start: Start) {
    let ours = Authority::new();
    let server = start(&ours.issue("IP:127.0.0.1"), Some(&ours));
    let url = format!("{}?sslrootcert={}", server.secure, ours.certificate().display());
    fails(&url, "requires a client certificate; name its files with sslcert and sslkey");
    let (certificate, key) = ours.issue("DNS:client");
    let known = format!("{url}&sslcert={}&sslkey={}", certificate.display(), key.display());
    assert_eq!(use_once(&known), Ok(()));
}

fn call_is_one_round_trip(start: Start) {
    let ours = Authority::new();
    let server = start(&ours.issue("IP:127.0.0.1"), None);
    let url = format!("{}?sslrootcert={}", server.secure, ours.certificate().display());
    let (proxies, url) = Proxy::for_url(&url);
    let store = Client(store::open(&url).expect("a store"));
    let round = |number: u32| {
        let key = RecordKey::new("s", number.to_string()).expect("short");
        let led = store.lead(&key, &claim());
        assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    };
    round(0);
    let sent = || proxies.iter().map(Proxy::messages_sent).sum::<u64>();
    eventually_slow("quiet", || {
        let before = sent();
        std::thread::sleep(Duration::from_millis(10));
        (sent() == before).then_some(())
    });
    let before = sent();
    (1..=50).for_each(round);
    eventually_slow("the last message", || (sent() - before >= 100).then_some(()));
    assert_eq!(sent() - before, 100);
}

macro_rules! both {
    ($($case:ident),+) => {
        mod redis { $(#[test] fn $case() { super::$case(super::redis); })+ }
        mod memcached { $(#[test] fn $case() { super::$case(super::memcached); })+ }
    };
}

both!(server_certificates_are_verified, client_certificates_are_verified, call_is_one_round_trip);

/// Any TLS server can stand in for a sentinel, because the request never gets through.
#[test]
fn tls_on_sentinel_port_is_reported() {
    let ours = Authority::new();
    let (_server, port) = redis_with(&ours.issue("IP:127.0.0.1"), None, &[]);
    fails(&format!("redis+sentinel://127.0.0.1:{port}?service=shop"), "rediss+sentinel://");
}

/// A cluster reports its TLS ports to clients that connect with TLS.
#[test]
fn cluster_redirects_use_tls_ports() {
    let ours = Authority::new();
    let files = ours.issue("IP:127.0.0.1");
    let ca = ours.certificate().display().to_string();
    let options = ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--tls-ca-cert-file", &ca];
    let (server, port) = redis_with(&files, None, &options);
    let () = server.query("CLUSTER ADDSLOTSRANGE 0 16383");
    eventually_slow("a cluster", || {
        let state: String = server.query("CLUSTER INFO");
        state.contains("cluster_state:ok").then_some(())
    });
    let url = format!("rediss-cluster://127.0.0.1:{port}?sslrootcert={ca}");
    assert_eq!(use_once(&url), Ok(()));
}

/// The server usually waits for the end of a line, so only the deadline ends the handshake.
#[test]
fn port_without_tls_is_reported() {
    let redis = redis_servers::Server::start(&[]);
    let memcached = memcached_servers::Server::start_with(&["-m", "64"]);
    for url in [
        format!("rediss://127.0.0.1:{}", redis.port),
        format!("memcacheds://127.0.0.1:{}", memcached.port),
    ] {
        let begun = Instant::now();
        let table =
            IdempotencyTable::builder().store_timeout(Duration::from_millis(300)).open(&url);
        let error =
            table.and_then(|table| table.request("k").begin().map(drop)).expect_err("no TLS");
        assert!(error.to_string().contains("on this port"), "{error}");
        assert!(begun.elapsed() < MAX_WAIT / 2);
    }
}
