//! Tests which concurrent requests `CoalesceLayer` joins, and how they get the response.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use http::{Method, Request};
use onceflight::Role;
use onceflight::layers::{CoalesceLayer, CoalesceService, Identity, Step};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tower_layer::Layer;
use tower_service::Service;

use crate::support::{
    Backend, BackendError, Calls, ResponseResult, TestBody, get, next_chunk, read, request,
    response, run, send,
};

pub struct Setup {
    pub layer: CoalesceLayer,
    pub service: CoalesceService<Backend>,
    pub calls: Calls,
    steps: UnboundedReceiver<Step>,
}

impl Setup {
    pub fn new(setup: impl FnOnce(CoalesceLayer) -> CoalesceLayer) -> Self {
        Self::of(setup(CoalesceLayer::new()))
    }

    /// This function isn't generic, so it is compiled only once.
    fn of(layer: CoalesceLayer) -> Self {
        let (backend, calls) = Backend::new();
        let (sender, steps) = unbounded_channel();
        let layer = layer.observe(move |step, _| sender.send(step).unwrap_or(()));
        Self { service: layer.layer(backend), layer, calls, steps }
    }

    /// Sends a request, and asserts that its first step is `step`.
    pub async fn send(&mut self, request: Request<TestBody>, step: Step) -> Sent {
        let pending = send(&self.service, request);
        assert_eq!(self.steps.recv().await, Some(step));
        pending
    }

    pub async fn step(&mut self) -> Step {
        self.steps.recv().await.unwrap()
    }

    /// Asserts that a waiting request bypasses coalescing, and gets its own response.
    pub async fn expect_bypass(&mut self, pending: Sent) {
        assert_eq!(self.step().await, Step::Alone);
        self.calls.next().await.respond(200, &[], "its own");
        assert_eq!(read(pending).await.text, "its own");
    }
}

pub type Sent = tokio::task::JoinHandle<ResponseResult>;

/// Sends `count` identical requests, of which the first leads.
pub async fn send_identical(setup: &mut Setup, count: usize) -> Vec<Sent> {
    let mut all = vec![setup.send(get("/a"), Step::Leads).await];
    for _ in 1..count {
        all.push(setup.send(get("/a"), Step::Waits).await);
    }
    all
}

