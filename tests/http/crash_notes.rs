//! Kills servers during a request, and checks that operators can see its URL, user and time.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use http::{Request, Response};
use onceflight::http::{Builder, Idempotency};
use onceflight::store::Undecided;
use onceflight::{Fingerprint, IdempotencyTable};
use test_support::{TempDir, temp_dir};

use crate::support::response_with;
use crate::unique::order;

const MAX_WAIT: Duration = Duration::from_secs(60);
/// The lease in milliseconds. Writing a note may take an eighth of it.
const LEASE_MS: u64 = 2000;
const TOKEN: &str = "Bearer s3cret";
const NOTE: &str = "the outcome of the request to shop.example/pay is unknown";

fn notes_of(scope: &[u8]) -> Vec<u8> {
    [&b"\0onceflight: notes"[..], Fingerprint::of([scope]).as_bytes()].concat()
}

/// The environment variable with the child's server kind, store URL and key.
const TASK: &str = "ONCEFLIGHT_TEST_KILLED";

/// The entry point of the child process that [`kill`] starts. As an ordinary test it does nothing.
#[test]
fn child_server() {
    let Ok(task) = env::var(TASK) else { return };
    let [kind, url, key] = task.split(' ').collect::<Vec<_>>()[..] else { panic!("{task}") };
    let server = |rules: Builder| {
        rules.over(
            IdempotencyTable::builder().lease(Duration::from_millis(LEASE_MS)).open(url).unwrap(),
        )
    };
    let by_user = || Idempotency::builder().verified_principal(|_| b"5".to_vec());
    match kind {
        "handle" => drop(server(by_user().at_most_once(true)).handle(order(key, TOKEN), work)),
        "token" => {
            let server = server(Idempotency::builder().at_most_once(true));
            drop(server.handle(order(key, TOKEN), work));
        }
        #[cfg(feature = "tower")]
        "layer" => by_layer(server(by_user()), key),
        #[cfg(feature = "capi")]
        "c" => by_c(url, key),
        _ => panic!("{kind}"),
    }
}

/// Blocks until the process is killed, or the parent closes stdin.
fn work<B>(_: Request<B>) -> Response<Vec<u8>> {
    println!("at work");
    let _ = io::stdin().read(&mut [0]);
    process::exit(1)
}

#[cfg(feature = "tower")]
fn by_layer(server: Idempotency, key: &str) {
    use std::convert::Infallible;
    use std::future::Ready;
    use std::task::{Context, Poll};

    use http_body_util::Full;
    use hyper::body::Bytes;
    use tower_layer::Layer;
    use tower_service::Service;

    #[derive(Clone)]
    struct Work;

    impl<B> Service<Request<B>> for Work {
        type Response = Response<Full<Bytes>>;
        type Error = Infallible;
        type Future = Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: Request<B>) -> Self::Future {
            std::future::ready(Ok(work(request).map(Full::from)))
        }
    }

    let layer = onceflight::layers::IdempotencyLayer::new(server).at_most_once(true);
    let _ = pollster::block_on(layer.layer(Work).call(order(key, TOKEN).map(Full::<Bytes>::from)));
}

#[cfg(feature = "capi")]
#[allow(unsafe_code)]
fn by_c(url: &str, key: &str) {
    use std::mem::zeroed;
    use std::ptr::{null, null_mut};

    use onceflight::ffi::*;

    let url = std::ffi::CString::new(url).unwrap();
    let (mut table, mut http, mut response, mut lead) = (null_mut(), null_mut(), null_mut(), 0);
    // SAFETY: all pointers are live, and each struct is valid when zeroed. The process never frees
    // anything.
    unsafe {
        let options = onceflight_options_new();
        onceflight_options_set_lease_ms(options, LEASE_MS);
        onceflight_options_set_at_most_once(options, 1);
        assert_eq!(onceflight_table_open(url.as_ptr(), options, &raw mut table), ONCEFLIGHT_OK);
        onceflight_http_new(null(), &raw mut http);
        let mut request: onceflight_http_request = zeroed();
        (request.struct_size, request.method) = (size_of_val(&request), c"POST".as_ptr());
        let parts = |text: &str| (text.as_ptr(), text.len());
        (request.key, request.key_len) = parts(key);
        (request.host, request.host_len) = parts("shop.example");
        (request.path, request.path_len) = parts("/pay");
        ((request.principal, request.principal_len), request.is_verified) = (parts("5"), 1);
        let mut name: onceflight_http_name = zeroed();
        name.struct_size = size_of_val(&name);
        onceflight_http_identify(http, &raw const request, &raw mut name, &raw mut response);
        let mut begin: onceflight_request = zeroed();
        (begin.struct_size, begin.http_name) = (size_of_val(&begin), &raw const name);
        (begin.lease_ms, begin.ttl_ms) = (ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT);
        let outcome =
            onceflight_begin_request(table, &raw const begin, &raw mut lead, &raw mut response);
        assert_eq!(outcome, ONCEFLIGHT_LEAD);
    }
    work(Request::new(()));
}

