//! Every caller gets the same response as it would without the middleware.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use ureq::http::{Request, Response};
use ureq::middleware::MiddlewareNext;
use ureq::{ResponseExt, SendBody};

use super::*;

fn compressed(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// Sends a request and describes everything that the caller can observe in the response.
fn observe(agent: &Agent, method: &str, url: &str) -> String {
    let request = Request::builder().method(method).uri(url);
    let response = if method == "POST" {
        agent.run(request.body("x").unwrap())
    } else {
        agent.run(request.body(()).unwrap())
    };
    let mut response = match response {
        Ok(response) => response,
        Err(error) => return error.to_string(),
    };
    let head = format!("{:?} {:?}", response.status(), response.headers());
    let body = response.body_mut().read_to_vec().map_err(|error| error.to_string());
    format!("{head} {} {body:?}", response.get_uri())
}

#[test]
fn responses_are_identical_with_and_without_middleware() {
    let gzip = "content-encoding: gzip\r\n";
    let page = compressed("a page");
    let short = b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\nconnection: close\r\n\r\ncut off";
    let responses: [(&str, Vec<u8>); 14] = [
        ("GET", http_response(200, "x-a: 1\r\nx-a: 2\r\n", b"plain")),
        ("GET", http_response(200, gzip, &page)),
        ("GET", http_response(200, gzip, b"not compressed")),
        (
            "HEAD",
            b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: 99\r\n\r\n".to_vec(),
        ),
        ("HEAD", b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n".to_vec()),
        ("POST", http_response(204, gzip, b"")),
        ("GET", http_response(304, gzip, b"")),
        ("GET", http_response(404, "", b"no such page")),
        ("POST", http_response(422, "content-type: application/problem+json\r\n", b"{}")),
        ("POST", http_response(500, gzip, &page)),
        ("GET", http_response(200, "content-type: text/plain; charset=iso-8859-1\r\n", b"caf\xe9")),
        (
            "GET",
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n".to_vec(),
        ),
        ("GET", short.to_vec()),
        ("GET", b"nonsense\r\nconnection: close\r\n\r\n".to_vec()),
    ];
    let server = Server::start();
    for status_as_error in [true, false] {
        let config = || Agent::config_builder().http_status_as_error(status_as_error);
        let plain: Agent = config().build().into();
        let coalescing: Agent = config().middleware(Coalesce::new()).build().into();
        for (number, (method, response)) in responses.iter().enumerate() {
            let url = server.url(&format!("/{status_as_error}/{number}"));
            let [without, with] = [&plain, &coalescing].map(|agent| {
                server.enqueue(response.clone());
                observe(agent, method, &url)
            });
            assert_eq!(with, without, "{method} {number}");
        }
    }
}

#[test]
fn each_caller_keeps_its_settings() {
    let server = Server::start();
    let coalesce = Coalesce::builder().wait(TIMEOUT).build();
    let agent: Agent = Agent::config_builder().middleware(coalesce.clone()).build().into();
    let url = server.url("/");
    thread::scope(|scope| {
        let leader = scope.spawn(|| agent.get(&url).call());
        server.requests(1);
        let reader = || agent.get(&url).config().http_status_as_error(false).build().call();
        let reader = scope.spawn(reader);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        let soon = Some(Duration::from_millis(20));
        let impatient = agent.get(&url).config().timeout_global(soon).build().call();
        assert!(
            matches!(impatient, Err(ureq::Error::Timeout(ureq::Timeout::Global))),
            "{impatient:?}"
        );
        server.enqueue(http_response(404, "", b"no such page"));
        assert!(matches!(leader.join().unwrap(), Err(ureq::Error::StatusCode(404))));
        assert_eq!(text(reader.join().unwrap()), (404, "no such page".to_owned()));
    });
    assert_eq!(server.requests(1).len(), 1);
}

#[test]
fn leader_timeout_promotes_follower() {
    let server = Server::start();
    let coalesce = Coalesce::builder().wait(TIMEOUT).build();
    let agent: Agent = Agent::config_builder().middleware(coalesce).build().into();
    let url = server.url("/");
    let soon = Some(Duration::from_millis(300));
    thread::scope(|scope| {
        // A global timeout could end before the request is sent.
        let impatient =
            scope.spawn(|| agent.get(&url).config().timeout_recv_response(soon).build().call());
        server.requests(1);
        let patient = scope.spawn(|| text(agent.get(&url).call()));
        server.requests(2);
        // One of these responses goes to the connection that timed out.
        server.enqueue(http_response(200, "", b"a page"));
        server.enqueue(http_response(200, "", b"a page"));
        assert!(matches!(impatient.join().unwrap(), Err(ureq::Error::Timeout(_))));
        assert_eq!(patient.join().unwrap(), (200, "a page".to_owned()));
    });
}

#[test]
fn agents_with_separate_cookies_share_nothing() {
    let server = Server::start();
    let coalesce = Coalesce::builder().ttl(LONG).build();
    let [ada, bob] = ["ada", "bob"].map(|name| {
        let agent: Agent = Agent::config_builder().middleware(coalesce.clone()).build().into();
        server.enqueue(http_response(200, &format!("set-cookie: session={name}\r\n"), b""));
        agent.post(server.url("/login")).send(name).unwrap();
        agent
    });
    for (agent, name) in [(&ada, "ada"), (&bob, "bob")] {
        server.enqueue(http_response(200, "", name.as_bytes()));
        for _ in 0..2 {
            assert_eq!(text(agent.get(server.url("/me")).call()).1, name);
        }
    }
    let requests = server.requests(4);
    assert_eq!(requests.len(), 4);
    assert_eq!(requests[3].header("cookie"), Some("session=bob"));
}

/// Another user's payment between two clicks must not cause the second click to be sent.
#[test]
fn double_click_survives_other_callers_writes() {
    let server = Server::start();
    let (agent, ..) = agent(|it| it.mutation_ttl(LONG));
    let url = server.url("/pay");
    let by_caller = |user: &str| agent.post(&url).extension(Wish::new().caller(user)).send("100");
    let by_token = |user: &str| agent.post(&url).header("authorization", user).send("100");
    for pay in [&by_caller as &dyn Fn(&str) -> _, &by_token] {
        for number in [&b"1"[..], b"2"] {
            server.enqueue(http_response(201, "", number));
        }
        assert_eq!(["ada", "bob", "ada"].map(|user| text(pay(user)).1), ["1", "2", "1"]);
    }
    assert_eq!(server.requests(4).len(), 4);
}

#[test]
fn write_invalidates_read_with_custom_key() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it);
    let read = || {
        let overrides = Wish::new().key("report").ttl(LONG);
        text(agent.get(server.url("/report")).extension(overrides).call()).1
    };
    for report in ["1 order", "2 orders"] {
        server.enqueue(http_response(200, "", report.as_bytes()));
        assert_eq!([read(), read()], [report; 2]);
        server.enqueue(http_response(201, "", b""));
        agent.post(server.url("/orders")).send("tea").unwrap();
    }
    assert!(coalesce.forget("report").unwrap());
}

