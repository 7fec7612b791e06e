//! Tests that an HTML page is shared only if it is known to contain no idempotency key.

use std::io::Write;
use std::sync::Arc;

use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use onceflight::layers::{Memory, Step};
use tokio::sync::Semaphore;

use crate::coalesce::{Setup, send_identical};
use crate::support::{MAX_WAIT, TestBody, get, next_chunk, read, request, run, send};

const HTML: (&str, &str) = ("content-type", "text/html");
const BROTLI: (&str, &str) = ("content-encoding", "br");
const FORM: &str = "<input name=idempotency_key value=4f2c>";

/// Returns a layer with a window, and a semaphore whose permits each end one wait with a timeout.
fn impatient() -> (Setup, Arc<Semaphore>) {
    let ends = Arc::new(Semaphore::new(0));
    let permits = Arc::clone(&ends);
    let timeout_future = move || {
        let permits = Arc::clone(&permits);
        async move { permits.acquire().await.unwrap().forget() }
    };
    (Setup::new(|layer| layer.window(MAX_WAIT).patience(timeout_future)), ends)
}

fn browser() -> http::Request<TestBody> {
    request("GET", "/a", &[("accept-encoding", "gzip, br")], "")
}

#[test]
fn brotli_page_is_requested_again_with_gzip() {
    for obeys in [true, false] {
        let mut setup = Setup::new(|layer| layer);
        run(async {
            let ada = setup.send(browser(), Step::Leads).await;
            let bob = setup.send(browser(), Step::Waits).await;
            let eve = setup.send(browser(), Step::Waits).await;
            let call = setup.calls.next().await;
            assert_eq!(call.head.headers["accept-encoding"], "gzip, br");
            call.respond(200, &[HTML, BROTLI], "ada's");
            assert_eq!(read(ada).await.text, "ada's");
            assert_eq!([setup.step().await, setup.step().await], [Step::Leads, Step::Waits]);
            let call = setup.calls.next().await;
            assert_eq!(call.head.headers["accept-encoding"], "gzip");
            call.respond(200, if obeys { &[HTML] } else { &[HTML, BROTLI] }, "tea");
            if !obeys {
                assert_eq!(setup.step().await, Step::Alone);
                setup.calls.next().await.respond(200, &[], "own");
            }
            let mut texts = [read(bob).await.text, read(eve).await.text];
            texts.sort();
            assert_eq!(texts, [if obeys { "tea" } else { "own" }, "tea"]);
        });
    }
}

#[test]
fn brotli_page_is_not_cached_but_the_next_page_is() {
    let mut setup = Setup::new(|layer| layer.window(MAX_WAIT));
    run(async {
        for (asked, response_headers) in [("gzip, br", &[HTML, BROTLI][..]), ("gzip", &[HTML])] {
            let sent = setup.send(browser(), Step::Leads).await;
            let call = setup.calls.next().await;
            assert_eq!(call.head.headers["accept-encoding"], asked);
            call.respond(200, response_headers, asked);
            read(sent).await;
        }
        assert_eq!(read(setup.send(browser(), Step::Replays).await).await.text, "gzip");
    });
}

#[test]
fn page_that_outlasts_the_timeout_is_not_shared() {
    let (mut setup, ends) = impatient();
    run(async {
        let [ada, bob] = send_identical(&mut setup, 2).await.try_into().unwrap();
        let source = setup.calls.next().await.stream(&[HTML]);
        source.send("<html>");
        let mut ada = ada.await.unwrap().unwrap().into_body();
        assert_eq!(next_chunk(&mut ada).await.unwrap().unwrap(), "<html>");
        ends.add_permits(1);
        setup.expect_bypass(bob).await;
        source.send(FORM);
        assert_eq!(next_chunk(&mut ada).await.unwrap().unwrap(), FORM);
    });
}