/// A child process that is killed on drop.
struct KillOnDrop(Child);

impl KillOnDrop {
    /// Starts the process, and returns it with its first line of output that contains `text`.
    fn start(command: &mut Command, text: &str) -> (Self, String) {
        let mut it = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let lines = BufReader::new(it.0.stdout.as_mut().unwrap()).lines();
        let line = lines.map(Result::unwrap).find(|line| line.contains(text)).expect(text);
        (it, line)
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn kill(kind: &str, url: &str, key: &str) {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["crash_notes::child_server", "--exact", "--nocapture"]);
    KillOnDrop::start(command.env(TASK, format!("{kind} {url} {key}")), "at work");
}

/// Waits for the key's lease to expire, and returns its record. The store may also have records of
/// other tests.
fn undecided(table: &IdempotencyTable, key: &str) -> Undecided {
    let until = Instant::now() + MAX_WAIT;
    loop {
        let mut all = table.undecided(usize::MAX).unwrap().into_iter();
        if let Some(found) = all.find(|it| it.key.key().starts_with(key.as_bytes())) {
            return found;
        }
        assert!(Instant::now() < until, "{key} is not undecided");
        thread::sleep(Duration::from_millis(100)); // A lease expires without an event.
    }
}

/// Kills a server of each kind, and checks its note. The keys are UUIDs, so the record's name
/// doesn't reveal the caller.
fn assert_notes(url: &str, kinds: &[&str]) {
    let key = |nth: usize| format!("{:08x}-{nth:04}-4d07-a1c4-0e5b7d28f936", process::id());
    for (nth, kind) in kinds.iter().enumerate() {
        kill(kind, url, &key(nth));
    }
    let table = IdempotencyTable::open(url).unwrap();
    for (nth, &kind) in kinds.iter().enumerate() {
        let found = undecided(&table, &key(nth));
        let note = if kind == "token" { NOTE.into() } else { format!("{NOTE}, user 5") };
        assert_eq!((found.note.as_ref(), found.last_failure.as_ref()), (Some(&note), Some(&note)));
        assert!(found.since.is_some(), "{kind}");

        let of_notes =
            IdempotencyTable::builder().scope(notes_of(found.key.scope())).open(url).unwrap();
        let has_note = || of_notes.look_up(found.key.id().0).unwrap().is_some();
        let operator = IdempotencyTable::builder().scope(found.key.scope()).open(url).unwrap();
        assert!(has_note() && operator.evict(found.key.key()).unwrap() && !has_note(), "{kind}");
    }
}

fn file(dir: &TempDir) -> String {
    format!("sqlite:{}", dir.path().join("records.db").display())
}

fn count_notes(dir: &TempDir) -> i64 {
    let file = rusqlite::Connection::open(dir.path().join("records.db")).unwrap();
    let count = "SELECT count(*) FROM onceflight_records WHERE instr(scope, CAST('onceflight: notes' AS BLOB))";
    file.query_row(count, [], |row| row.get(0)).unwrap()
}

#[test]
fn every_server_kind_leaves_a_note_in_sqlite() {
    let mut kinds = vec!["handle", "token"];
    kinds.extend(cfg!(feature = "tower").then_some("layer"));
    kinds.extend(cfg!(feature = "capi").then_some("c"));
    assert_notes(&file(&temp_dir()), &kinds);
}

#[test]
#[cfg(all(feature = "postgres", feature = "mysql", feature = "redis"))]
fn note_survives_in_every_store_that_lists_keys() {
    thread::scope(|scope| {
        for server in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER"] {
            let url = env::var(format!("ONCEFLIGHT_TEST_{server}"));
            let url = url.expect("run this under `scripts/servers.sh run`");
            scope.spawn(move || assert_notes(&url, &["handle"]));
        }
    });
}

