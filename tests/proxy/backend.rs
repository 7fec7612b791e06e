//! Backends that are down or slow, or whose responses are too large to share.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use hyper::{Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::harness::{
    Backend, DeadBackend, LIMIT, Proxy, Steps, get, join_all, read_head, scripted, send_request,
    spawn_clients,
};
use crate::raw::Client;
use crate::server::text;

const GET: &str = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nhost: x\r\n\r\n";

#[test]
fn a_dead_backend_is_502_and_the_next_request_tries_again() {
    let dead = DeadBackend::new();
    let proxy = Proxy::start(&["--backend", &dead.url, "--window-ms", "600000"]);
    for _ in 0..2 {
        let reply = get(&proxy.url("/"));
        assert_eq!((reply.status, reply.role()), (502, "led"));
    }

    // This backend closes halfway through its response, which must be forwarded as truncated.
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    assert!(Client::connect(&proxy).send(GET).read_to_end().ends_with("\r\n\r\nhalf"));
}

#[test]
fn a_slow_backend_is_504() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--backend-timeout-ms", "200"]);
    assert_eq!(get(&proxy.url("/")).status, 504);

    // This backend declares 100 bytes, sends 4, and stalls.
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf").unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "200"]);
    assert!(Client::connect(&proxy).send(GET).read_to_end().ends_with("\r\n\r\nhalf"));
}

/// The timer of an earlier request on the same connection must not cause an immediate 504.
#[test]
fn backend_timeout_restarts_for_each_request() {
    let url = scripted(|number, mut stream| {
        while let head = read_head(&mut stream)
            && !head.is_empty()
        {
            let mut answer = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
            if head.starts_with("POST") {
                stream.read_exact(&mut [0; 3]).unwrap();
                // Both responses are sent in one write, so that the proxy does not wait between
                // them.
                answer.insert_str(0, "HTTP/1.1 102 Processing\r\n\r\n");
            }
            thread::sleep(Duration::from_millis(100)); // the proxy checks the timer only while it waits
            stream.write_all(answer.as_bytes()).unwrap();
        }
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "2000"]);
    // Each core has its own connection pool, and a client stays on one core.
    let mut client = Client::connect(&proxy);
    let interim = "HTTP/1.1 102 Processing\r\n\r\n";
    client.send("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\ntea");
    assert_eq!(client.read_bytes(interim.len()), interim);
    assert!(client.response().ends_with("\r\n\r\n1"));
    thread::sleep(Duration::from_secs(2));
    let reply_text = client.send(GET).response();
    assert!(reply_text.ends_with("\r\n\r\n1"), "the first connection's answer: {reply_text}");
}

/// An event stream may be idle for any length of time.
#[test]
fn event_stream_has_no_idle_timeout() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n").unwrap();
        thread::sleep(Duration::from_millis(1500));
        stream.write_all(b"data: 1\n\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "1000"]);
    assert_eq!(get(&proxy.url("/")).body, b"data: 1\n\n");
}

/// Hosting services select the customer by the `Host` header.
#[test]
fn backend_host_overrides_the_host_header() {
    let backend = Backend::start(|_, request| {
        let header = |name: &str| request.headers()[name].to_str().unwrap().to_owned();
        let reply_text = format!("{} for {}", header("host"), header("x-forwarded-host"));
        let mut response = text(StatusCode::OK, reply_text);
        let home = format!("https://{}/home?a", header("host"));
        response.headers_mut().insert("location", home.parse().unwrap());
        response
    });
    let proxy = Proxy::for_backend(&backend, &["--backend-host", "api.example.com"]);
    let reply = get(&proxy.url("/"));
    assert_eq!(reply.header("location"), "/home?a");
    let reply_text = reply.body;
    assert_eq!(
        String::from_utf8(reply_text).unwrap(),
        format!("api.example.com for {}\n", proxy.address)
    );
}

/// A backend that sends interim responses is not idle.
#[test]
fn interim_responses_restart_the_backend_timeout() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        for _ in 0..4 {
            thread::sleep(Duration::from_secs(1));
            stream.write_all(b"HTTP/1.1 102 Processing\r\n\r\n").unwrap();
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "3000"]);
    let request = "GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let reply_text = Client::connect(&proxy).send(request).read_to_end();
    assert!(reply_text.contains("HTTP/1.1 200 OK\r\n"), "{reply_text}");
}