#[test]
fn identical_requests_share_one_response() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let all = send_identical(&mut setup, 3).await;
        let other = setup.send(get("/b"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[("x-a", "1")], "hello");
        for (number, pending) in all.into_iter().enumerate() {
            let response = read(pending).await;
            assert_eq!(
                (&*response.text, &response.headers["x-a"]),
                ("hello", &"1".parse().unwrap())
            );
            let role = if number == 0 { Role::Led } else { Role::Shared };
            assert_eq!(response.role, Some(role));
        }
        setup.calls.next().await.respond(200, &[], "b");
        assert_eq!(read(other).await.text, "b");
        // A finished response isn't cached.
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

#[test]
fn requests_with_different_compared_headers_do_not_join() {
    let mut identity = Identity::default();
    identity.ignore("x-trace".parse().unwrap()).unwrap();
    for counts in ["origin", "cookie", "authorization", "accept-language", "host", "if-none-match"]
    {
        assert!(identity.ignore(counts.parse().unwrap()).is_err(), "{counts}");
    }
    let mut setup = Setup::new(|layer| layer.identity(identity));
    run(async {
        const A: (&str, &str) = ("origin", "https://a.example");
        let cases: [(&[(&str, &str)], Step); 5] = [
            (&[A], Step::Leads),
            (&[("origin", "https://b.example")], Step::Leads),
            (&[A, ("cookie", "id=1")], Step::Leads),
            (&[A, ("accept-encoding", "gzip")], Step::Leads),
            (&[A, ("x-trace", "1"), ("user-agent", "curl")], Step::Waits),
        ];
        for (headers, step) in cases {
            drop(setup.send(request("GET", "/a", headers, ""), step).await);
        }
        drop(setup.send(request("HEAD", "/a", &[A], ""), Step::Leads).await);
    });
}

#[test]
fn other_methods_are_coalesced_if_configured() {
    let mut identity = Identity::default();
    identity.coalesce([Method::GET, Method::POST]);
    let mut setup = Setup::new(|layer| layer.identity(identity).max_body(5));
    run(async {
        let post = |body| request("POST", "/a", &[], body);
        let first = setup.send(post("tea"), Step::Leads).await;
        let same = setup.send(post("tea"), Step::Waits).await;
        drop(setup.send(post("milk"), Step::Leads).await);
        let long = setup.send(post("coffee"), Step::Alone).await;
        setup.calls.next().await.respond(200, &[], "one");
        assert_eq!((read(first).await.text, read(same).await.text), ("one".into(), "one".into()));
        let _milk = setup.calls.next().await;
        let mut call = setup.calls.next().await;
        assert_eq!(next_chunk(&mut call.body).await.unwrap().unwrap(), "coffee", "all of it");
        drop(long);
    });
}

/// Two equal orders are one order, so forwarding the second one would execute it twice.
#[test]
fn coalesced_writes_share_any_response_except_a_new_session() {
    let mut identity = Identity::default();
    identity.coalesce([Method::GET, Method::POST]);
    let known = [("cookie", "consent=yes; id=1")];
    for (request_headers, response_headers, executions) in [
        (&[][..], ("cache-control", "private, no-cache, no-store"), 1),
        (&[], ("vary", "user-agent"), 1),
        (&known, ("set-cookie", "id=2"), 1),
        (&[("authorization", "ada")], ("set-cookie", "id=2"), 1),
        // A new session must not go to several people, who may all have sent the same harmless
        // cookie.
        (&[], ("set-cookie", "id=2"), 2),
        (&[("cookie", "consent=yes; theme=id")], ("set-cookie", "id=2; Path=/"), 2),
    ] {
        let mut setup =
            Setup::new(|layer| layer.identity(identity.clone()).window(Duration::from_secs(600)));
        run(async {
            let page = setup.send(get("/a"), Step::Leads).await;
            setup.calls.next().await.respond(200, &[("cache-control", "private")], "");
            read(page).await;
            let order = || request("POST", "/a", request_headers, "tea");
            let first = setup.send(order(), Step::Leads).await;
            let second = setup.send(order(), Step::Waits).await;
            for execution in 1..=executions {
                setup.calls.next().await.respond(201, &[response_headers], execution.to_string());
            }
            let texts = (read(first).await.text, read(second).await.text);
            assert_eq!(
                texts,
                ("1".into(), executions.to_string()),
                "{request_headers:?} {response_headers:?}"
            );
            if executions == 1 && response_headers.0 == "cache-control" {
                // The response is shared with waiting requests, but not cached.
                drop(setup.send(order(), Step::Leads).await);
            }
        });
    }
}

const NOT_SHARED: [(&str, &str); 6] = [
    ("cache-control", "private"),
    ("cache-control", "max-age=60, no-store"),
    ("cache-control", "no-cache"),
    ("set-cookie", "session=1"),
    ("vary", "*"),
    ("content-type", "text/event-stream"),
];

#[test]
fn unshareable_response_goes_to_its_sender_and_others_bypass() {
    for headers in NOT_SHARED {
        let mut setup = Setup::new(|layer| layer.apart(Duration::from_secs(600)));
        run(async {
            let all = send_identical(&mut setup, 3).await;
            setup.calls.next().await.respond(200, &[headers], "1");
            for _ in 1..3 {
                assert_eq!(setup.step().await, Step::Alone);
                setup.calls.next().await.respond(200, &[headers], "another");
            }
            for (pending, text) in all.into_iter().zip(["1", "another", "another"]) {
                let response = read(pending).await;
                assert_eq!((&*response.text, response.role), (text, Some(Role::Bypassed)));
            }
            // Later requests bypass coalescing until a response is shareable again.
            let next = setup.send(get("/a"), Step::Alone).await;
            setup.calls.next().await.respond(200, &[], "for all");
            read(next).await;
            drop(setup.send(get("/a"), Step::Leads).await);
        });
    }
}

#[test]
fn unshareable_response_is_dropped_if_its_sender_left() {
    for headers in NOT_SHARED {
        let mut setup = Setup::new(|layer| layer);
        run(async {
            let mut all = send_identical(&mut setup, 3).await;
            let call = setup.calls.next().await;
            let first = all.remove(0);
            first.abort();
            assert!(first.await.is_err());
            call.respond(200, &[headers], "another's");
            for _ in &all {
                assert_eq!(setup.step().await, Step::Alone);
                setup.calls.next().await.respond(200, &[headers], "its own");
            }
            for pending in all {
                assert_eq!(read(pending).await.text, "its own", "{headers:?}");
            }
        });
    }
}

#[test]
fn coalescing_resumes_after_the_hit_for_pass_period() {
    let mut setup = Setup::new(|layer| layer.apart(Duration::from_millis(1)));
    run(async {
        let pending = setup.send(get("/a"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[("cache-control", "private")], "");
        read(pending).await;
        tokio::time::sleep(Duration::from_millis(3)).await; // The expiry is under test.
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

#[test]
fn private_page_of_a_user_does_not_affect_guests() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let member = || request("GET", "/a", &[("cookie", "id=ada")], "");
        let ada = setup.send(member(), Step::Leads).await;
        setup.calls.next().await.respond(200, &[("cache-control", "private")], "");
        read(ada).await;
        drop(setup.send(member(), Step::Alone).await);
        drop(send_identical(&mut setup, 2).await);
    });
}

/// An overloaded server often marks its error page `no-cache`, just when it needs coalescing most.
#[test]
fn unshareable_5xx_does_not_stop_coalescing() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = send_identical(&mut setup, 3).await;
        setup.calls.next().await.respond(503, &[("cache-control", "no-cache")], "busy");
        assert_eq!([setup.step().await, setup.step().await], [Step::Leads, Step::Waits]);
        all.push(setup.send(get("/a"), Step::Waits).await);
        setup.calls.next().await.respond(200, &[], "hello");
        for (pending, text) in all.into_iter().zip(["busy", "hello", "hello", "hello"]) {
            assert_eq!(read(pending).await.text, text);
        }
    });
}

