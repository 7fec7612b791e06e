//! `--max-body-memory`: the budget for all bodies, the behaviour at the limit, and its release.

use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, Sender};
use std::thread;

use hyper::{Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::admin::metric;
use crate::harness::{
    Backend, LIMIT, Proxy, Steps, get, join_all, roles, send_request, spawn_clients, wait_until,
};
use crate::idempotency::{HOST, pay, problem};
use crate::raw::Client;
use crate::server::text;

pub const MB: usize = 1_000_000;

/// Two bodies of 1 MB fit, but a quarter of the budget is reserved for keyed responses.
pub const FLAGS: [&str; 6] =
    ["--max-body", "1000000", "--max-body-memory", "2000000", "--admin", "127.0.0.1:0"];

/// Starts a backend that responds with as many bytes as the query specifies. `/held` waits for a
/// signal.
pub fn sized_backend() -> (Backend, Sender<()>) {
    let (resume, resumed) = mpsc::channel();
    let resumed = Mutex::new(resumed);
    let backend = Backend::start(move |nth, request| {
        if request.uri().path() == "/held" {
            resumed.lock().recv_timeout(LIMIT).expect("the test sends the signal");
        }
        match request.uri().query() {
            Some(len) => Response::new(vec![b'y'; len.parse().unwrap()].into()),
            None => text(StatusCode::CREATED, nth.to_string()),
        }
    });
    (backend, resume)
}

pub fn used(proxy: &Proxy) -> usize {
    usize::try_from(metric(proxy, "onceflight_body_bytes")).unwrap()
}

/// Waits until this much memory is in use. The proxy detects disconnects asynchronously.
pub fn wait_for_use(proxy: &Proxy, bytes: usize) {
    wait_until(&format!("a use of {bytes} bytes"), || used(proxy) == bytes);
}

/// Returns a client that has sent a keyed request of this length except for its last byte.
fn stalled_upload(proxy: &Proxy, len: usize) -> Client {
    let before = used(proxy);
    let mut client = Client::connect(proxy);
    let key = RandomState::new().hash_one(len);
    client.send(format!(
        "POST / HTTP/1.1\r\nhost: {HOST}\r\nidempotency-key: {key}\r\ncontent-length: {len}\r\n\r\n"
    ));
    client.send(vec![b'x'; len - 1]);
    wait_for_use(proxy, before + len);
    client
}

#[test]
fn at_the_limit_large_requests_are_rejected_and_large_responses_streamed() {
    let (backend, _) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &FLAGS);
    assert_eq!(get(&proxy.url("/?800000")).role(), "led");
    wait_for_use(&proxy, 0);
    let mut upload = stalled_upload(&proxy, MB);

    let long = |key: Option<&str>| {
        let request = Request::post(proxy.url("/"));
        let request = key.into_iter().fold(request, |it, key| it.header("idempotency-key", key));
        send_request(request.body(vec![b'x'; 600_000]).unwrap())
    };
    let rejected = long(Some("1"));
    assert_eq!((rejected.status, problem(&rejected).as_str()), (503, "overloaded"));
    assert_eq!((rejected.header("retry-after"), rejected.role()), ("1", "refused"));
    assert_eq!(backend.seen(), 1);
    // These requests need no large buffer, so they succeed.
    assert_eq!(long(None).status, 201);
    let reply = get(&proxy.url("/?800000"));
    assert_eq!((reply.status, reply.body.len()), (200, 800_000));
    assert_eq!(get(&proxy.url("/?60000")).role(), "led");
    assert_eq!(pay(&proxy.url("/"), "2", "tea").status, 201);

    assert!(upload.send("x").response().starts_with("HTTP/1.1 201 "));
    wait_for_use(&proxy, 0);
    assert_eq!(get(&proxy.url("/?800000")).role(), "led");
    let large = send_request(Request::post(proxy.url("/")).body(vec![b'x'; 600_000]).unwrap());
    assert_eq!(large.status, 201);
}

