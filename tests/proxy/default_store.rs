//! Where a proxy without `--store` keeps its keys.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use test_support::temp_dir;

use crate::harness::{Backend, DeadBackend, Proxy, command, get, run};
use crate::idempotency::{pay, problem};
use crate::server::text;

/// The flags of three proxies for different sites of one backend.
const SITES: [&[&str]; 3] =
    [&[], &["--backend-host", "tea.example"], &["--backend-host", "coffee.example"]];

/// Returns the program with this `XDG_STATE_HOME`, and without a configured store.
fn program(state: &Path) -> Command {
    let mut program = command(&[]);
    program.env("XDG_STATE_HOME", state).env("ONCEFLIGHT_STORE", "");
    program
}

fn start(state: &Path, backend: &str, flags: &[&str]) -> Proxy {
    Proxy::run(&mut program(state), &[&["--backend", backend], flags].concat())
}

/// Starts a backend that numbers its responses, and sets a cookie at `/login`.
fn shop(name: &'static str) -> Backend {
    Backend::start(move |nth, request| {
        let mut response = text(StatusCode::OK, format!("{name} {nth}"));
        if request.uri().path() == "/login" {
            response.headers_mut().insert("set-cookie", HeaderValue::from_static("sid=ada"));
        }
        response
    })
}

fn order(proxy: &Proxy) -> String {
    String::from_utf8(pay(&proxy.url("/orders"), "1", "cup").body).unwrap().trim_end().into()
}

/// Returns the number of cookies in the response to a login.
fn login_cookies(proxy: &Proxy) -> usize {
    get(&proxy.url("/login")).headers.get_all("set-cookie").iter().count()
}

fn logged_store(proxy: &Proxy) -> String {
    let line = proxy.wait_for(|line| line.contains("keys are kept in the default store"));
    line.split_once("--store ").unwrap().1.into()
}

#[test]
fn response_survives_a_crash() {
    for flags in [&[][..], &["--at-most-once"]] {
        let state = temp_dir();
        let shop = shop("tea");
        let proxy = start(state.path(), &shop.url, flags);
        assert_eq!(order(&proxy), "tea 1");
        proxy.kill();
        assert_eq!(order(&start(state.path(), &format!("{}/", shop.url), flags)), "tea 1");
    }
}

#[test]
fn full_file_rejects_new_keys() {
    let state = temp_dir();
    let chosen = format!("sqlite:{}", state.path().join("chosen.db").display());
    for flags in [&[][..], &["--store", &chosen, "--take-over"]] {
        let backend =
            Backend::start(|nth, _| text(StatusCode::OK, nth.to_string().repeat(100_000)));
        let proxy = start(state.path(), &backend.url, &[&["--max-kept", "300000"], flags].concat());
        let export = |key: usize| pay(&proxy.url("/exports"), &key.to_string(), "tea");
        let replies: Vec<_> = (0..4).map(export).collect();
        assert_eq!(
            replies.iter().map(|reply| reply.status).collect::<Vec<_>>(),
            [200, 200, 200, 503]
        );
        assert_eq!(problem(&replies[3]), "overloaded");
        let document = String::from_utf8_lossy(&replies[3].body);
        assert!(
            document.contains("store is full") && document.contains("--max-kept"),
            "{document}"
        );
        proxy.wait_for(|line| line.contains("was rejected") && line.contains("--max-kept"));
        assert_eq!(export(0).body, replies[0].body);
        assert_eq!(backend.seen(), 3);
    }
}

#[test]
fn restarted_proxy_still_issues_client_ids() {
    let state = temp_dir();
    let shop = shop("tea");
    let proxy = start(state.path(), &shop.url, &[]);
    assert_eq!(login_cookies(&proxy), 1);
    order(&proxy);
    proxy.kill();
    assert!(login_cookies(&start(state.path(), &shop.url, &[])) > 1);
}

#[test]
fn restart_does_not_wait_for_the_write_lock() {
    let shop = shop("tea");
    let state = temp_dir();
    let store = logged_store(&start(state.path(), &shop.url, &[]));
    let writer = rusqlite::Connection::open(store.strip_prefix("sqlite:").unwrap()).unwrap();
    writer.execute_batch("BEGIN IMMEDIATE").unwrap();
    let proxy = start(state.path(), &shop.url, &[]);
    let line = proxy.wait_for(|line| line.contains("is locked") || line.contains(&store));
    assert!(line.contains("keys are kept in the default store"), "{line}");
}

#[test]
fn each_backend_has_its_own_keys() {
    let state = temp_dir();
    let shops = [shop("tea"), shop("coffee")];
    let receipts = shops.each_ref().map(|shop| order(&start(state.path(), &shop.url, &[])));
    assert_eq!(receipts, ["tea 1", "coffee 1"]);
}

#[test]
fn each_backend_host_has_its_own_keys() {
    let state = temp_dir();
    let shop = shop("tea");
    let receipts = || SITES.map(|flags| order(&start(state.path(), &shop.url, flags)));
    assert_eq!(receipts(), ["tea 1", "tea 2", "tea 3"]);
    assert_eq!(receipts(), ["tea 1", "tea 2", "tea 3"]);
}

