//! Tests requests that differ in browser headers, analytics or ignored names. They share a response
//! unless it depends on those parts.

use std::io::Write;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use flate2::write::GzEncoder;
use http::Request;
use onceflight::layers::{CoalesceLayer, Identity, Step};

use crate::coalesce::{Sent, Setup};
use crate::support::{MAX_WAIT, TestBody, next_chunk, read, request, run};

fn visit(url: &str, cookies: &str) -> Request<TestBody> {
    request("GET", url, &[("cookie", cookies)], "")
}

/// Sends two requests with different analytics and these extra cookies. The first one leads.
async fn two_visitors(setup: &mut Setup, cookies: [&str; 2]) -> [Sent; 2] {
    let [of_ada, of_bob] = cookies;
    let ada = visit("/a?page=2&utm_source=mail", &format!("_ga=GA1.1.1; consent=all{of_ada}"));
    let bob = visit("/a?page=2&gclid=7", &format!("consent=all; _ga=GA1.1.2; _ga_X1=GS1{of_bob}"));
    [setup.send(ada, Step::Leads).await, setup.send(bob, Step::Waits).await]
}

const VISITS: [&str; 2] = ["; visits=1", "; visits=2"];

/// Returns a layer that ignores the cookie `visits`.
fn ignoring_visits() -> Setup {
    let mut identity = Identity::default();
    identity.ignore_cookie("visits");
    Setup::new(|layer| layer.identity(identity))
}

#[test]
fn visitors_with_different_analytics_share_a_page() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let all = two_visitors(&mut setup, [""; 2]).await;
        for (url, cookies) in
            [("/a?page=2", "consent=none"), ("/a?page=3", "consent=all"), ("/a", "")]
        {
            drop(setup.send(visit(url, cookies), Step::Leads).await);
        }
        // Django and Flask send this header with every page that reads the session.
        setup.calls.next().await.respond(200, &[("vary", "Cookie")], "hello");
        for pending in all {
            assert_eq!(read(pending).await.text, "hello");
        }
    });
}

/// Requests with equal values still share a response, and later ones no longer wait for the wrong
/// variant.
#[test]
fn dependent_response_is_shared_only_between_equal_requests() {
    for (status, header) in
        [(200, ("vary", "Accept, Cookie")), (302, ("location", "https://a/?utm_source=mail"))]
    {
        let mut setup = ignoring_visits();
        run(async {
            let [ada, bob] = two_visitors(&mut setup, VISITS).await;
            setup.calls.next().await.respond(status, &[header], "ada's");
            assert_eq!(setup.step().await, Step::Leads, "{header:?}");
            let same = visit("/a?page=2&gclid=7", "consent=all; _ga=GA1.1.2; _ga_X1=GS1; visits=2");
            let same = setup.send(same, Step::Waits).await;
            let other =
                setup.send(visit("/a?page=2&gclid=8", "consent=all; visits=3"), Step::Leads).await;
            setup.calls.next().await.respond(status, &[header], "bob's");
            setup.calls.next().await.respond(status, &[header], "another's");
            for (pending, text) in
                [(ada, "ada's"), (bob, "bob's"), (same, "bob's"), (other, "another's")]
            {
                assert_eq!(read(pending).await.text, text, "{header:?}");
            }
        });
    }
}

/// Bob must get his own page even if he is the only reader left.
#[test]
fn dependent_response_is_not_passed_on_if_its_sender_left() {
    for header in [("vary", "Cookie"), ("location", "https://a/?utm_source=mail")] {
        let mut setup = ignoring_visits();
        run(async {
            let [ada, bob] = two_visitors(&mut setup, VISITS).await;
            ada.abort();
            assert!(ada.await.unwrap_err().is_cancelled());
            setup.calls.next().await.respond(302, &[header], "ada's");
            assert_eq!(setup.step().await, Step::Leads, "{header:?}");
            setup.calls.next().await.respond(302, &[header], "bob's");
            assert_eq!(read(bob).await.text, "bob's", "{header:?}");
        });
    }
}

