//! The caller that has sent a request reads the response as it comes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

const HEAD: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nconnection: close\r\n";

struct Stream {
    listener: TcpListener,
    url: String,
    kind: &'static str,
    is_public: bool,
}

impl Stream {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/chat", listener.local_addr().unwrap());
        Self { listener, url, kind: "text/plain", is_public: true }
    }

    /// Takes one request, and begins to answer it.
    fn accept(&self) -> TcpStream {
        let (mut connection, _) = self.listener.accept().unwrap();
        assert!(connection.read(&mut [0; 1000]).unwrap() > 0);
        let said = if self.is_public { "cache-control: public\r\n" } else { "" };
        write!(connection, "{HEAD}{said}content-type: {}\r\n\r\n", self.kind).unwrap();
        connection
    }

    /// What a request returns that reaches this server, and its connection.
    fn opened_by<T>(&self, ask: &dyn Fn() -> T) -> (T, TcpStream) {
        thread::scope(|scope| {
            let connection = scope.spawn(|| self.accept());
            (ask(), connection.join().unwrap())
        })
    }
}

fn say(mut connection: &TcpStream, word: &str) {
    write!(connection, "{:x}\r\n{word}\r\n", word.len()).unwrap();
}

#[test]
fn the_first_words_come_before_the_last_and_another_click_gets_all() {
    let server = Stream::new();
    let (agent, events, coalesce) = agent(|it| it);
    let ask = || agent.post(&server.url).send("tea?").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        let mut words = ask().into_body().into_reader();
        let connection = connection.join().unwrap();
        let second = scope.spawn(|| text(Ok(ask())).1);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        for word in ["Tea", " is", " ready"] {
            say(&connection, word);
            let mut had = vec![0; word.len()];
            words.read_exact(&mut had).unwrap();
            assert_eq!(had, word.as_bytes());
        }
        say(&connection, "");
        assert_eq!(words.read(&mut [0; 10]).unwrap(), 0);
        assert_eq!(second.join().unwrap(), "Tea is ready");
    });
    assert_eq!(kinds(&events), [EventKind::Led, EventKind::Shared]);
}

/// Catches a second payment, because nobody has read the answer to the first.
#[test]
fn what_was_answered_was_executed_though_nobody_reads_it() {
    let server = Stream::new();
    let (agent, ..) = agent(|it| it.mutation_ttl(LONG));
    let pay = || agent.post(&server.url).send("100").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        drop(pay());
        let mut again = pay();
        assert_eq!(again.status(), 200);
        let error = again.body_mut().read_to_string().unwrap_err().to_string();
        assert!(error.contains("didn't read the rest"), "{error}");
        drop(connection.join());
    });
}

/// Catches callers that wait for ever, and a wait of a thread for itself.
#[test]
fn who_keeps_a_response_unread_holds_up_nobody() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it.mutation_ttl(Duration::ZERO));
    let page = format!("{HEAD}content-type: text/html\r\n\r\n4\r\npaid\r\n0\r\n\r\n");
    let pay = || agent.post(server.url("/pay")).send("100").unwrap();
    let read = || agent.get(server.url("/paid")).call().unwrap();
    for ask in [&pay as &(dyn Fn() -> _ + Sync), &read] {
        let at_once = crowd(&server, &coalesce, 3, ask, page.clone().into_bytes());
        server.answer(page.clone().into_bytes());
        let on_one_thread = [ask(), ask()];
        for response in at_once.into_iter().chain(on_one_thread) {
            assert_eq!(text(Ok(response)).1, "paid");
        }
    }
    assert_eq!(server.asked(4).len(), 4);
}

#[test]
fn what_is_too_long_for_others_is_whole_for_its_caller() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it.max_body(1000, 10));
    let pay = || agent.post(server.url("/pay")).send("100");
    let page = format!("{HEAD}\r\n7\r\na story\r\n7\r\n, whole\r\n0\r\n\r\n");
    let (whole, refused): (Vec<_>, Vec<_>) =
        crowd(&server, &coalesce, 3, pay, page.into_bytes()).into_iter().partition(Result::is_ok);
    assert_eq!(whole.into_iter().map(|it| text(it).1).collect::<Vec<_>>(), ["a story, whole"]);
    let why = refused.into_iter().map(|it| it.unwrap_err().to_string()).collect::<Vec<_>>();
    assert!(why.len() == 2 && why.iter().all(|it| it.contains("too long")), "{why:?}");
}