/// The page never ends, and the first visitor reads nothing during the search.
#[test]
fn search_stops_at_a_key_or_limit_without_affecting_the_sender() {
    let (long, ample) = ("tea".repeat(1000), 1 << 20);
    for (text, max_body, memory) in [(FORM, ample, ample), (&long, 4000, ample), (&long, ample, 0)]
    {
        let mut setup = Setup::new(|layer| {
            layer.max_body(max_body).memory(Memory::new(memory)).patience(std::future::pending)
        });
        run(async {
            let [ada, bob] = send_identical(&mut setup, 2).await.try_into().unwrap();
            let source = setup.calls.next().await.stream(&[HTML]);
            (0..3).for_each(|_| source.send(text.to_owned()));
            setup.expect_bypass(bob).await;
            drop(source);
            assert_eq!(read(ada).await.text, text.repeat(3));
        });
    }
}

#[test]
fn error_page_that_names_a_key_does_not_stop_coalescing() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let [_ada, bob] = send_identical(&mut setup, 2).await.try_into().unwrap();
        setup.calls.next().await.respond(500, &[HTML], "KeyError: idempotency_key");
        setup.expect_bypass(bob).await;
        send_identical(&mut setup, 2).await;
    });
}

#[test]
fn a_leader_takes_its_own_response_while_it_searches_an_earlier_one() {
    let (mut setup, ends) = impatient();
    run(async {
        let [ada, bob] = send_identical(&mut setup, 2).await.try_into().unwrap();
        let first = setup.calls.next().await;
        ends.add_permits(1);
        assert_eq!(setup.step().await, Step::Leads);
        let second = setup.calls.next().await;
        let _source = first.stream(&[HTML]);
        let _ada = ada.await.unwrap();
        second.respond(200, &[HTML], "bob's");
        assert_eq!(read(bob).await.text, "bob's");
    });
}

/// Two joined visitors search each page, which arrives byte by byte, with and without gzip.
#[test]
fn documented_script_is_shared_unless_it_contains_a_key() {
    let script = include_str!("../../examples/form_key.js").replace('\n', "\r\n\t");
    let pages = [
        (script.clone(), true),
        (script.replace(": orderKey,", ": \"4f2c\","), false),
        (script.replace("??= draw()", "??= \"4f2c\""), false),
        (script + FORM, false),
    ];
    for (page, is_shared) in pages {
        let mut zipping = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        zipping.write_all(page.as_bytes()).unwrap();
        for (coding, bytes) in [("gzip", zipping.finish().unwrap()), ("identity", page.into())] {
            let mut setup = Setup::new(|layer| layer);
            run(async {
                let ask = || request("GET", "/a", &[("accept-encoding", "gzip, identity")], "");
                let _ada = setup.send(ask(), Step::Leads).await;
                let _bob = setup.send(ask(), Step::Waits).await;
                let eve = setup.send(ask(), Step::Waits).await;
                let source = setup.calls.next().await.stream(&[HTML, ("content-encoding", coding)]);
                for byte in &bytes {
                    source.send(vec![*byte]);
                }
                drop(source);
                if is_shared {
                    let body = eve.await.unwrap().unwrap().into_body();
                    assert_eq!(body.collect().await.unwrap().to_bytes(), bytes);
                } else {
                    assert_eq!([setup.step().await, setup.step().await], [Step::Alone; 2]);
                }
            });
        }
    }
}

/// The response is cached under a different key than its request had.
#[test]
fn write_invalidates_a_cached_variant() {
    let mut setup = Setup::new(|layer| layer.window(MAX_WAIT * 2));
    run(async {
        let first = setup.send(get("/a"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[("vary", "User-Agent")], "old");
        read(first).await;
        let write = send(&setup.service, request("POST", "/b", &[], "tea"));
        setup.calls.next().await.respond(200, &[], "");
        read(write).await;
        let second = send(&setup.service, get("/a"));
        setup.calls.next().await.respond(200, &[], "new");
        assert_eq!(read(second).await.text, "new");
    });
}