#[test]
fn rules_override_which_names_are_compared() {
    let mut identity = Identity::default();
    identity.count_cookie("_ga*");
    identity.ignore_cookie("visits");
    identity.count_parameter("utm_source");
    identity.ignore_parameter("ab_*");
    let mut setup = Setup::new(|layer| layer.identity(identity));
    run(async {
        for (url, cookies, step) in [
            ("/a", "visits=1", Step::Leads),
            ("/a?ab_test=1&utm_medium=mail", "visits=2", Step::Waits),
            ("/a?utm_source=mail", "", Step::Leads),
            ("/a", "_ga=1", Step::Leads),
        ] {
            std::mem::forget(setup.send(visit(url, cookies), step).await);
        }
    });
}

/// The old rules' closures must be dropped outside the lock.
#[test]
fn replaced_rules_may_call_the_layer_on_drop() {
    struct CallsLayerOnDrop(CoalesceLayer, Sender<()>);
    impl Drop for CallsLayerOnDrop {
        fn drop(&mut self) {
            self.0.identity_now();
            self.1.send(()).unwrap();
        }
    }
    let layer = CoalesceLayer::new();
    let (sender, gone) = channel();
    let last = CallsLayerOnDrop(layer.clone(), sender);
    let mut identity = Identity::default();
    identity.add(move |_| {
        let _until_it_goes = &last;
        Vec::new()
    });
    layer.replace_identity(identity);
    std::thread::spawn(move || layer.replace_identity(Identity::default()));
    gone.recv_timeout(MAX_WAIT).expect("the rules are gone");
}

/// A visitor must see the cart that they have just filled, although their analytics cookie changes
/// with each click.
#[test]
fn visitor_reads_their_own_write() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let before = setup.send(visit("/cart", "sid=ada; _ga=1"), Step::Leads).await;
        let _call = setup.calls.next().await;
        let order = request("POST", "/orders", &[("cookie", "sid=ada; _ga=2")], "");
        let ordered = crate::support::send(&setup.service, order);
        setup.calls.next().await.respond(200, &[], "");
        read(ordered).await;
        drop(setup.send(visit("/cart", "sid=ada; _ga=3"), Step::Leads).await);
        drop(before);
    });
}

/// Eve's URL equals Ada's apart from the analytics parameter, which the redirect contains.
#[test]
fn cached_redirect_requires_equal_parameters() {
    let mut setup = Setup::new(|layer| layer.window(Duration::from_secs(600)));
    run(async {
        let ada = setup.send(visit("/a?utm_source=ada", ""), Step::Leads).await;
        let headers = [("location", "/b?utm_source=ada"), ("cache-control", "max-age=600")];
        setup.calls.next().await.respond(302, &headers, "ada's");
        read(ada).await;
        let eve = setup.send(visit("/a", ""), Step::Leads).await;
        setup.calls.next().await.respond(302, &[], "eve's");
        assert_eq!(read(eve).await.text, "eve's");
    });
}

type Headers<'h> = &'h [(&'h str, &'h str)];

/// Returns whether Bob, who has joined Ada's request, gets her response. Otherwise he leads next.
fn shares(
    identity: &Identity,
    [ada, bob]: [Headers; 2],
    status: u16,
    response_headers: Headers,
    page: &[u8],
) -> bool {
    let mut setup = Setup::new(|layer| layer.identity(identity.clone()));
    run(async {
        let _ada = setup.send(request("GET", "/blog/tea", ada, ""), Step::Leads).await;
        let mut bob = setup.send(request("GET", "/blog/tea", bob, ""), Step::Waits).await;
        setup.calls.next().await.respond(status, response_headers, page.to_vec());
        tokio::select! {
            pending = &mut bob => pending.unwrap().is_ok(),
            _ = setup.step() => false,
        }
    })
}

