//! The limit on concurrent lookups of the backend's name, which can't be cancelled.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use hyper::StatusCode;
use hyper::header::SET_COOKIE;
use test_support::polling::wait_until;
use test_support::{TempDir, temp_dir};

use crate::harness::{Backend, DeadBackend, Proxy, Scratch, piped};
use crate::raw::Client;
use crate::server::text;

const MAX_LOOKUPS_PER_CORE: usize = 500;

/// This many clients would occupy the blocking threads that the limit leaves free.
const BATCH_LEN: usize = 32;

/// A lower or a common limit would throttle new connections while the name server is slow.
#[test]
fn each_core_has_its_own_limit() {
    let cores = thread::available_parallelism().unwrap().get().min(2);
    let backend = DeadBackend::new();
    let resolver = Resolver::new();
    let proxy = resolver.start_proxy(cores, &backend.url, &[]);

    let _waiting = resolver.hang_lookups(&proxy, cores * MAX_LOOKUPS_PER_CORE);
    assert_eq!(resolver.hung_lookups(), cores * MAX_LOOKUPS_PER_CORE);
}

/// The proxy reads the store on a blocking thread before it passes on a session cookie.
#[test]
fn login_in_flight_is_answered_while_lookups_hang() {
    let backend = Backend::start(|_, _| {
        let mut response = text(StatusCode::OK, "welcome");
        response.headers_mut().insert(SET_COOKIE, "sessionid=7f3a9c; HttpOnly".parse().unwrap());
        response
    });
    backend.hold();
    let scratch = Scratch::new();
    let resolver = Resolver::new();
    let proxy = resolver.start_proxy(1, &backend.url, &["--store", &scratch.store()]);
    let mut visitor = Client::connect(&proxy);
    visitor.send("POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    backend.wait_for(1);

    let _waiting = resolver.hang_lookups(&proxy, MAX_LOOKUPS_PER_CORE);
    backend.release();
    let response = visitor.response();
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("sessionid"), "{response}");
    assert_eq!(resolver.hung_lookups(), MAX_LOOKUPS_PER_CORE);
}

/// The mock in `silenced_resolver.c`.
struct Resolver {
    directory: TempDir,
}

impl Resolver {
    fn new() -> Self {
        let resolver = Self { directory: temp_dir() };
        let mut gcc = Command::new("gcc");
        gcc.args(["-shared", "-fPIC", "-o"]).arg(resolver.library());
        gcc.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/proxy/silenced_resolver.c"), "-ldl"]);
        assert!(gcc.status().expect("gcc").success());
        resolver
    }

    /// Starts a proxy on this many cores, and gives it a host name for the backend.
    fn start_proxy(&self, cores: usize, backend_url: &str, flags: &[&str]) -> Proxy {
        let mut taskset = Command::new("taskset");
        taskset.args(["-c", &allowed_cores()[..cores].join(","), env!("CARGO_BIN_EXE_onceflight")]);
        taskset.env("LD_PRELOAD", self.library()).env("HUNG_LOOKUPS", self.record());
        let url = backend_url.replace("127.0.0.1", "shop.test");
        Proxy::run(piped(&mut taskset), &[&["--backend", &url], flags].concat())
    }

    /// Silences the name server, and sends requests until `count` lookups hang. Returns further
    /// clients, whose requests the proxy has forwarded.
    fn hang_lookups(&self, proxy: &Proxy, count: usize) -> Vec<Client> {
        File::create(self.record()).unwrap();
        let mut pages = 0..;
        let mut send_batch = || -> Vec<_> {
            pages.by_ref().take(BATCH_LEN).map(|page| request_page(proxy, page)).collect()
        };
        // These clients disconnect, so that the test needs few descriptors. Their lookups remain.
        wait_until("enough lookups", || {
            send_batch();
            self.hung_lookups() >= count
        });
        send_batch()
    }

    fn hung_lookups(&self) -> usize {
        fs::read(self.record()).unwrap().len()
    }

    fn library(&self) -> PathBuf {
        self.directory.path().join("resolver.so")
    }

    fn record(&self) -> PathBuf {
        self.directory.path().join("hung-lookups")
    }
}

/// Requests a page, and waits until the proxy forwards the request.
fn request_page(proxy: &Proxy, page: usize) -> Client {
    let mut client = Client::connect(proxy);
    client.send(format!("GET /products/{page} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    while !proxy.step().starts_with("Leads ") {}
    client
}

/// Returns the numbers of the cores on which this process may run.
fn allowed_cores() -> Vec<String> {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let ranges = allowed.trim().split(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse::<usize>().unwrap()..=last.parse().unwrap()
    });
    ranges.flatten().map(|core| core.to_string()).collect()
}
