//! Streamed responses, which callers read incrementally.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use test_support::polling::wait_until;

use super::*;

const HEAD: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nconnection: close\r\n";

pub struct Stream {
    listener: TcpListener,
    pub url: String,
    pub kind: &'static str,
    is_public: bool,
}

impl Stream {
    pub fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/chat", listener.local_addr().unwrap());
        Self { listener, url, kind: "text/plain", is_public: true }
    }

    /// Accepts one request and sends the response head.
    fn accept(&self) -> TcpStream {
        let (mut connection, _) = self.listener.accept().unwrap();
        assert!(connection.read(&mut [0; 1000]).unwrap() > 0);
        let cache_control = if self.is_public { "cache-control: public\r\n" } else { "" };
        write!(connection, "{HEAD}{cache_control}content-type: {}\r\n\r\n", self.kind).unwrap();
        connection
    }

    /// Runs `send`, which must reach this server, and returns its result and the connection.
    pub fn opened_by<T>(&self, send: &dyn Fn() -> T) -> (T, TcpStream) {
        thread::scope(|scope| {
            let connection = scope.spawn(|| self.accept());
            (send(), connection.join().unwrap())
        })
    }
}

pub fn write_chunk(mut connection: &TcpStream, word: &str) {
    write!(connection, "{:x}\r\n{word}\r\n", word.len()).unwrap();
}

#[test]
fn leader_reads_incrementally_and_follower_gets_whole_body() {
    let server = Stream::new();
    let (agent, events, coalesce) = agent(|it| it);
    let send = || agent.post(&server.url).send("tea?").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        let mut words = send().into_body().into_reader();
        let connection = connection.join().unwrap();
        let second = scope.spawn(|| text(Ok(send())).1);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        for word in ["Tea", " is", " ready"] {
            write_chunk(&connection, word);
            let mut received = vec![0; word.len()];
            words.read_exact(&mut received).unwrap();
            assert_eq!(received, word.as_bytes());
        }
        write_chunk(&connection, "");
        assert_eq!(words.read(&mut [0; 10]).unwrap(), 0);
        assert_eq!(second.join().unwrap(), "Tea is ready");
    });
    assert_eq!(kinds(&events), [EventKind::Led, EventKind::Shared]);
}

#[test]
fn newest_follower_sends_a_read_after_two_leaders_have_given_up() {
    let server = Stream::new();
    let (agent, _, coalesce) = agent(|builder| builder);
    let get = || agent.get(&server.url).call().unwrap();
    let (responded, responses) = std::sync::mpsc::channel();
    let mut leader = server.opened_by(&get);
    let leaders = thread::scope(|scope| {
        for number in 1..=3 {
            let responded = &responded;
            scope.spawn(move || responded.send((number, get())).unwrap());
            wait_until("a follower", || coalesce.stats().waiting == number);
        }
        let mut leaders = Vec::new();
        for _ in 0..3 {
            drop(leader.0);
            let connection = server.accept();
            let (number, response) = responses.recv_timeout(TIMEOUT).unwrap();
            leaders.push(number);
            leader = (response, connection);
        }
        leaders
    });
    assert_eq!(leaders, [1, 3, 2]);
}

/// Dropping the first response unread must not allow a second payment.
#[test]
fn unread_response_still_deduplicates() {
    let server = Stream::new();
    let (agent, ..) = agent(|it| it.mutation_ttl(LONG));
    let pay = || agent.post(&server.url).send("100").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        drop(pay());
        let mut again = pay();
        assert_eq!(again.status(), 200);
        let error = again.body_mut().read_to_string().unwrap_err().to_string();
        assert!(error.contains("stopped reading"), "{error}");
        drop(connection.join());
    });
}

/// An unread response must not block followers, even on the leader's own thread.
#[test]
fn unread_response_does_not_block_followers() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it.mutation_ttl(Duration::ZERO));
    let page = format!("{HEAD}content-type: text/html\r\n\r\n4\r\npaid\r\n0\r\n\r\n");
    let pay = || agent.post(server.url("/pay")).send("100").unwrap();
    let read = || agent.get(server.url("/paid")).call().unwrap();
    for send in [&pay as &(dyn Fn() -> _ + Sync), &read] {
        let at_once = run_concurrently(&server, &coalesce, 3, send, page.clone().into_bytes());
        server.enqueue(page.clone().into_bytes());
        let on_one_thread = [send(), send()];
        for response in at_once.into_iter().chain(on_one_thread) {
            assert_eq!(text(Ok(response)).1, "paid");
        }
    }
    assert_eq!(server.requests(4).len(), 4);
}

#[test]
fn oversized_stream_is_complete_for_leader() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it.max_body(1000, 10));
    let pay = || agent.post(server.url("/pay")).send("100");
    let page = format!("{HEAD}\r\n7\r\na story\r\n7\r\n, whole\r\n0\r\n\r\n");
    let (whole, failed): (Vec<_>, Vec<_>) =
        run_concurrently(&server, &coalesce, 3, pay, page.into_bytes())
            .into_iter()
            .partition(Result::is_ok);
    assert_eq!(whole.into_iter().map(|it| text(it).1).collect::<Vec<_>>(), ["a story, whole"]);
    let errors = failed.into_iter().map(|it| it.unwrap_err().to_string()).collect::<Vec<_>>();
    assert!(errors.len() == 2 && errors.iter().all(|it| it.contains("too long")), "{errors:?}");
}