#[test]
fn browser_and_gateway_headers_matter_only_for_dependent_responses() {
    let agents = ("user-agent", "Firefox", "Chrome");
    let referrers = ("referer", "https://a.example/", "https://b.example/");
    let rays = ("cf-ray", "1", "2");
    let types = ("accept", "text/html,*/*;q=0.8", "text/html,image/avif");
    let codings = ("accept-encoding", "gzip, br, zstd", "gzip, br");
    let weights = ("accept-language", "en-US,en;q=0.9", "en-US,en;q=0.5");
    let fallbacks = ("accept-language", "fr-CH,de;q=0.9", "fr-CH,en;q=0.9");
    let by_language = ("vary", "Accept-Language");
    let cases: [(_, u16, Headers, bool); 21] = [
        (agents, 200, &[], true),
        (agents, 404, &[], true),
        (agents, 200, &[("vary", "Referer")], true),
        (agents, 200, &[("vary", "Accept-Encoding, User-Agent")], false),
        (agents, 403, &[], false),
        (referrers, 200, &[], true),
        (referrers, 302, &[("location", "https://a.example/")], false),
        (rays, 200, &[], true),
        (rays, 301, &[("location", "/b")], true),
        (rays, 429, &[], false),
        (types, 200, &[("content-type", "text/html; charset=utf-8")], true),
        (types, 200, &[("content-type", "text/html"), ("vary", "Accept")], false),
        (types, 200, &[("content-type", "application/json")], false),
        (codings, 200, &[("content-encoding", "br"), ("vary", "Accept-Encoding")], true),
        (codings, 200, &[("content-encoding", "zstd")], false),
        (weights, 200, &[by_language], true),
        (fallbacks, 200, &[], true),
        (fallbacks, 200, &[by_language], false),
        (fallbacks, 200, &[by_language, ("content-language", "fr")], true),
        (fallbacks, 200, &[("content-language", "de")], false),
        (fallbacks, 200, &[("content-language", "it")], false),
    ];
    for ((name, ada, bob), status, response_headers, expected) in cases {
        let visitors: [Headers; 2] = [&[(name, ada)], &[(name, bob)]];
        let is_shared = shares(&Identity::default(), visitors, status, response_headers, b"");
        assert_eq!(is_shared, expected, "{name} {status} {response_headers:?}");
    }
}

/// These names resemble those of browser and gateway headers, which are not compared.
#[test]
fn gateway_authentication_headers_are_compared() {
    let mut setup = Setup::new(|layer| layer);
    run(async {
        for name in
            ["cf-access-jwt-assertion", "x-amzn-oidc-data", "sec-username", "x-forwarded-user"]
        {
            for user in ["ada", "bob"] {
                drop(setup.send(request("GET", "/a", &[(name, user)], ""), Step::Leads).await);
            }
        }
    });
}

#[test]
fn vary_sends_one_request_per_variant() {
    const AGENTS: [&str; 6] = ["a", "a", "b", "b", "c", "c"];
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let mut all = Vec::new();
        for (number, agent) in AGENTS.into_iter().enumerate() {
            let headers = [("user-agent", agent), ("referer", &*number.to_string())];
            let step = if number == 0 { Step::Leads } else { Step::Waits };
            all.push(setup.send(request("GET", "/a", &headers, ""), step).await);
        }
        for _ in 0..3 {
            let call = setup.calls.next().await;
            let agent = call.head.headers["user-agent"].as_bytes().to_vec();
            let is_first = agent == b"a";
            call.respond(200, &[("vary", "User-Agent")], agent);
            for _ in 0..if is_first { 4 } else { 0 } {
                setup.step().await;
            }
        }
        for (pending, agent) in all.into_iter().zip(AGENTS) {
            assert_eq!(read(pending).await.text, agent);
        }
        assert!(setup.calls.is_empty());
    });
}