#[test]
fn oversized_response_is_delivered_but_not_shared() {
    let long = vec![b'y'; 300_000];
    let body = long.clone();
    let backend = Backend::start(move |_, _| Response::new(body.clone().into()));
    backend.hold();
    let proxy = Proxy::for_backend(&backend, &["--max-body", "1000", "--window-ms", "600000"]);
    let url = proxy.url("/");
    let clients = spawn_clients(3, move |_| get(&url));
    assert_eq!(proxy.steps(3), Steps { leads: 1, waits: 2, replays: 0, alone: 0 });
    // After the leader's response, both followers are forwarded concurrently.
    backend.release_first(1);
    backend.wait_for(3);
    backend.release();
    for reply in join_all(clients) {
        assert_eq!((reply.status, reply.role(), reply.body == long), (200, "alone", true));
    }
    // A HEAD response has no body, so its declared length does not count.
    let head = send_request(Request::head(proxy.url("/other")).body("").unwrap());
    assert_eq!((head.role(), head.header("content-length")), ("led", "300000"));
}

#[test]
fn unshareable_response_is_streamed() {
    for header in ["content-length: 9", "content-type: text/event-stream"] {
        let (resume, resumed) = mpsc::channel();
        let resumed = Mutex::new(resumed);
        let url = scripted(move |_, mut stream| {
            read_head(&mut stream);
            write!(stream, "HTTP/1.1 200 OK\r\n{header}\r\n\r\none ").unwrap();
            for part in ["two ", "3"] {
                resumed.lock().recv_timeout(LIMIT).expect("the part before has arrived");
                stream.write_all(part.as_bytes()).unwrap();
            }
        });
        let proxy = Proxy::start(&["--backend", &url, "--max-body", "8"]);
        let client = ureq::get(proxy.url("/")).config().timeout_global(Some(LIMIT)).build();
        let mut body = client.call().unwrap().into_body().into_reader();
        for part in [&b"one "[..], b"two "] {
            let mut read = vec![0; part.len()];
            body.read_exact(&mut read).unwrap();
            assert_eq!(read, part);
            resume.send(()).unwrap();
        }
        let mut rest = Vec::new();
        body.read_to_end(&mut rest).unwrap();
        assert_eq!(rest, b"3");
    }
}

/// Returns a proxy, and the bytes that its backend sends on each connection before closing.
fn proxy_with_raw_response() -> (Proxy, Arc<Mutex<String>>) {
    let raw_response = Arc::<Mutex<String>>::default();
    let answer = Arc::clone(&raw_response);
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        stream.write_all(answer.lock().as_bytes()).unwrap();
    });
    (Proxy::start(&["--backend", &url]), raw_response)
}

#[test]
fn every_response_framing_is_supported() {
    let (proxy, raw_response) = proxy_with_raw_response();
    for (response, body) in [
        ("content-length: 5\r\n\r\nhello", "hello"),
        (
            "transfer-encoding: chunked\r\n\r\n4;a=b\r\nhell\r\n1\r\no\r\n0\r\nx-trailer: 1\r\n\r\n",
            "hello",
        ),
        ("\r\nhello", "hello"),
        ("content-length: 0\r\n\r\n", ""),
        ("transfer-encoding: chunked\r\n\r\n0\r\n\r\n", ""),
    ] {
        *raw_response.lock() = format!("HTTP/1.1 200 OK\r\n{response}");
        // The GET's response is buffered, and the OPTIONS response is streamed.
        for request in [Request::get(proxy.url("/")), Request::options(proxy.url("/"))] {
            let reply = send_request(request.body("").unwrap());
            assert_eq!((reply.status, &reply.body[..]), (200, body.as_bytes()), "{response}");
        }
    }
}

#[test]
fn ambiguous_response_is_502() {
    let (proxy, raw_response) = proxy_with_raw_response();
    for response in [
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nhello!",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: \x0bchunked\r\ncontent-length: 3\r\n\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 5\x02\r\n\r\nhello",
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 99 What\r\n\r\n",
        "HTTP/2.0 200 OK\r\n\r\n",
        "nonsense\r\n\r\n",
    ] {
        *raw_response.lock() = response.into();
        assert_eq!(get(&proxy.url("/")).status, 502, "{response}");
    }
}

