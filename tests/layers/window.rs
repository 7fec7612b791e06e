//! Tests the `window` option, which caches complete responses.

use std::time::Duration;

use onceflight::Role;
use onceflight::layers::{Memory, Step};

use crate::coalesce::Setup;
use crate::support::{get, read, request, run, send};

const LONG: Duration = Duration::from_secs(600);

/// Returns whether a response with this status and these headers is replayed to a second request.
fn replays(request_headers: &[(&str, &str)], status: u16, headers: &[(&str, &str)]) -> bool {
    let mut setup = Setup::new(|layer| layer.window(LONG));
    run(async {
        let get = || request("GET", "/a", request_headers, "");
        let first = setup.send(get(), Step::Leads).await;
        setup.calls.next().await.respond(status, headers, "hello");
        read(first).await;
        let second = send(&setup.service, get());
        let replays = setup.step().await == Step::Replays;
        if replays {
            let second = read(second).await;
            assert_eq!((&*second.text, second.role), ("hello", Some(Role::Replayed)));
            assert!(second.headers.contains_key("age"));
        }
        replays
    })
}

#[test]
fn a_response_is_replayed_as_long_as_it_is_fresh() {
    assert!(replays(&[], 200, &[]));
    assert!(replays(&[], 200, &[("cache-control", "max-age=60")]));
    assert!(!replays(&[], 200, &[("cache-control", "max-age=0")]));
    assert!(!replays(&[], 200, &[("cache-control", "max-age=60"), ("age", "60")]));
    assert!(!replays(&[], 200, &[("cache-control", "private, max-age=60")]));
    assert!(!replays(&[], 500, &[]));
    assert!(!replays(&[("cache-control", "no-cache")], 200, &[]));
    assert!(!replays(&[("authorization", "ada")], 200, &[]));
}

#[test]
fn replay_has_an_age_header() {
    let mut setup = Setup::new(|layer| layer.window(LONG));
    run(async {
        let first = setup.send(get("/a"), Step::Leads).await;
        let headers = [("cache-control", "max-age=600"), ("age", "100")];
        setup.calls.next().await.respond(200, &headers, "hello");
        assert_eq!(read(first).await.headers["age"], "100");
        let replayed = read(setup.send(get("/a"), Step::Replays).await).await;
        let age: u64 = replayed.headers["age"].to_str().unwrap().parse().unwrap();
        assert!((100..200).contains(&age), "{age}");
    });
}

#[test]
fn cached_response_expires_with_the_window() {
    let mut setup = Setup::new(|layer| layer.window(Duration::from_millis(1)));
    run(async {
        let first = setup.send(get("/a"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[], "hello");
        read(first).await;
        tokio::time::sleep(Duration::from_millis(10)).await; // The expiry is under test.
        drop(setup.send(get("/a"), Step::Leads).await);
    });
}

/// A write to another path doesn't invalidate a response with a declared lifetime.
#[test]
fn write_invalidates_cached_responses() {
    let step_after_write = |headers: &[(&str, &str)], written| {
        let mut setup = Setup::new(|layer| layer.window(LONG));
        run(async {
            let first = setup.send(get("/a"), Step::Leads).await;
            setup.calls.next().await.respond(200, headers, "old");
            read(first).await;
            let write = send(&setup.service, request("DELETE", written, &[], ""));
            setup.calls.next().await.respond(204, &[], "");
            read(write).await;
            let _second = send(&setup.service, get("/a"));
            setup.step().await
        })
    };
    let fresh = [("cache-control", "max-age=600")];
    assert_eq!(step_after_write(&[], "/b"), Step::Leads);
    assert_eq!(step_after_write(&fresh, "/a"), Step::Leads);
    // Each layer hashes paths with its own secret, and occasionally two paths share a counter.
    assert!((0..3).any(|_| step_after_write(&fresh, "/b") == Step::Replays));
}

#[test]
fn each_variant_is_cached_separately() {
    let mut setup = Setup::new(|layer| layer.window(LONG));
    run(async {
        for step in [Step::Leads, Step::Replays] {
            for agent in ["phone", "desktop"] {
                let sent =
                    setup.send(request("GET", "/a", &[("user-agent", agent)], ""), step).await;
                if step == Step::Leads {
                    setup.calls.next().await.respond(200, &[("vary", "User-Agent")], agent);
                }
                assert_eq!(read(sent).await.text, agent);
            }
        }
    });
}

/// A response that outgrows the limit is still streamed to its client.
#[test]
fn oversized_response_is_not_cached() {
    let memory = Memory::new(1 << 20);
    let mut setup = Setup::new(|layer| layer.window(LONG).max_body(150_000).memory(memory.clone()));
    run(async {
        let first = setup.send(get("/a"), Step::Leads).await;
        let source = setup.calls.next().await.stream(&[]);
        (0..3).for_each(|_| source.send(vec![b'x'; 100_000]));
        drop(source);
        assert_eq!(read(first).await.text.len(), 300_000);
        drop(setup.send(get("/a"), Step::Leads).await);
    });
    assert_eq!(memory.used(), 0);
}
