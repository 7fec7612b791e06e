//! Tests that a private response doesn't reach another user if an inner middleware adds the token.

use test_support::polling::wait_until;
use ureq::SendBody;
use ureq::http::Request;
use ureq::middleware::MiddlewareNext;

use super::*;

const PRIVATE: &str = "cache-control: private\r\n";

/// The user whose token the inner middleware adds.
#[derive(Clone)]
struct User(&'static str);

fn agent_with_token(builder: Builder) -> (Agent, Coalesce) {
    let add_token = |mut request: Request<SendBody>, next: MiddlewareNext| {
        let User(user) = request.extensions().get::<User>().unwrap().clone();
        request.headers_mut().insert("authorization", user.parse().unwrap());
        next.handle(request)
    };
    let coalesce = builder.wait(TIMEOUT).build();
    let config = Agent::config_builder().middleware(coalesce.clone()).middleware(add_token);
    (config.http_status_as_error(false).build().into(), coalesce)
}

fn profile(agent: &Agent, server: &Server, user: &'static str, wish: Wish) -> String {
    text(agent.get(server.url("/me")).extension(User(user)).extension(wish).call()).1
}

/// Queues these responses, and one more for a request that should not have been sent.
fn enqueue(server: &Server, headers: &str, bodies: &[&str]) {
    for body in bodies.iter().chain(&["unexpected"]) {
        server.enqueue(http_response(200, headers, body.as_bytes()));
    }
}

#[test]
fn concurrent_read_is_shared_only_with_the_same_caller() {
    for headers in [PRIVATE, "cache-control: No-Store\r\n"] {
        let server = &Server::start();
        let (agent, coalesce) = &agent_with_token(Coalesce::builder());
        let wait_for_followers = |count| {
            let start = Instant::now();
            while coalesce.stats().waiting != count {
                assert!(start.elapsed() < TIMEOUT, "{:?}", coalesce.stats());
                thread::yield_now();
            }
        };
        thread::scope(|scope| {
            let start =
                |user| scope.spawn(move || profile(agent, server, user, Wish::new().caller(user)));
            let leader = start("ada");
            server.requests(1);
            let followers = ["ada", "bob"].map(start);
            wait_for_followers(2);
            enqueue(server, headers, &["Ada", "Bob"]);
            assert_eq!(leader.join().unwrap(), "Ada");
            assert_eq!(followers.map(|follower| follower.join().unwrap()), ["Ada", "Bob"]);
        });
        assert_eq!(server.requests(2)[1].header("authorization"), Some("bob"));
    }
}

#[test]
fn private_response_is_cached_for_each_caller() {
    let server = Server::start();
    let (agent, _) = agent_with_token(Coalesce::builder().ttl(LONG));
    enqueue(&server, PRIVATE, &["Ada", "Bob", "Eve"]);
    let get = |user| profile(&agent, &server, user, Wish::new().caller(user));
    assert_eq!(["ada", "bob", "ada", "bob"].map(get), ["Ada", "Bob", "Ada", "Bob"]);
    assert_eq!(profile(&agent, &server, "eve", Wish::new()), "Eve");
}

#[test]
fn failed_refresh_does_not_serve_another_callers_response() {
    let server = Server::start();
    let (agent, _) =
        agent_with_token(Coalesce::builder().ttl(Duration::from_nanos(1)).stale_for(LONG));
    server.enqueue(http_response(200, PRIVATE, b"Ada"));
    let get = |user| profile(&agent, &server, user, Wish::new().caller(user));
    assert_eq!(get("ada"), "Ada");
    server.enqueue(http_response(503, "", b"down"));
    assert_eq!(get("bob"), "down");
}

#[test]
fn unmarked_response_and_custom_key_are_shared_among_callers() {
    for (headers, wish) in [("", Wish::new()), (PRIVATE, Wish::new().key("me"))] {
        let server = Server::start();
        let (agent, _) = agent_with_token(Coalesce::builder().ttl(LONG));
        enqueue(&server, headers, &["first"]);
        let get = |user| profile(&agent, &server, user, wish.clone().caller(user));
        assert_eq!(["ada", "bob"].map(get), ["first"; 2]);
    }
}

#[test]
fn without_callers_vary_reveals_an_added_credential() {
    let credentials = vectors::vectors(&["credential"]).map(|(_, name)| (name, "second"));
    for (name, expected) in credentials.chain([("Accept", "first")]) {
        let server = Server::start();
        let (agent, _) = agent_with_token(Coalesce::builder().ttl(LONG));
        enqueue(&server, &format!("{PRIVATE}vary: origin, {name}\r\n"), &["first", "second"]);
        let get = |user| profile(&agent, &server, user, Wish::new());
        assert_eq!(["ada", "bob"].map(get), ["first", expected], "{name}");
    }
}

#[test]
fn visible_credential_allows_sharing_without_a_caller() {
    let server = Server::start();
    let (agent, ..) = agent(|builder| builder.ttl(LONG));
    enqueue(&server, &format!("{PRIVATE}vary: authorization\r\n"), &["Ada"]);
    let get = || text(agent.get(server.url("/me")).header("authorization", "ada").call()).1;
    assert_eq!([get(), get()], ["Ada"; 2]);
}

#[test]
fn requests_without_a_caller_share_no_one_time_code() {
    for (headers, ttl) in [(PRIVATE, Duration::ZERO), ("cache-control: no-store\r\n", LONG)] {
        let server = Server::start();
        let (agent, _, coalesce) = agent(|builder| builder.ttl(ttl));
        let get = || text(agent.get(server.url("/code")).call()).1;
        thread::scope(|scope| {
            let leader = scope.spawn(get);
            server.requests(1);
            let follower = scope.spawn(get);
            wait_until("a follower", || coalesce.stats().waiting == 1);
            enqueue(&server, headers, &["1", "2"]);
            assert_eq!([leader, follower].map(|call| call.join().unwrap()), ["1", "2"]);
        });
    }
}