#[test]
fn ignored_names_are_compared_unless_the_response_is_public() {
    let mut identity = Identity::default();
    identity.ignore_cookie("sid");
    identity.ignore("x-auth-token".parse().unwrap()).unwrap();
    let cases: [(Headers, bool); 6] = [
        (&[], false),
        (&[("cache-control", "max-age=60")], false),
        (&[("cache-control", "public, max-age=0")], false),
        (&[("cache-control", "public, max-age=60"), ("vary", "Cookie, X-Auth-Token")], false),
        (&[("cache-control", "public")], true),
        (&[("cache-control", "max-age=0, s-maxage=60")], true),
    ];
    for (response_headers, expected) in cases {
        for name in ["cookie", "x-auth-token"] {
            let (ada, bob): (Headers, Headers) = (&[(name, "sid=ada")], &[(name, "sid=bob")]);
            for visitors in [[ada, bob], [ada, &[]], [&[], bob]] {
                assert_eq!(
                    shares(&identity, visitors, 200, response_headers, b""),
                    expected,
                    "{visitors:?} {response_headers:?}"
                );
            }
        }
    }
}

#[test]
fn public_path_overrides_only_no_store_and_no_cache() {
    const FORM: &[u8] = br#"<input type="hidden" name="idempotency_key" value="4f2c81">"#;
    let zipped = |page| {
        let mut zipping = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        zipping.write_all(page).unwrap();
        zipping.finish().unwrap()
    };
    let mut identity = Identity::default();
    identity.public("/blog/*");
    let no_store = ("cache-control", "no-store, no-cache, must-revalidate");
    let gzip = ("content-encoding", "gzip");
    let cases: [(u16, Headers, &[u8], bool); 12] = [
        (200, &[], b"tea", true),
        (200, &[no_store], b"tea", true),
        (200, &[no_store, gzip], &zipped(b"tea"), true),
        (200, &[no_store], FORM, false),
        (200, &[], FORM, false),
        (200, &[("cache-control", "public")], FORM, false),
        (200, &[no_store, gzip], &zipped(FORM), false),
        (200, &[no_store, ("content-encoding", "br")], b"tea", false),
        (200, &[no_store, ("set-cookie", "PHPSESSID=new")], b"tea", false),
        (200, &[no_store, ("vary", "Cookie")], b"tea", false),
        (200, &[("cache-control", "no-store, private")], b"tea", false),
        (302, &[no_store, ("location", "/login")], b"", false),
    ];
    let visitors = ["PHPSESSID=1; OptanonConsent=a", "PHPSESSID=2; OptanonConsent=b"]
        .map(|cookies| [("cookie", cookies), ("accept-encoding", "gzip, br")]);
    for (status, response_headers, page, expected) in cases {
        let is_shared =
            shares(&identity, [&visitors[0], &visitors[1]], status, response_headers, page);
        assert_eq!(is_shared, expected, "{status} {response_headers:?} {}", page.escape_ascii());
    }
}

#[test]
fn order_of_headers_does_not_matter() {
    let ada = [("accept", "text/html"), ("accept-language", "de")];
    let bob = [ada[1], ada[0]];
    let mut setup = Setup::new(|layer| layer);
    run(async {
        let _ada = setup.send(request("GET", "/a", &ada, ""), Step::Leads).await;
        let bob = setup.send(request("GET", "/a", &bob, ""), Step::Waits).await;
        setup.calls.next().await.respond(200, &[("vary", "Accept, Accept-Language")], "hello");
        assert_eq!(read(bob).await.text, "hello");
    });
}

/// A page may set a cookie for a new visitor, and still be shareable among the others.
#[test]
fn followers_share_a_retry_after_the_private_page_of_another_visitor() {
    let mut setup = ignoring_visits();
    run(async {
        let ada = setup.send(visit("/a", "visits=1"), Step::Leads).await;
        let first = setup.send(visit("/a", "visits=2"), Step::Waits).await;
        let second = setup.send(visit("/a", "visits=2"), Step::Waits).await;
        setup.calls.next().await.respond(200, &[("set-cookie", "sid=ada")], "ada's");
        assert_eq!([setup.step().await, setup.step().await], [Step::Leads, Step::Waits]);
        setup.calls.next().await.respond(200, &[], "shared");
        for (pending, text) in [(ada, "ada's"), (first, "shared"), (second, "shared")] {
            assert_eq!(read(pending).await.text, text);
        }
    });
}

