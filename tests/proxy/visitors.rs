//! Counts the backend requests when a dozen visitors load one slow page of a site like `WordPress`.

use std::collections::BTreeSet;
use std::io::Write;

use flate2::write::GzEncoder;
use hyper::{Request, Response};

use crate::harness::{Backend, Proxy, Reply, join_all, send_request, spawn_clients};

const VISITORS: usize = 12;

type Headers = Vec<(&'static str, String)>;

/// Guest pages have no caching headers. A plugin starts a session below `/shop/`, so PHP sends
/// `no-store` there.
fn site() -> Backend {
    Backend::start(|nth, request| {
        let header_of = |name| request.headers().get(name).map_or("", |it| it.to_str().unwrap());
        let cookie = |name| header_of("cookie").split("; ").find_map(|it| it.strip_prefix(name));
        let mut response = Response::builder()
            .header("content-type", "text/html; charset=UTF-8")
            .header("vary", "Accept-Encoding");
        let reader = cookie("wordpress_logged_in_5c01=");
        if reader.is_some() {
            response = response.header("cache-control", "no-cache, must-revalidate, max-age=0");
        } else if request.uri().path().starts_with("/shop/") {
            response = response.header("cache-control", "no-store, no-cache, must-revalidate");
            if cookie("PHPSESSID=").is_none() {
                response = response.header("set-cookie", format!("PHPSESSID={nth}; path=/"));
            }
        }
        let language = header_of("accept-language").get(..2).unwrap_or("en");
        let page = format!("{language} for {}", reader.unwrap_or("guests"));
        if !header_of("accept-encoding").contains("gzip") {
            return response.body(page.into()).unwrap();
        }
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(page.as_bytes()).unwrap();
        response.header("content-encoding", "gzip").body(encoder.finish().unwrap().into()).unwrap()
    })
}

fn visit(url: &str, headers: Headers) -> Reply {
    let request = headers.into_iter().fold(Request::get(url), |all, it| all.header(it.0, it.1));
    send_request(request.body(()).unwrap())
}

/// Returns the number of backend requests for these visitors, and each visitor's page.
fn burst(
    site: &Backend,
    proxy: &Proxy,
    path: &str,
    of: fn(usize) -> Headers,
) -> (usize, Vec<Reply>) {
    let (before, url) = (site.seen(), proxy.url(path));
    site.hold();
    let visitors = spawn_clients(VISITORS, move |number| visit(&url, of(number)));
    proxy.steps(VISITORS);
    site.release();
    let replies = join_all(visitors);
    (site.seen() - before, replies)
}

fn backend_requests(flags: &[&str], path: &str, of: fn(usize) -> Headers) -> usize {
    let site = site();
    burst(&site, &Proxy::for_backend(&site, flags), path, of).0
}

fn with_analytics(number: usize) -> Headers {
    vec![("cookie", format!("_ga=GA1.1.{number}.7; _fbp=fb.1.{number}"))]
}

/// Returns the headers of three browsers in two languages, and of a robot that does not accept
/// gzip.
fn mixed(number: usize) -> Headers {
    let language = ["en-US", "de-DE"][number % 2];
    let (agent, accept, languages, codings) = match number / 2 % 3 {
        _ if number == 0 => ("robot", "text/html", language.into(), "identity"),
        0 => (
            "Chrome",
            "text/html,image/avif,*/*;q=0.8",
            format!("{language},en;q=0.9"),
            "gzip, deflate, br, zstd",
        ),
        1 => (
            "Firefox",
            "text/html,application/xml;q=0.9",
            format!("{language},en;q=0.5"),
            "gzip, deflate, br, zstd",
        ),
        _ => ("Safari", "text/html,*/*;q=0.8", language.into(), "gzip, deflate, br"),
    };
    let mut headers = with_analytics(number);
    headers.extend([
        ("user-agent", format!("{agent}/{}", 120 + number % 7)),
        ("accept", accept.into()),
        ("accept-language", languages),
        ("accept-encoding", codings.into()),
        ("referer", format!("https://news.example/{}", number % 11)),
        ("sec-fetch-site", ["none", "cross-site", "same-origin"][number % 3].into()),
    ]);
    headers
        .extend((agent == "Chrome").then(|| ("sec-ch-ua", format!("\"Chrome\";v=\"{number}\""))));
    headers
}

#[test]
fn typical_visitors_cause_one_request_per_language_and_encoding() {
    let site = site();
    let (count, replies) = burst(&site, &Proxy::for_backend(&site, &[]), "/tea/", mixed);
    assert_eq!(count, 3);
    for (number, reply) in replies.iter().enumerate() {
        assert_eq!(reply.body, [b"en for guests", b"de for guests"][number % 2]);
    }
}

#[test]
fn cdn_headers_do_not_prevent_coalescing() {
    let via_cdn = |number| {
        let mut headers = mixed(number);
        headers[0].1 = format!("{}; __cf_bm={number}; AWSALB={number}", headers[0].1);
        let added = ["cf-ray", "cf-connecting-ip", "x-forwarded-for", "x-amz-cf-id", "x-azure-ref"];
        headers.extend(added.map(|name| (name, number.to_string())));
        headers
    };
    assert_eq!(backend_requests(&["--coalesce", "get,head"], "/tea/", via_cdn), 3);
}

#[test]
fn sessions_and_consent_dont_count_on_public_pages() {
    let visitor =
        |number| vec![("cookie", format!("PHPSESSID=s{number}; OptanonConsent={number}"))];
    assert_eq!(backend_requests(&["--public", "/shop/*"], "/shop/tea", visitor), 1);
    assert_eq!(backend_requests(&["--public", "/blog/*"], "/shop/tea", visitor), VISITORS);
}

/// The result must not depend on which visitor arrives first.
#[test]
fn public_page_leaks_no_session_or_member_page() {
    let visitor = |number| match number {
        0..3 => vec![],
        3..6 => {
            vec![("cookie", format!("PHPSESSID=s{number}; wordpress_logged_in_5c01={number}"))]
        }
        _ => vec![("cookie", format!("PHPSESSID=s{number}"))],
    };
    let site = site();
    let proxy = Proxy::for_backend(&site, &["--public", "/shop/*"]);
    let (_, replies) = burst(&site, &proxy, "/shop/tea", visitor);
    let sessions = replies.iter().map(|reply| reply.header("set-cookie"));
    let sessions: Vec<_> = sessions.filter(|it| !it.is_empty()).collect();
    assert_eq!(sessions.iter().collect::<BTreeSet<_>>().len(), sessions.len());
    for (number, reply) in replies.iter().enumerate() {
        let reader = if (3..6).contains(&number) { number.to_string() } else { "guests".into() };
        assert_eq!(reply.body, format!("en for {reader}").as_bytes());
        assert!(number < 3 || reply.header("set-cookie").is_empty());
    }
}

#[test]
fn ignored_login_cookie_leaks_no_page_and_is_logged() {
    let shop = Backend::start(|_, request| {
        Response::new(request.headers()["cookie"].as_bytes().to_vec().into())
    });
    let proxy = Proxy::for_backend(&shop, &["--ignore-cookie", "connect.sid"]);
    proxy.wait_for(|line| {
        line.starts_with("WARN: --ignore-cookie connect.sid: this may identify the user")
    });
    let customer = |number| vec![("cookie", format!("connect.sid={number}"))];
    for (number, reply) in burst(&shop, &proxy, "/basket", customer).1.iter().enumerate() {
        assert_eq!(reply.body, format!("connect.sid={number}").as_bytes());
    }
    proxy.wait_for(|line| {
        line.contains("not joined: GET /basket: the response may depend on ignored cookies")
    });
}

#[test]
fn explain_logs_differing_names_without_values() {
    let site = Backend::held();
    let proxy = Proxy::quiet(&["--backend", &site.url, "--explain"]);
    let url = proxy.url("/tea");
    let visitors = spawn_clients(2, move |number| {
        let cookies = format!("_ga={number}; theme=dark; sid=secret{number}");
        visit(
            &format!("{url}?page={number}"),
            vec![("cookie", cookies), ("referer", number.to_string())],
        )
    });
    proxy.wait_for_line(
        "DEBUG: not joined: GET /tea: it differs from a request in flight in cookie sid, parameter page",
    );
    site.release();
    join_all(visitors);
}
