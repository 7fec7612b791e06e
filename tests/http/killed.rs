//! A server is killed in the midst of an order. Operators read which request it was, whose, and when.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use http::{Request, Response};
use onceflight::http::{Builder, Idempotency};
use onceflight::store::Undecided;
use onceflight::{Fingerprint, IdempotencyTable};

use crate::support::{Dir, answer};
use crate::unique::order;

const PATIENCE: Duration = Duration::from_secs(60);
/// A note has an eighth of it.
const LEASE_MS: u64 = 2000;
const TOKEN: &str = "Bearer s3cret";
const NOTE: &str = "the outcome of the request to shop.example/pay is unknown";

fn notes_of(scope: &[u8]) -> Vec<u8> {
    [&b"\0onceflight: notes"[..], Fingerprint::of([scope]).as_bytes()].concat()
}

/// The kind of server, its store, and the key of its order.
const TASK: &str = "ONCEFLIGHT_TEST_KILLED";

/// Has work only in a process that [`kill`] has started.
#[test]
fn as_a_server() {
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

/// Lasts until the process is killed, or the test has gone.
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
    // SAFETY: all pointers are live, and zeros are a value of each struct. The process never frees anything.
    unsafe {
        let options = onceflight_options_new();
        onceflight_options_set_lease_ms(options, LEASE_MS);
        onceflight_options_set_on_lease_expired(options, ONCEFLIGHT_HOLD);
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

/// A process that is killed when this is dropped.
struct Mortal(Child);

impl Mortal {
    /// Returns once it has printed a line with this text, and returns that line.
    fn start(command: &mut Command, text: &str) -> (Self, String) {
        let mut it = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let lines = BufReader::new(it.0.stdout.as_mut().unwrap()).lines();
        let line = lines.map(Result::unwrap).find(|line| line.contains(text)).expect(text);
        (it, line)
    }
}

impl Drop for Mortal {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn kill(kind: &str, url: &str, key: &str) {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["killed::as_a_server", "--exact", "--nocapture"]);
    Mortal::start(command.env(TASK, format!("{kind} {url} {key}")), "at work");
}

/// The record of this key, once its lease has ended. Other tests may have some in the same store.
fn undecided(table: &IdempotencyTable, key: &str) -> Undecided {
    let until = Instant::now() + PATIENCE;
    loop {
        let mut all = table.undecided(usize::MAX).unwrap().into_iter();
        if let Some(found) = all.find(|it| it.key.key().starts_with(key.as_bytes())) {
            return found;
        }
        assert!(Instant::now() < until, "{key} waits for no decision");
        thread::sleep(Duration::from_millis(100)); // nothing tells when a lease has ended
    }
}

/// Each kind of server gets a UUID, whose record has no caller in its name.
fn is_named(url: &str, kinds: &[&str]) {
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

fn file(dir: &Dir) -> String {
    format!("sqlite:{}", dir.0.join("records.db").display())
}

#[test]
fn each_kind_of_server_on_sqlite() {
    let mut kinds = vec!["handle", "token"];
    kinds.extend(cfg!(feature = "tower").then_some("layer"));
    kinds.extend(cfg!(feature = "capi").then_some("c"));
    is_named(&file(&Dir::new("killed")), &kinds);
}

#[test]
#[cfg(all(feature = "postgres", feature = "mysql", feature = "redis"))]
fn on_each_server_that_lists() {
    thread::scope(|scope| {
        for server in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER"] {
            let url = env::var(format!("ONCEFLIGHT_TEST_{server}"));
            let url = url.expect("run this under `scripts/servers.sh run`");
            scope.spawn(move || is_named(&url, &["handle"]));
        }
    });
}

#[test]
#[cfg(feature = "cli")]
fn the_proxy_by_its_command() {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    let (dir, backend) = (Dir::new("killed-proxy"), TcpListener::bind("127.0.0.1:0").unwrap());
    let command = |verb| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
        command.args([verb, "--store", &file(&dir)]);
        command
    };
    let mut proxy = command("proxy");
    proxy.args(["--listen", "127.0.0.1:0", "--lease", &format!("{LEASE_MS}ms"), "--backend"]);
    let (proxy, line) =
        Mortal::start(proxy.arg(format!("http://{}", backend.local_addr().unwrap())), "listening");
    let address = line.split_whitespace().last().unwrap().trim_start_matches("http://");
    let mut client = TcpStream::connect(address).unwrap();
    let head = format!("host: shop.example\r\nauthorization: {TOKEN}\r\nidempotency-key: order-7");
    write!(client, "POST /pay HTTP/1.1\r\n{head}\r\ncontent-length: 0\r\n\r\n").unwrap();
    let (mut unanswered, _) = backend.accept().unwrap();
    unanswered.read_exact(&mut [0]).unwrap();
    drop(proxy);

    undecided(&IdempotencyTable::open(&file(&dir)).unwrap(), "order-7");
    let listed = command("inspect").arg("--unknown").output().unwrap().stdout;
    let listed = String::from_utf8(listed).unwrap();
    assert!(listed.contains("\tsince 2") && listed.trim_end().ends_with(NOTE), "{listed}");
}

/// Catches two more writes for requests that may be repeated, and a user's id that stays after the order.
#[test]
fn a_note_is_there_only_while_somebody_may_have_to_decide() {
    let dir = Dir::new("killed-notes");
    let url = file(&dir);
    let open = || IdempotencyTable::open(&url).unwrap();
    let _makes_the_file = open();
    let file = rusqlite::Connection::open(dir.0.join("records.db")).unwrap();
    let count = "SELECT count(*) FROM onceflight_records WHERE instr(scope, CAST('onceflight: notes' AS BLOB))";
    let notes = || file.query_row(count, [], |row| row.get::<_, i64>(0)).unwrap();
    for (at_most_once, status, during, after) in
        [(false, 500, 0, 0), (true, 201, 1, 0), (true, 402, 1, 0), (true, 500, 1, 1)]
    {
        let server = Idempotency::builder().at_most_once(at_most_once).over(open());
        server.handle(order(&format!("{at_most_once}-{status}"), TOKEN), |_| {
            assert_eq!(notes(), during);
            answer(status)
        });
        assert_eq!(notes(), after, "{status}");
    }
}

/// Catches a list that names the user of the attempt before.
#[test]
fn the_next_leader_has_a_note_of_its_own() {
    use onceflight::idempotency::Begin;

    let dir = Dir::new("killed-again");
    for user in ["ada", "bob"] {
        let rules = Idempotency::builder().at_most_once(true);
        let rules = rules.verified_principal(move |_| user.into());
        let server = rules.over(IdempotencyTable::open(&file(&dir)).unwrap());
        let keyed = server.identify(&order(crate::unique::KEY, "")).unwrap().unwrap();
        assert!(matches!(server.begin(&keyed), Ok(Begin::Lead(_))));
        let found = server.table().undecided(9).unwrap().remove(0);
        assert_eq!(found.note, Some(format!("{NOTE}, user {user}")));
        // As an earlier release does it, which knows no notes.
        assert!(server.table().store().evict(&found.key, Instant::now() + PATIENCE).unwrap());
    }
}

/// Catches two more writes, and a user's id, in a store that can't list what waits for a decision.
#[test]
#[cfg(feature = "memcached")]
fn memcached_gets_no_notes() {
    let url =
        env::var("ONCEFLIGHT_TEST_MEMCACHED").expect("run this under `scripts/servers.sh run`");
    let server =
        Idempotency::builder().at_most_once(true).over(IdempotencyTable::open(&url).unwrap());
    let key = format!("unnoted-{}", process::id());
    let record = server.records_of(&key, &order(&key, TOKEN)).remove(0);
    let notes = IdempotencyTable::builder().scope(notes_of(record.scope())).open(&url).unwrap();
    let response = server.handle(order(&key, TOKEN), |_| {
        assert!(notes.look_up(record.id().0).unwrap().is_none());
        answer(201)
    });
    assert_eq!(response.status(), 201);
}