#[test]
fn bodyless_response_keeps_its_content_length() {
    let url = scripted(|_, mut stream| {
        for status in ["200 OK", "304 Not Modified"] {
            read_head(&mut stream);
            write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 5\r\n\r\n").unwrap();
        }
        read_head(&mut stream);
        write!(stream, "HTTP/1.1 204 No Content\r\nx-a: 1\r\n\r\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let head = "HEAD / HTTP/1.1\r\nhost: x\r\n\r\n";
    let get = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    // All three requests use one connection on each side, so the framing must be right without a
    // body.
    let reply_text = Client::connect(&proxy).send([head, get, get].concat()).finish();
    let responses: Vec<_> = reply_text.split_terminator("\r\n\r\n").collect();
    let [head, unchanged, empty] = responses[..] else { panic!("{reply_text}") };
    assert!(
        head.starts_with("HTTP/1.1 200 ") && head.contains("content-length: 5"),
        "{reply_text}"
    );
    assert!(unchanged.starts_with("HTTP/1.1 304 "), "{reply_text}");
    assert!(
        empty.starts_with("HTTP/1.1 204 ") && !empty.contains("content-length"),
        "{reply_text}"
    );
}

#[test]
fn safe_request_is_retried_if_a_pooled_connection_closes() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").unwrap();
        // The backend reads the next request on this connection, and closes without a response.
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        let _ = stream.read(&mut [0; 4096]);
    });
    let proxy = Proxy::start(&["--backend", &url]);
    for _ in 0..4 {
        assert_eq!((get(&proxy.url("/")).status), 200);
    }
}