/// The layer can't know whether the writer and the reader are one user, or whether their paths are
/// related.
#[test]
fn a_request_after_a_write_joins_no_older_one() {
    let mut identity = Identity::default();
    identity.ignore_writes("/statistics/*");
    for (path, status, step) in [
        ("/vote", 200, Step::Leads),
        ("/vote", 303, Step::Leads),
        ("/vote", 500, Step::Leads),
        ("/vote", 403, Step::Waits),
        ("/statistics/click", 200, Step::Waits),
    ] {
        let mut setup = Setup::new(|layer| layer.identity(identity.clone()));
        run(async {
            let before = setup.send(get("/a"), Step::Leads).await;
            let _call = setup.calls.next().await;
            let write = send(&setup.service, request("POST", path, &[("x-token", "ada")], ""));
            let writes = setup.calls.next().await;
            let during = setup.send(get("/a"), Step::Waits).await;
            writes.respond(status, &[], "");
            read(write).await;
            let after = setup.send(get("/a"), step).await;
            let joins = setup.send(get("/a"), Step::Waits).await;
            drop((before, during, after, joins));
        });
    }
}

#[test]
fn streamed_write_counts_again_at_its_end() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let write = send(&setup.service, request("POST", "/chat", &[], ""));
        let source = setup.calls.next().await.stream(&[]);
        let mut body = write.await.unwrap().unwrap().into_body();
        let _during = setup.send(get("/a"), Step::Leads).await;
        drop(source);
        assert!(next_chunk(&mut body).await.is_none());
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