#[test]
fn followers_of_an_unbuffered_response_are_forwarded() {
    let (backend, resume) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &FLAGS);
    let _upload = stalled_upload(&proxy, MB);
    let url = proxy.url("/held?800000");
    let clients = spawn_clients(3, move |_| get(&url));
    assert_eq!(proxy.steps(3), Steps { leads: 1, waits: 2, replays: 0, alone: 0 });
    for _ in 0..3 {
        resume.send(()).unwrap();
    }
    let replies = join_all(clients);
    assert!(replies.iter().all(|reply| (reply.status, reply.body.len()) == (200, 800_000)));
    assert_eq!(roles(&replies, "alone"), 2);
    assert_eq!(backend.seen(), 3);
}

#[test]
fn exhausted_budget_rejects_new_keys_and_serves_started_ones() {
    let (backend, resume) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &FLAGS);
    let targets = [250_000, 250_000, 600_000].map(|len| format!("/held?{len}"));
    let started: Vec<_> = targets
        .iter()
        .enumerate()
        .map(|(key, target)| {
            let url = proxy.url(target);
            thread::spawn(move || pay(&url, &key.to_string(), "tea"))
        })
        .collect();
    backend.wait_for(3);
    let uploads = [stalled_upload(&proxy, MB), stalled_upload(&proxy, 480_000)];

    let rejected = pay(&proxy.url("/"), "new", "tea");
    assert_eq!((rejected.status, problem(&rejected).as_str()), (503, "overloaded"));
    assert!(String::from_utf8_lossy(&rejected.body).contains("--max-body-memory"));
    assert_eq!((rejected.header("retry-after"), rejected.role()), ("1", "refused"));
    assert_eq!(backend.seen(), 3);
    assert_eq!(metric(&proxy, "onceflight_problems_total{type=\"overloaded\"}"), 1);
    // A request without a key is not affected.
    assert_eq!(send_request(Request::post(proxy.url("/")).body("tea").unwrap()).role(), "alone");
    assert_eq!(get(&proxy.url("/?60000")).role(), "led");

    for _ in 0..3 {
        resume.send(()).unwrap();
    }
    let lengths = started.into_iter().map(|reply| reply.join().unwrap().body.len());
    assert_eq!(lengths.collect::<Vec<_>>(), [250_000, 250_000, 600_000]);
    drop(uploads);
    wait_for_use(&proxy, 0);
    // Two responses were stored. The third exceeded the budget and was streamed.
    let again = |key: usize| pay(&proxy.url(&targets[key]), &key.to_string(), "tea");
    for key in [0, 1] {
        let reply = again(key);
        assert_eq!((reply.status, reply.role(), reply.body.len()), (200, "replayed", 250_000));
    }
    assert_eq!(problem(&again(2)), "response-not-kept");
    assert_eq!(pay(&proxy.url("/"), "new", "tea").status, 201);
}

#[test]
fn replay_without_memory_is_retryable() {
    let (backend, _) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &FLAGS);
    let url = proxy.url("/?800000");
    assert_eq!(pay(&url, "1", "tea").role(), "led");
    wait_for_use(&proxy, 0);
    let upload = stalled_upload(&proxy, MB);
    assert_eq!(problem(&pay(&url, "1", "tea")), "overloaded");
    drop(upload);
    wait_for_use(&proxy, 0);
    let reply = pay(&url, "1", "tea");
    assert_eq!((reply.role(), reply.body.len()), ("replayed", 800_000));
    assert_eq!(backend.seen(), 1);
}

/// The length of a response that does not fit into the buffers of a connection.
const DOWNLOAD_LEN: usize = 24 * MB;