#[test]
fn http_1_0_backend_does_not_close_client_connections() {
    let url = scripted(|_, mut stream| {
        let end = if read_head(&mut stream).contains("/a") { "content-length: 2\r\n" } else { "" };
        write!(stream, "HTTP/1.0 200 OK\r\n{end}\r\nok").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    let reply_text = client.send("GET /a HTTP/1.1\r\nhost: x\r\n\r\n").response();
    assert!(reply_text.starts_with("HTTP/1.1 200 "), "{reply_text}");
    let reply_text =
        client.send("GET /b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").read_to_end();
    assert!(
        reply_text.starts_with("HTTP/1.1 200 ") && reply_text.ends_with("2\r\nok\r\n0\r\n\r\n"),
        "{reply_text}"
    );
}

#[test]
fn authenticated_connection_is_not_pooled() {
    let url = scripted(|number, mut stream| {
        loop {
            let head = read_head(&mut stream);
            if head.is_empty() {
                return;
            }
            let challenge =
                if head.contains("/private") { "www-authenticate: Negotiate\r\n" } else { "" };
            let response =
                format!("HTTP/1.1 200 OK\r\n{challenge}content-length: 1\r\n\r\n{number}");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    let proxy = Proxy::start(&["--backend", &url]);
    // Each core has its own connection pool, and a client stays on one core.
    let mut client = Client::connect(&proxy);
    for (request, connection) in [
        ("GET / HTTP/1.1\r\n", "1"),
        ("GET / HTTP/1.1\r\nauthorization: Basic YTpi\r\n", "1"),
        ("GET / HTTP/1.1\r\nauthorization: NTLM TlRM\r\n", "1"),
        ("GET / HTTP/1.1\r\n", "2"),
        ("GET /private HTTP/1.1\r\n", "2"),
        ("GET / HTTP/1.1\r\n", "3"),
    ] {
        let reply_text = client.send(format!("{request}host: x\r\n\r\n")).response();
        assert!(reply_text.ends_with(&format!("\r\n\r\n{connection}")), "{request}: {reply_text}");
    }
}

/// Returns the number of backend connections that these requests use, and their statuses. The
/// backend adds `header` to each response. The run is repeated if it was slow enough for a pooled
/// connection to expire.
fn connections(
    header: &'static str,
    responses: usize,
    requests: [&str; 3],
) -> (usize, [String; 3]) {
    loop {
        let (count, connections) = mpsc::channel();
        let url = scripted(move |number, mut stream| {
            count.send(number).unwrap();
            for _ in 0..responses {
                read_head(&mut stream);
                write!(stream, "HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n").unwrap();
            }
            read_head(&mut stream);
        });
        let proxy = Proxy::start(&["--backend", &url]);
        let began = Instant::now();
        // Each core has its own connection pool, and a client stays on one core.
        let mut client = Client::connect(&proxy);
        let statuses = requests.map(|request| client.send(request).response()[9..12].to_owned());
        if began.elapsed() < Duration::from_secs(1) {
            return (connections.try_iter().count(), statuses);
        }
    }
}

#[test]
fn pooled_connection_is_reused() {
    let all_ok = ["200", "200", "200"].map(str::to_owned);
    assert_eq!(connections("", 3, [GET, GET, POST]), (1, all_ok.clone()));
    assert_eq!(connections("connection: Keep-Alive\r\n", 3, [POST; 3]), (1, all_ok));
}

/// Starts a backend that never closes a connection, and responds with `header` and the connection's
/// number. Returns its URL, and the connections that it accepts.
fn keep_alive_backend(header: &'static str) -> (String, mpsc::Receiver<TcpStream>) {
    let (accepted, connections) = mpsc::channel();
    let url = scripted(move |number, mut stream| {
        let _ = accepted.send(stream.try_clone().unwrap());
        let length = number.to_string().len();
        let head = format!("HTTP/1.1 200 OK\r\n{header}content-length: {length}\r\n\r\n");
        while !read_head(&mut stream).is_empty() {
            write!(stream, "{head}{number}").unwrap();
        }
    });
    (url, connections)
}

/// Sends a POST to a [`keep_alive_backend`], and returns the number of the connection that it used.
fn connection_of_post(client: &mut Client) -> usize {
    let response = client.send(POST).response();
    response.lines().last().unwrap().parse().expect(&response)
}

#[test]
fn occasional_unsafe_requests_accumulate_no_connections() {
    const INTERVAL: Duration = Duration::from_secs(1);
    let (url, connections) = keep_alive_backend("connection: keep-alive\r\n");
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    let began = Instant::now();
    while connection_of_post(&mut client) == 1 {
        assert!(began.elapsed() < LIMIT, "a POST reuses an old connection");
        thread::sleep(INTERVAL);
    }
    // The test must not wait for the close, because the idle timeout would cause it too.
    let mut first = connections.recv().unwrap();
    first.set_nonblocking(true).unwrap();
    assert_eq!(first.read(&mut [0]).ok(), Some(0), "the second connection replaces the first");
}

#[test]
fn idle_connection_times_out() {
    let (url, connections) = keep_alive_backend("connection: keep-alive\r\n");
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    assert_eq!(connection_of_post(&mut client), 1);
    let mut first = connections.recv().unwrap();
    first.set_read_timeout(Some(LIMIT)).unwrap();
    assert_eq!(first.read(&mut [0]).ok(), Some(0), "the proxy closes the connection");
    assert_eq!(connection_of_post(&mut client), 2);
}

/// Like Go's server, this backend supports keep-alive without announcing it.
#[test]
fn frequent_unsafe_requests_confirm_keep_alive() {
    const INTERVAL: Duration = Duration::from_millis(50);
    let (url, _) = keep_alive_backend("");
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    let began = Instant::now();
    let mut used = HashSet::new();
    while used.insert(connection_of_post(&mut client)) {
        assert!(began.elapsed() < LIMIT, "no POST reuses a connection");
        thread::sleep(INTERVAL);
    }
}

/// Like uWSGI, this backend closes some time after its response, and loses a request that is sent
/// meanwhile.
#[test]
fn unsafe_request_avoids_connections_that_may_be_closing() {
    assert_eq!(connections("", 1, [POST; 3]), (3, ["200", "200", "200"].map(str::to_owned)));
}

#[test]
fn redirect_location_is_rewritten_to_the_proxy() {
    let backend = Backend::start(|_, request| {
        let host = request.headers()["host"].to_str().unwrap();
        let target = request.headers()["x-target"].to_str().unwrap().replace("HOST", host);
        let mut response = text(StatusCode::FOUND, "");
        response.headers_mut().insert("location", target.parse().unwrap());
        response
    });
    let url = format!("{}/shop", backend.url);
    for flags in [&[][..], &["--backend-host", "api.example.com"]] {
        let proxy = Proxy::start(&[&["--backend", &url], flags].concat());
        for (target, expected) in [
            ("http://HOST/shop/login?a", "http://HOST/login?a"),
            ("https://HOST/shop", "https://HOST/"),
            ("/shop/login", "/login"),
            ("/shop", "/"),
            ("/shop//other.example/", "/shop//other.example/"),
            ("/shop?a", "/?a"),
            ("/shopping", "/shopping"),
            ("login", "login"),
            ("//other.example/shop/a", "//other.example/shop/a"),
            ("https://other.example/shop/a", "https://other.example/shop/a"),
        ] {
            let request = Request::get(proxy.url("/")).header("x-target", target);
            let reply = send_request(request.body(String::new()).unwrap());
            let expected = match flags {
                [] => expected.replace("HOST", &proxy.address),
                _ => expected.replace("http://HOST", "").replace("https://HOST", ""),
            };
            assert_eq!(reply.header("location"), expected, "{target}");
        }
    }
}