#[test]
fn fetch_continues_until_its_last_reader_leaves() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = send_identical(&mut setup, 3).await;
        let call = setup.calls.next().await;
        let first = all.remove(0);
        first.abort();
        assert!(first.await.is_err());
        call.respond(200, &[], "hello");
        for pending in all {
            assert_eq!(read(pending).await.text, "hello");
        }
        assert!(setup.calls.is_empty());

        let all = send_identical(&mut setup, 2).await;
        let mut call = setup.calls.next().await;
        all.iter().for_each(tokio::task::JoinHandle::abort);
        call.cancelled().await;
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

#[test]
fn error_goes_to_its_sender_and_one_follower_retries() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = send_identical(&mut setup, 3).await;
        setup.calls.next().await.fail(BackendError::Lost);
        assert_eq!(all.remove(0).await.unwrap().unwrap_err(), BackendError::Lost);
        assert_eq!([setup.step().await, setup.step().await], [Step::Leads, Step::Waits]);
        setup.calls.next().await.fail(BackendError::Lost);
        assert_eq!(setup.step().await, Step::Leads);
    });
}

/// A failing server gets one request at a time, and its first successful response goes to all
/// remaining requests.
#[test]
fn one_follower_retries_after_each_failure() {
    let mut setup = Setup::new(|layer| layer.patience(std::future::pending));
    run(async {
        let all = send_identical(&mut setup, 8).await;
        for waiting in (3..7).rev() {
            setup.calls.next().await.respond(503, &[("cache-control", "no-store")], "busy");
            assert_eq!(setup.step().await, Step::Leads);
            for _ in 0..waiting {
                assert_eq!(setup.step().await, Step::Waits);
            }
        }
        setup.calls.next().await.respond(200, &[], "hello");
        let mut pages = 0;
        for pending in all {
            pages += usize::from(read(pending).await.text == "hello");
        }
        assert_eq!(pages, 4);
        assert!(setup.calls.is_empty());
    });
}

#[test]
fn followers_bypass_after_failures_outlast_the_timeout() {
    let (over, _) = tokio::sync::broadcast::channel::<()>(1);
    let timeout_future = {
        let over = over.clone();
        move || {
            let mut over = over.subscribe();
            async move { drop(over.recv().await) }
        }
    };
    let mut setup = Setup::new(|layer| layer.patience(timeout_future));
    run(async {
        let _all = send_identical(&mut setup, 4).await;
        setup.calls.next().await.fail(BackendError::Lost);
        for step in [Step::Leads, Step::Waits, Step::Waits] {
            assert_eq!(setup.step().await, step);
        }
        setup.calls.next().await.fail(BackendError::Lost);
        over.send(()).unwrap();
        assert_eq!([setup.step().await, setup.step().await], [Step::Alone, Step::Alone]);
    });
}

#[test]
fn event_stream_requests_bypass() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let ask = |kinds| request("GET", "/a", &[("accept", kinds)], "");
        let _first = setup.send(ask("text/event-stream"), Step::Alone).await;
        let _second = setup.send(ask("text/event-stream"), Step::Alone).await;
        let _third = setup.send(ask("application/json, text/event-stream"), Step::Leads).await;
    });
}

/// A public page is normally read to its end before it is shared.
#[test]
fn private_page_on_a_public_path_is_not_buffered() {
    let mut identity = Identity::default();
    identity.public("/a");
    let mut setup = Setup::new(|layer| layer.identity(identity));
    run(async {
        let mut all = send_identical(&mut setup, 2).await;
        let _unfinished = setup.calls.next().await.stream(&[("cache-control", "private")]);
        setup.expect_bypass(all.remove(1)).await;
        assert_eq!(all.remove(0).await.unwrap().unwrap().status(), 200);
    });
}