#[test]
fn follower_gets_rest_after_post_leader_leaves() {
    let server = Stream::new();
    let (agent, _, coalesce) = agent(|it| it);
    let send = || agent.post(&server.url).send("tea?").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        let first = send();
        let connection = connection.join().unwrap();
        let second = scope.spawn(|| text(Ok(send())).1);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        drop(first);
        write_chunk(&connection, "green");
        write_chunk(&connection, "");
        assert_eq!(second.join().unwrap(), "green");
    });
}

#[test]
fn follower_resends_after_get_leader_leaves() {
    let server = Stream::new();
    let (agent, _, coalesce) = agent(|it| it);
    let get = || agent.get(&server.url).call().unwrap();
    thread::scope(|scope| {
        let first = scope.spawn(|| server.accept());
        let log = get();
        let second = scope.spawn(|| text(Ok(get())).1);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        drop(log);
        let connection = server.accept();
        write_chunk(&connection, "a line");
        write_chunk(&connection, "");
        assert_eq!(second.join().unwrap(), "a line");
        drop(first.join());
    });
}

fn expect_chunk(reader: &mut impl Read, words: &str) {
    let mut received = vec![0; words.len()];
    reader.read_exact(&mut received).unwrap();
    assert_eq!(received, words.as_bytes());
}

/// A streamed response must not cause a duplicate request to be sent.
#[test]
fn late_reader_gets_stream_from_start() {
    for kind in ["text/event-stream", "application/x-ndjson"] {
        let (server, (agent, ..)) = (Stream { kind, ..Stream::new() }, agent(|it| it));
        let post = || agent.post(&server.url).send("tea?").unwrap().into_body().into_reader();
        let get = || agent.get(&server.url).call().unwrap().into_body().into_reader();
        for send in [&post as &dyn Fn() -> _, &get] {
            let (mut first, connection) = server.opened_by(send);
            write_chunk(&connection, "Tea");
            expect_chunk(&mut first, "Tea");
            let (mut second, mut slow) = (send(), send());
            expect_chunk(&mut second, "Tea");
            drop(first);
            write_chunk(&connection, " is ready");
            expect_chunk(&mut second, " is ready");
            write_chunk(&connection, "");
            assert_eq!(second.read(&mut [0]).unwrap(), 0);
            assert_eq!(std::io::read_to_string(&mut slow).unwrap(), "Tea is ready");
        }
    }
}

#[test]
fn get_stream_is_shared_only_if_public() {
    let server = Stream { kind: "text/event-stream", is_public: false, ..Stream::new() };
    let (agent, ..) = agent(|it| it);
    let get = || agent.get(&server.url).call().unwrap().into_body().into_reader();
    let _open = ["one", "two"].map(|session| {
        let (mut reader, connection) = server.opened_by(&get);
        write_chunk(&connection, session);
        expect_chunk(&mut reader, session);
        (reader, connection)
    });
}

#[test]
fn stream_closes_with_last_reader_unless_keyed() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, _, coalesce) = agent(|it| it.ttl(LONG));
    let (response, mut connection) =
        server.opened_by(&|| agent.post(&server.url).send("").unwrap());
    drop(response);
    let _ = connection.read_to_end(&mut Vec::new()); // returns once the client has closed it
    assert_eq!(coalesce.stats().completed, 0);

    let send = || agent.post(&server.url).header("idempotency-key", "7").send("");
    let (response, connection) = server.opened_by(&|| send().unwrap());
    drop(response);
    write_chunk(&connection, "Tea");
    write_chunk(&connection, "");
    for _ in 0..2 {
        assert_eq!(text(send()).1, "Tea");
    }
}

#[test]
fn long_stream_rejects_new_and_lagging_readers() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, ..) = agent(|it| it.max_body(1000, 4));
    let send = || agent.get(&server.url).call().unwrap().into_body().into_reader();
    let (mut first, connection) = server.opened_by(&send);
    let mut slow = send();
    for word in ["Tea", " is", " ready"] {
        write_chunk(&connection, word);
        expect_chunk(&mut first, word);
    }
    assert!(slow.read(&mut [0]).unwrap_err().to_string().contains("behind"));
    drop(server.opened_by(&send));
}

/// A write in between must not cause a second payment while the first one's stream is open.
#[test]
fn post_joins_open_stream_despite_later_writes() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, ..) = agent(|it| it);
    let send = |question| agent.post(&server.url).send(question).unwrap().into_body().into_reader();
    let (_first, connection) = server.opened_by(&|| send("tea?"));
    let _other = server.opened_by(&|| send("coffee?"));
    drop(server.listener); // another request would fail
    write_chunk(&connection, "Tea");
    expect_chunk(&mut send("tea?"), "Tea");
}

#[test]
fn retry_does_not_join_the_stream_that_its_caller_has_read() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, _, coalesce) = agent(|builder| builder);
    let ask = || agent.post(&server.url).send("tea?").unwrap().into_body().into_reader();
    let (mut first, connection) = server.opened_by(&ask);
    let _slow_reader = ask();
    write_chunk(&connection, "error");
    first.read_exact(&mut [0; 5]).unwrap();
    drop(first);
    thread::scope(|scope| scope.spawn(|| drop(ask())).join().unwrap());

    // The server isn't awaited, because a retry that joins the old stream never reaches it.
    let url = server.url.clone();
    thread::spawn(move || write_chunk(&server.accept(), "ready"));
    let mut retry = agent.post(&url).send("tea?").unwrap().into_body().into_reader();
    let mut event = [0; 5];
    retry.read_exact(&mut event).unwrap();
    assert_eq!(&event, b"ready", "{:?}", coalesce.stats());
}