#[test]
fn sessions_are_separated_after_two_private_pages() {
    let mut setup = ignoring_visits();
    run(async {
        for (member, step) in [("visits=ada", Step::Waits), ("visits=bob", Step::Leads)] {
            let sent = setup.send(visit("/a", member), Step::Leads).await;
            setup.calls.next().await.respond(200, &[("cache-control", "private")], "");
            read(sent).await;
            let first = setup.send(visit("/a", "visits=1"), Step::Leads).await;
            let _call = setup.calls.next().await;
            for guest in [setup.send(visit("/a", "visits=2"), step).await, first] {
                guest.abort();
                assert!(guest.await.is_err());
            }
        }
    });
}

#[test]
fn public_path_ignores_only_the_php_session() {
    let mut identity = Identity::default();
    identity.public("/blog/*");
    let mut setup = Setup::new(|layer| layer.identity(identity));
    run(async {
        for (url, name) in
            [("/blog/tea", "logged_in"), ("/basket", "PHPSESSID"), ("/blog/../basket", "PHPSESSID")]
        {
            for user in ["ada", "bob"] {
                drop(setup.send(visit(url, &format!("{name}={user}")), Step::Leads).await);
            }
        }
    });
}

/// Writes can't be separated after the response, because only one order would have been executed.
#[test]
fn ignored_cookie_still_separates_writes() {
    let mut identity = Identity::default();
    identity.ignore_cookie("sid");
    identity.coalesce([http::Method::POST]);
    let mut setup = Setup::new(|layer| layer.identity(identity));
    run(async {
        for cookie in ["sid=ada", "sid=bob"] {
            drop(
                setup.send(request("POST", "/a", &[("cookie", cookie)], "tea"), Step::Leads).await,
            );
        }
    });
}

/// Otherwise the second request would retry the first one's fetch forever.
#[test]
fn a_cookie_and_a_parameter_with_the_same_text_are_different() {
    let mut identity = Identity::default();
    identity.ignore_cookie("ref");
    identity.ignore_parameter("ref");
    let mut setup = Setup::new(|layer| layer.identity(identity).window(Duration::from_secs(3600)));
    run(async {
        let first = setup.send(visit("/a?ref=x", ""), Step::Leads).await;
        setup.calls.next().await.respond(200, &[], "by parameter");
        read(first).await;
        let second = setup.send(visit("/a", "ref=x"), Step::Leads).await;
        setup.calls.next().await.respond(200, &[], "by cookie");
        assert_eq!(read(second).await.text, "by cookie");
    });
}

/// The key's name arrives late, split across two chunks. The sender still gets each chunk
/// immediately.
#[test]
fn page_with_a_key_goes_only_to_its_sender() {
    let pages =
        [("ency_key value=4f2c>", false), ("ency-Key\": draw()", false), ("ent tea>", true)];
    for (rest, is_shared) in pages {
        let mut setup = Setup::new(|layer| layer.window(MAX_WAIT));
        run(async {
            let [ada, bob] = two_visitors(&mut setup, ["", ""]).await;
            let source =
                setup.calls.next().await.stream(&[("content-type", "text/html; charset=utf-8")]);
            let mut ada = ada.await.unwrap().unwrap().into_body();
            for text in ["<input name=idempot", rest] {
                source.send(text);
                assert_eq!(next_chunk(&mut ada).await.unwrap().unwrap(), text);
            }
            drop(source);
            if !is_shared {
                assert_eq!(setup.step().await, Step::Alone);
                setup.calls.next().await.respond(200, &[], "his own");
            }
            let expected = if is_shared { "<input name=idempotent tea>" } else { "his own" };
            assert_eq!(read(bob).await.text, expected);
            let step = if is_shared { Step::Replays } else { Step::Alone };
            drop(setup.send(visit("/a?page=2", "consent=all"), step).await);
        });
    }
}