/// A read must not get the response to a request that was sent before the write.
#[test]
fn read_with_custom_key_does_not_join_flight_from_before_write() {
    let server = Server::start();
    let (agent, _, coalesce) = agent(|it| it);
    let read = || {
        let overrides = Wish::new().key("report");
        text(agent.get(server.url("/report")).extension(overrides).call()).1
    };
    thread::scope(|scope| {
        let first = scope.spawn(read);
        server.requests(1);
        let order = scope.spawn(|| text(agent.post(server.url("/orders")).send("tea")));
        server.requests(2);
        let second = scope.spawn(read);
        while coalesce.stats().waiting < 1 {
            thread::yield_now();
        }
        for _ in 0..3 {
            server.enqueue(http_response(200, "", b"done"));
        }
        assert_eq!([first.join().unwrap(), second.join().unwrap()], ["done"; 2]);
        order.join().unwrap();
    });
    assert_eq!(server.requests(3).len(), 3);
}

/// A response created by a middleware has no URI, which must not cause a panic.
#[test]
fn inner_middleware_can_respond() {
    let stub = |_: Request<SendBody>, _: MiddlewareNext| {
        Ok(Response::new(Body::builder().data("in place of a server")))
    };
    let config = Agent::config_builder().middleware(Coalesce::new()).middleware(stub);
    let agent: Agent = config.build().into();
    assert_eq!(text(agent.get("http://127.0.0.1/").call()).1, "in place of a server");
}

/// ureq adds some headers only when it sends a request, so they must be part of the key.
#[test]
fn headers_added_by_ureq_are_compared() {
    let server = Server::start();
    let coalesce = Coalesce::builder().ttl(LONG).build();
    let agent: Agent = Agent::config_builder().middleware(coalesce).build().into();
    let send = |kind: &str| agent.get(server.url("/report")).config().accept(kind).build().call();
    for kind in ["text/csv", "application/json"] {
        server.enqueue(http_response(200, "", kind.as_bytes()));
        for _ in 0..2 {
            assert_eq!(text(send(kind)).1, kind);
        }
    }
    assert_eq!(server.requests(2).len(), 2);
}

/// The follower's error must not suggest that the payment was not made.
#[test]
fn follower_of_timed_out_post_gets_unknown_outcome() {
    let coalesce = Coalesce::builder().wait(TIMEOUT).merge_writes(true).build();
    let followers = coalesce.clone();
    let times_out = move |_: Request<SendBody>, _: MiddlewareNext| {
        while followers.stats().waiting < 1 {
            thread::yield_now();
        }
        Err(ureq::Error::Timeout(ureq::Timeout::Global))
    };
    let agent: Agent =
        Agent::config_builder().middleware(coalesce).middleware(times_out).build().into();
    let pay = || agent.post("http://127.0.0.1/pay").send("100").unwrap_err().to_string();
    let mut errors = thread::scope(|scope| {
        let other = scope.spawn(pay);
        [pay(), other.join().unwrap()]
    });
    errors.sort_unstable();
    assert!(errors[0].contains("may have been executed"), "{errors:?}");
    assert!(errors[1].contains("timeout"), "{errors:?}");
}