/// Returns a client that has read only the start of a keyed response.
fn stalled_download(proxy: &Proxy, key: &str) -> Client {
    let mut client = Client::connect(proxy);
    client.send(format!(
        "POST /?{DOWNLOAD_LEN} HTTP/1.1\r\nhost: {HOST}\r\nidempotency-key: {key}\r\n\r\n"
    ));
    assert_eq!(client.read_bytes(12), "HTTP/1.1 200");
    client
}

#[test]
fn slow_downloads_reject_new_keys_but_started_ones_are_stored() {
    let (backend, resume) = sized_backend();
    let flags =
        ["--max-body", "25000000", "--max-body-memory", "50000000", "--admin", "127.0.0.1:0"];
    let proxy = Proxy::for_backend(&backend, &flags);
    let url = proxy.url(&format!("/held?{}", 3 * MB));
    thread::scope(|scope| {
        let started = scope.spawn(|| pay(&url, "started", "tea"));
        backend.wait_for(1);
        let _downloads = ["1", "2"].map(|key| stalled_download(&proxy, key));
        assert_eq!(used(&proxy), 2 * DOWNLOAD_LEN);
        assert_eq!(problem(&pay(&proxy.url("/"), "new", "tea")), "overloaded");
        resume.send(()).unwrap();
        assert_eq!(started.join().unwrap().role(), "led");
    });
    wait_for_use(&proxy, 0);
    let retry = pay(&url, "started", "tea");
    assert_eq!((retry.role(), retry.body.len()), ("replayed", 3 * MB));

    let replay = stalled_download(&proxy, "1");
    wait_for_use(&proxy, DOWNLOAD_LEN);
    drop(replay);
    wait_for_use(&proxy, 0);
    assert_eq!(backend.seen(), 3);
}

#[test]
fn unread_http1_response_releases_its_memory() {
    let (backend, _) = sized_backend();
    let flags = ["--max-body", "25000000", "--client-timeout-ms", "1000", "--admin", "127.0.0.1:0"];
    let proxy = Proxy::for_backend(&backend, &flags);
    let _download = stalled_download(&proxy, "1");
    wait_for_use(&proxy, 0);
}

#[test]
fn disconnected_clients_release_their_memory() {
    let (backend, resume) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &FLAGS);
    let body = vec![b'x'; MB];
    let get = format!("GET /held?900000 HTTP/1.1\r\nhost: {HOST}\r\n\r\n");
    let headers = format!("idempotency-key: 1\r\ncontent-length: {MB}");
    let post = format!("POST /held?900000 HTTP/1.1\r\nhost: {HOST}\r\n{headers}\r\n\r\n");
    // The client disconnects during its request.
    drop(stalled_upload(&proxy, MB));
    wait_for_use(&proxy, 0);

    // The client disconnects before the response, and the execution continues.
    let mut client = Client::connect(&proxy);
    client.send(&post).send(&body);
    backend.wait_for(1);
    drop(client);
    resume.send(()).unwrap();
    wait_until("its end", || metric(&proxy, "onceflight_in_flight{kind=\"keyed\"}") == 0);
    wait_for_use(&proxy, 0);

    // A leader, a follower and a replayed client each disconnect during the response.
    let mut readers: Vec<_> = (0..3).map(|_| Client::connect(&proxy)).collect();
    for reader in &mut readers {
        reader.send(&get);
    }
    assert_eq!(steps_of_gets(&proxy), (1, 2));
    resume.send(()).unwrap();
    for mut reader in readers {
        assert_eq!(reader.read_bytes(12), "HTTP/1.1 200");
    }
    wait_for_use(&proxy, 0);
    let mut retry = Client::connect(&proxy);
    retry.send(&post).send(&body);
    assert_eq!(retry.read_bytes(12), "HTTP/1.1 200");
    drop(retry);
    wait_for_use(&proxy, 0);
}

/// Returns how many of three GETs lead and how many wait, ignoring earlier steps.
fn steps_of_gets(proxy: &Proxy) -> (usize, usize) {
    let (mut leads, mut waits) = (0, 0);
    while leads + waits < 3 {
        let line = proxy.step();
        leads += usize::from(line.starts_with("Leads GET"));
        waits += usize::from(line.starts_with("Waits GET"));
    }
    (leads, waits)
}