#[test]
#[cfg(feature = "cli")]
fn inspect_shows_the_note_of_a_killed_proxy() {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    let (dir, backend) = (temp_dir(), TcpListener::bind("127.0.0.1:0").unwrap());
    let command = |subcommand| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
        command.args([subcommand, "--store", &file(&dir)]);
        command
    };
    let mut proxy = command("proxy");
    proxy.args(["--listen", "127.0.0.1:0", "--lease", &format!("{LEASE_MS}ms"), "--backend"]);
    let (proxy, line) = KillOnDrop::start(
        proxy.arg(format!("http://{}", backend.local_addr().unwrap())),
        "listening",
    );
    let address = line.split_whitespace().last().unwrap().trim_start_matches("http://");
    let mut client = TcpStream::connect(address).unwrap();
    let head = format!("host: shop.example\r\nauthorization: {TOKEN}\r\nidempotency-key: order-7");
    write!(client, "POST /pay HTTP/1.1\r\n{head}\r\ncontent-length: 0\r\n\r\n").unwrap();
    let (mut unanswered, _) = backend.accept().unwrap();
    unanswered.read_exact(&mut [0]).unwrap();
    // By default, the note is written in the background.
    let until = Instant::now() + MAX_WAIT;
    while count_notes(&dir) == 0 {
        assert!(Instant::now() < until, "there is no note");
        thread::sleep(Duration::from_millis(20));
    }
    drop(proxy);

    undecided(&IdempotencyTable::open(&file(&dir)).unwrap(), "order-7");
    let listed = command("inspect").arg("--unknown").output().unwrap().stdout;
    let listed = String::from_utf8(listed).unwrap();
    assert!(listed.contains("\tsince 2") && listed.trim_end().ends_with(NOTE), "{listed}");
}

/// A note costs two writes and contains a user's ID, so it must exist only while an operator may
/// need it.
#[test]
fn note_exists_only_while_the_outcome_may_be_unknown() {
    let dir = temp_dir();
    let url = file(&dir);
    let open = || IdempotencyTable::open(&url).unwrap();
    let _makes_the_file = open();
    let notes = || count_notes(&dir);
    for (at_most_once, status, during, after) in
        [(false, 500, 0, 0), (true, 201, 1, 0), (true, 402, 1, 0), (true, 500, 1, 1)]
    {
        let server = Idempotency::builder().at_most_once(at_most_once).over(open());
        server.handle(order(&format!("{at_most_once}-{status}"), TOKEN), |_| {
            assert_eq!(notes(), during);
            response_with(status)
        });
        assert_eq!(notes(), after, "{status}");
    }
}

/// The note must not name the user of the previous attempt.
#[test]
fn next_leader_replaces_the_note() {
    use onceflight::idempotency::Begin;

    let dir = temp_dir();
    for user in ["ada", "bob"] {
        let rules = Idempotency::builder().at_most_once(true);
        let rules = rules.verified_principal(move |_| user.into());
        let server = rules.over(IdempotencyTable::open(&file(&dir)).unwrap());
        let keyed = server.identify(&order(crate::unique::KEY, "")).unwrap().unwrap();
        assert!(matches!(server.begin(&keyed), Ok(Begin::Lead(_))));
        let found = server.table().undecided(9).unwrap().remove(0);
        assert_eq!(found.note, Some(format!("{NOTE}, user {user}")));
        // Evicting through the store instead of the table leaves the record's note behind.
        assert!(server.table().store().evict(&found.key, Instant::now() + MAX_WAIT).unwrap());
    }
}

/// Memcached can't list undecided keys, so a note would only cost two writes and expose a user's
/// ID.
#[test]
#[cfg(feature = "memcached")]
fn memcached_gets_no_notes() {
    let url =
        env::var("ONCEFLIGHT_TEST_MEMCACHED").expect("run this under `scripts/servers.sh run`");
    let url = test_support::servers::accepting_volatile(&url);
    let server =
        Idempotency::builder().at_most_once(true).over(IdempotencyTable::open(&url).unwrap());
    let key = format!("unnoted-{}", process::id());
    let record = server.records_of(&key, &order(&key, TOKEN)).remove(0);
    let notes = IdempotencyTable::builder().scope(notes_of(record.scope())).open(&url).unwrap();
    let response = server.handle(order(&key, TOKEN), |_| {
        assert!(notes.look_up(record.id().0).unwrap().is_none());
        response_with(201)
    });
    assert_eq!(response.status(), 201);
}