#[test]
fn a_writer_that_leaves_halfway_leaves_the_rest_to_the_other() {
    let server = Stream::new();
    let (agent, _, coalesce) = agent(|it| it);
    let ask = || agent.post(&server.url).send("tea?").unwrap();
    thread::scope(|scope| {
        let connection = scope.spawn(|| server.accept());
        let first = ask();
        let connection = connection.join().unwrap();
        let second = scope.spawn(|| text(Ok(ask())).1);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        drop(first);
        say(&connection, "green");
        say(&connection, "");
        assert_eq!(second.join().unwrap(), "green");
    });
}

#[test]
fn a_reader_that_leaves_lets_another_ask() {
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
        say(&connection, "a line");
        say(&connection, "");
        assert_eq!(second.join().unwrap(), "a line");
        drop(first.join());
    });
}

fn hear(reader: &mut impl Read, words: &str) {
    let mut had = vec![0; words.len()];
    reader.read_exact(&mut had).unwrap();
    assert_eq!(had, words.as_bytes());
}

/// Catches a second payment for an answer that comes as events.
#[test]
fn a_second_caller_gets_the_events_so_far_and_reads_along() {
    for kind in ["text/event-stream", "application/x-ndjson"] {
        let (server, (agent, ..)) = (Stream { kind, ..Stream::new() }, agent(|it| it));
        let post = || agent.post(&server.url).send("tea?").unwrap().into_body().into_reader();
        let get = || agent.get(&server.url).call().unwrap().into_body().into_reader();
        for ask in [&post as &dyn Fn() -> _, &get] {
            let (mut first, connection) = server.opened_by(ask);
            say(&connection, "Tea");
            hear(&mut first, "Tea");
            let (mut second, mut slow) = (ask(), ask());
            hear(&mut second, "Tea");
            drop(first);
            say(&connection, " is ready");
            hear(&mut second, " is ready");
            say(&connection, "");
            assert_eq!(second.read(&mut [0]).unwrap(), 0);
            assert_eq!(std::io::read_to_string(&mut slow).unwrap(), "Tea is ready");
        }
    }
}

#[test]
fn a_get_has_a_stream_of_its_own_unless_that_is_public() {
    let server = Stream { kind: "text/event-stream", is_public: false, ..Stream::new() };
    let (agent, ..) = agent(|it| it);
    let get = || agent.get(&server.url).call().unwrap().into_body().into_reader();
    let _open = ["one", "two"].map(|session| {
        let (mut reader, connection) = server.opened_by(&get);
        say(&connection, session);
        hear(&mut reader, session);
        (reader, connection)
    });
}

#[test]
fn a_stream_ends_with_its_last_reader_unless_it_has_a_key() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, _, coalesce) = agent(|it| it.ttl(LONG));
    let (response, mut connection) =
        server.opened_by(&|| agent.post(&server.url).send("").unwrap());
    drop(response);
    let _ = connection.read_to_end(&mut Vec::new()); // returns once the client has closed it
    assert_eq!(coalesce.stats().completed, 0);

    let ask = || agent.post(&server.url).header("idempotency-key", "7").send("");
    let (response, connection) = server.opened_by(&|| ask().unwrap());
    drop(response);
    say(&connection, "Tea");
    say(&connection, "");
    for _ in 0..2 {
        assert_eq!(text(ask()).1, "Tea");
    }
}

#[test]
fn a_long_stream_takes_no_new_readers_and_drops_one_that_is_far_behind() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, ..) = agent(|it| it.max_body(1000, 4));
    let ask = || agent.get(&server.url).call().unwrap().into_body().into_reader();
    let (mut first, connection) = server.opened_by(&ask);
    let mut slow = ask();
    for word in ["Tea", " is", " ready"] {
        say(&connection, word);
        hear(&mut first, word);
    }
    assert!(slow.read(&mut [0]).unwrap_err().to_string().contains("behind"));
    drop(server.opened_by(&ask));
}

/// Catches a second payment for a stream that is still open.
#[test]
fn a_post_joins_its_stream_whatever_was_written_since() {
    let server = Stream { kind: "text/event-stream", ..Stream::new() };
    let (agent, ..) = agent(|it| it);
    let ask = |question| agent.post(&server.url).send(question).unwrap().into_body().into_reader();
    let (_first, connection) = server.opened_by(&|| ask("tea?"));
    let _other = server.opened_by(&|| ask("coffee?"));
    drop(server.listener); // another request would fail
    say(&connection, "Tea");
    hear(&mut ask("tea?"), "Tea");
}