#[test]
fn window_uses_at_most_a_quarter_of_the_budget() {
    let (backend, _resume) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &[&FLAGS[..], &["--window-ms", "600000"]].concat());
    for page in 0..10 {
        assert_eq!(get(&proxy.url(&format!("/{page}?200000"))).role(), "led");
    }
    wait_until("a quarter at most", || (200_000..=500_000).contains(&used(&proxy)));
    let replies = join_all(spawn_clients(2, {
        let url = proxy.url("/9?200000");
        move |_| get(&url)
    }));
    assert_eq!(roles(&replies, "replayed"), 2);
}

#[test]
fn full_memory_store_rejects_new_keys() {
    let backend = Backend::start(|nth, _| Response::new(nth.to_string().repeat(30_000).into()));
    let proxy = Proxy::for_backend(&backend, &["--max-kept", "200000"]);
    // The seventh response does not fit beside the six stored ones.
    let replies: Vec<_> = (0..8).map(|key| pay(&proxy.url("/"), &key.to_string(), "tea")).collect();
    assert!(replies[..7].iter().all(|reply| reply.status == 200));
    assert_eq!(503, replies[7].status);
    assert_eq!(
        ("overloaded", "1"),
        (problem(&replies[7]).as_str(), replies[7].header("retry-after"))
    );
    assert!(String::from_utf8_lossy(&replies[7].body).contains("--max-kept"));
    proxy.wait_for(|line| line.contains("--max-kept") && line.contains("200000"));
    assert_eq!(backend.seen(), 7);
    let again = pay(&proxy.url("/"), "0", "tea");
    assert_eq!((again.status, again.role(), &again.body), (200, "replayed", &replies[0].body));
}

/// The allocator must not retain the temporary copies or the bodies of finished requests.
#[cfg(target_os = "linux")]
#[test]
fn memory_is_released_after_a_burst() {
    const COUNT: usize = 8;
    const LEN: usize = 4 * MB;
    let backend = Backend::start(|_, _| Response::new(vec![b'y'; LEN].into()));
    let proxy = Proxy::for_backend(&backend, &[]);
    let url = proxy.url("/");
    assert_eq!(pay(&url, "first", "tea").status, 200); // warms up the process
    let before = proxy.resident();
    backend.hold();
    let clients = spawn_clients(COUNT, move |key| pay(&url, &key.to_string(), "tea"));
    backend.wait_for(1 + COUNT);
    backend.release();
    assert!(join_all(clients).iter().all(|reply| (reply.status, reply.body.len()) == (200, LEN)));
    wait_until("the memory's return", || proxy.resident() <= before + COUNT * LEN * 5 / 4);
    assert_eq!(pay(&proxy.url("/"), "0", "tea").role(), "replayed");
}

/// If a response is too large to store, its retry is rejected. The problem and the log both name
/// the limit.
#[test]
fn unstored_response_names_its_limit() {
    let backend = Backend::start(|_, request| {
        let len = request.uri().query().unwrap().parse().unwrap();
        Response::new(vec![b'y'; len].into())
    });
    let flags = ["--max-body", "1000000", "--max-kept", "500000"];
    let proxy = Proxy::for_backend(&backend, &flags);
    for (key, target, limit) in [("1", "/?1000001", "--max-body"), ("2", "/?900000", "--max-kept")]
    {
        assert_eq!(pay(&proxy.url(target), key, "tea").status, 200);
        proxy.wait_for(|line| {
            line.starts_with("WARN") && line.contains("response") && line.contains(limit)
        });
        let rejected = pay(&proxy.url(target), key, "tea");
        assert_eq!(problem(&rejected), "response-not-kept");
        assert!(String::from_utf8_lossy(&rejected.body).contains(limit));
    }
}