#[test]
fn every_backend_host_finds_only_the_old_keys_of_the_common_file() {
    let shop = shop("tea");
    let common = logged_store(&start(temp_dir().path(), &shop.url, &[]));
    let file_name = Path::new(&common).file_name().unwrap();
    let mut reversed = SITES;
    reversed.reverse();
    for sites in [SITES, reversed] {
        let state = temp_dir();
        let directory = state.path().join("onceflight");
        fs::create_dir(&directory).unwrap();
        // With `--store`, the proxy writes the file as 0.2.0 did. The crash leaves a WAL.
        let store = format!("sqlite:{}", directory.join(file_name).display());
        let old_proxy = start(state.path(), &shop.url, &["--store", &store]);
        let old_receipt = order(&old_proxy);
        old_proxy.kill();
        for flags in sites {
            let proxy = start(state.path(), &shop.url, flags);
            assert_eq!(order(&proxy), old_receipt, "{flags:?}");
            assert_eq!(pay(&proxy.url("/orders"), "2", "cup").role(), "led", "{flags:?}");
            let file = logged_store(&proxy).replace("sqlite:", "");
            assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
            proxy.kill();
            let restarted = start(state.path(), &shop.url, flags);
            assert_eq!(pay(&restarted.url("/orders"), "2", "cup").role(), "replayed");
        }
    }
}

/// A file with another name would hide the keys that users have stored.
#[test]
fn file_has_a_fixed_name_and_is_private() {
    let state = temp_dir();
    let proxy = start(state.path(), "unix:/run/shop.sock", &[]);
    let file = state.path().join("onceflight/proxy-ee91fa53da5ddd09e055d9937bf25c11.db");
    assert_eq!(logged_store(&proxy), format!("sqlite:{}", file.display()));
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&file), 0o600);
    assert_eq!(mode(file.parent().unwrap()), 0o700);
    let proxy = start(state.path(), "unix:/run/shop.sock", &["--backend-host", "Tea.example"]);
    let store = logged_store(&proxy);
    assert!(store.ends_with("/proxy-4e8bf3f8b6be41c90416e901b66a8ce9.db"), "{store}");
}

#[test]
fn logged_store_lets_an_operator_evict_a_key() {
    let state = temp_dir();
    let shop = shop("tea");
    let proxy = start(state.path(), &shop.url, &[]);
    let store = logged_store(&proxy);
    assert_eq!(order(&proxy), "tea 1");
    let output = run(&["evict", "--store", &store, "--path", "/orders", "--key", "1"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(order(&proxy), "tea 2");
}

#[test]
fn unusable_file_fails_only_requests_with_a_key() {
    let shop = shop("tea");
    let state = temp_dir();
    let store = logged_store(&start(state.path(), &shop.url, &[]));
    let file = store.strip_prefix("sqlite:").unwrap();
    // Unlike missing permissions, a directory in the file's place also stops root.
    fs::remove_file(file).unwrap();
    fs::create_dir(file).unwrap();
    for state in [state.path(), Path::new("/dev/null")] {
        let mut proxy = start(state, &shop.url, &["--admin", "127.0.0.1:0"]);
        proxy.wait_for(|line| line.starts_with("WARN: requests with a key will get 503"));
        let before = shop.seen();
        let reply = pay(&proxy.url("/orders"), "1", "cup");
        assert_eq!((reply.status, &*problem(&reply)), (503, "unavailable"));
        assert_eq!(shop.seen(), before);
        assert_eq!(get(&proxy.url("/")).status, 200);
        for path in ["/healthz", "/metrics"] {
            assert_eq!(get(&proxy.admin_url(path)).status, 200, "{path}");
        }
        proxy.signal("TERM");
        let (status, log) = proxy.end();
        assert!(status.success() && log.contains(&"INFO: stopped".into()), "{log:?}");
    }
}

#[test]
fn proxy_without_a_usable_file_adds_no_cookie() {
    let shop = shop("tea");
    assert_eq!(login_cookies(&start(Path::new("/dev/null"), &shop.url, &[])), 1);
}

#[test]
fn proxy_that_keeps_no_keys_writes_no_file() {
    let state = temp_dir();
    let backend = DeadBackend::new();
    for flags in [&["--observe"][..], &["--store", "memory:"]] {
        start(state.path(), &backend.url, flags);
    }
    for flags in [&["--check", "--backend", &backend.url][..], &["--demo-exit"]] {
        let output = program(state.path()).arg("proxy").args(flags).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(fs::read_dir(state.path()).unwrap().count(), 0);
}

/// Neither the image's user nor the service has a home directory.
#[test]
fn packages_put_the_file_into_their_writable_directory() {
    let image = include_str!("../../packaging/Containerfile");
    assert!(image.contains("\nENV XDG_STATE_HOME=/var/lib\n"));
    assert!(image.contains("install -d -o nobody /var/lib/onceflight\n"));
    let unit = include_str!("../../packaging/onceflight.service");
    assert!(unit.contains("\nEnvironment=XDG_STATE_HOME=/var/lib\n"));
    assert!(unit.contains("\nStateDirectory=onceflight\n"));
}