/// All waiting requests take whichever response arrives first.
#[test]
fn one_follower_sends_after_the_timeout() {
    for slow_one_comes in [true, false] {
        let over = Arc::new(tokio::sync::Notify::new());
        let timeout_future = {
            let over = Arc::clone(&over);
            move || Arc::clone(&over).notified_owned()
        };
        let mut setup = Setup::new(|layer| layer.patience(timeout_future));
        run(async {
            let mut all = send_identical(&mut setup, 4).await;
            let slow = setup.calls.next().await;
            over.notify_waiters();
            for step in [Step::Leads, Step::Waits, Step::Waits] {
                assert_eq!(setup.step().await, step);
            }
            let new = setup.calls.next().await;
            let (comes, mut stays) = if slow_one_comes { (slow, new) } else { (new, slow) };
            comes.respond(200, &[], "report");
            for pending in all.split_off(1) {
                assert_eq!(read(pending).await.text, "report");
            }
            all[0].abort();
            stays.cancelled().await;
            assert!(setup.calls.is_empty());
        });
    }
}

#[test]
fn custom_parts_and_counted_headers_separate_requests() {
    let mut identity = Identity::default();
    identity.count(&http::header::HeaderName::from_static("x-forwarded-for"));
    identity.add(|request| request.extensions.get::<&str>().unwrap_or(&"").as_bytes().to_vec());
    let mut setup = Setup::new(|layer| layer.identity(identity));
    let from = |address, user: &'static str| {
        let mut request = request("GET", "/a", &[("x-forwarded-for", address)], "");
        request.extensions_mut().insert(user);
        request
    };
    run(async {
        let mut all = Vec::new();
        for (address, user, step) in [
            ("10.0.0.1", "ada", Step::Leads),
            ("10.0.0.1", "ada", Step::Waits),
            ("10.0.0.1", "ada ", Step::Leads),
            ("10.0.0.2", "ada", Step::Leads),
        ] {
            all.push(setup.send(from(address, user), step).await);
        }
    });
}

/// The old fetch ends while a new one starts, and must not remove the new one from the table.
#[test]
fn fetch_started_as_the_previous_one_ends_can_be_joined() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let all = send_identical(&mut setup, 2).await;
        let mut service = setup.service.clone();
        let (sender, mut begun) = unbounded_channel();
        let ended = TestBody::whole("").on_drop(move || {
            let mut next = service.call(get("/a"));
            assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            sender.send(next).unwrap_or_else(|_| panic!("the test is over"));
        });
        setup.calls.next().await.send_response(response(200, &[], ended));
        for pending in all {
            read(pending).await;
        }
        let first = tokio::spawn(begun.recv().await.unwrap());
        assert_eq!(setup.step().await, Step::Leads);
        let second = setup.send(get("/a"), Step::Waits).await;
        setup.calls.next().await.respond(200, &[], "next");
        assert_eq!([read(first).await.text, read(second).await.text], ["next", "next"]);
        assert!(setup.calls.is_empty());
    });
}

/// A server with a runtime per core has several services of one layer.
#[test]
fn services_of_one_layer_share_their_requests() {
    let (sender, mut steps) = unbounded_channel();
    let layer = CoalesceLayer::new().observe(move |step, _| sender.send(step).unwrap_or(()));
    let ((one, mut calls), (other, none)) = (Backend::new(), Backend::new());
    let (one, other) = (layer.clone().layer(one), layer.layer(other));
    run(async {
        let first = send(&one, get("/a"));
        let source = calls.next().await;
        assert_eq!(steps.recv().await, Some(Step::Leads));
        let second = std::thread::spawn(move || run(async { read(send(&other, get("/a"))).await }));
        assert_eq!(steps.recv().await, Some(Step::Waits));
        let source = source.stream(&[]);
        source.send("hel");
        source.send("lo");
        drop(source);
        assert_eq!(read(first).await.text, "hello");
        assert_eq!(second.join().unwrap().text, "hello");
    });
    assert!(none.is_empty());
}
