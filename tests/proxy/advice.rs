//! The settings that `--observe` suggests, and the recipes.

use std::fs;

use hyper::{Request, Response};

use crate::harness::{
    Backend, Proxy, Scratch, Steps, get, join_all, run, send_request, spawn_clients,
};

const OBSERVE: [&str; 3] = ["--observe", "--admin", "127.0.0.1:0"];

/// Starts a backend whose pages each have a new nonce. `/basket` shows the session, and `/list`
/// shows its query.
fn shop() -> Backend {
    Backend::start(|nth, request| {
        let cookies = request.headers().get("cookie").map_or("", |it| it.to_str().unwrap());
        let token = format!("<input type=hidden name=check value=\"{nth:08}\">");
        let response = Response::builder().header("content-type", "text/html");
        let (response, text) = match request.uri().path() {
            "/login" => (response.header("set-cookie", "member=1"), ""),
            "/account" => (response.header("cache-control", "private"), ""),
            "/basket" => (response, cookies),
            "/form" => (response.header("cache-control", "no-store"), &*token),
            "/list" => (response, request.uri().query().unwrap()),
            path => (response.header("cache-control", "no-store"), path),
        };
        response
            .body(format!("<script nonce=\"{nth:08}\"></script><h1>{text}</h1>").into())
            .unwrap()
    })
}

/// Sends six concurrent visitors, and then each of them again. `N` in the target and the cookies is
/// replaced with the visitor's number.
fn visit(shop: &Backend, proxy: &Proxy, target: &str, cookies: &'static str) {
    let url = proxy.url(target);
    let one = move |number: usize| {
        let [url, cookies] = [&url, cookies].map(|it| it.replace("=N", &format!("={number}")));
        send_request(Request::get(url).header("cookie", cookies).body(()).unwrap())
    };
    let before = shop.seen();
    shop.hold();
    let visitors = spawn_clients(6, one.clone());
    shop.wait_for(before + 6);
    shop.release();
    join_all(visitors);
    (0..6).for_each(|number| drop(one(number)));
}

fn settings(proxy: &Proxy) -> String {
    String::from_utf8(get(&proxy.admin_url("/settings")).body).unwrap()
}

fn flags(settings: &str) -> Vec<&str> {
    settings.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

#[test]
fn advice_names_irrelevant_differences_and_works() {
    let shop = shop();
    let mut proxy = Proxy::for_backend(&shop, &OBSERVE);
    for target in ["/blog/tea", "/blog/milk?from=N", "/basket"] {
        visit(&shop, &proxy, target, "visits=N");
    }
    visit(&shop, &proxy, "/list?page=N", "");
    let settings = settings(&proxy);
    assert_eq!(
        flags(&settings),
        ["public /blog/*", "ignore-cookie visits", "ignore-parameter from"],
        "{settings}"
    );
    for figures in [
        "# 10 requests not coalesced; response pairs: 22 equal, 0 different\npublic",
        "# parameter page: 5 requests not coalesced; response pairs: 0 equal, 11 different\n# Must be compared",
    ] {
        assert!(settings.contains(figures), "{settings}");
    }
    proxy.signal("TERM");
    assert!(proxy.end().1.contains(&"public /blog/*".into()));

    let scratch = Scratch::new();
    fs::write(scratch.file(), settings).unwrap();
    let proxy = Proxy::for_backend(&shop, &["--config", &scratch.file()]);
    let (url, before) = (proxy.url("/blog/sugar"), shop.seen());
    shop.hold();
    let visitors = spawn_clients(6, move |it| {
        send_request(Request::get(&url).header("cookie", format!("visits={it}")).body(()).unwrap())
    });
    assert_eq!(proxy.steps(6), Steps { leads: 1, waits: 5, replays: 0, alone: 0 });
    shop.release();
    join_all(visitors);
    assert_eq!(shop.seen(), before + 1);
}

#[test]
fn login_and_private_cookies_are_never_advised() {
    let shop = shop();
    let proxy = Proxy::for_backend(&shop, &OBSERVE);
    send_request(Request::post(proxy.url("/login")).body("ada").unwrap());
    send_request(
        Request::get(proxy.url("/account")).header("cookie", "PHPSESSID=7").body(()).unwrap(),
    );
    for cookies in ["member=N", "PHPSESSID=N", "OptanonAlertBoxClosed=N"] {
        visit(&shop, &proxy, "/news", cookies);
    }
    let settings = settings(&proxy);
    assert!(
        !settings.contains("ignore-cookie") && settings.contains("a login cookie"),
        "{settings}"
    );
    // `public` alone would ignore this cookie, so the advice must count it.
    assert!(flags(&settings).ends_with(&["public /news", "count-cookie PHPSESSID"]), "{settings}");
}

#[test]
fn no_page_is_advised_that_may_differ_between_visitors() {
    let shop = shop();
    for (more, target) in [
        (&[][..], "/form"),
        (&[], "/index.php?page=blog"),
        (&["--recipe", "express"], "/basket"),
        (&["--recipe", "express"], "/news"),
    ] {
        let proxy = Proxy::for_backend(&shop, &[&OBSERVE, more].concat());
        visit(&shop, &proxy, target, "connect.sid=N");
        visit(&shop, &proxy, target, "connect.sid=1; theme=N");
        assert!(!settings(&proxy).contains("\npublic"), "{}", settings(&proxy));
    }
}

#[test]
fn advice_reports_the_cost_of_writes_by_route() {
    let shop = Backend::held();
    let proxy = Proxy::for_backend(&shop, &OBSERVE);
    let (write, url) = (proxy.url("/collect/7"), proxy.url("/news"));
    let writer =
        spawn_clients(1, move |_| send_request(Request::post(&write).body("click").unwrap()));
    shop.wait_for(1);
    let read = move |_| get(&url);
    let mut readers = spawn_clients(1, read.clone());
    shop.wait_for(2);
    shop.release_first(1);
    join_all(writer);
    readers.extend(spawn_clients(1, read));
    shop.wait_for(3);
    shop.release();
    join_all(readers);
    let advice = "# POST /collect/* kept 1 requests from being coalesced. If it changes no page, add:\n# ignore-writes /collect/*\n";
    assert!(settings(&proxy).ends_with(advice), "{}", settings(&proxy));
}

#[test]
fn recipe_is_selected_by_name() {
    let check = |name| run(&["proxy", "--check", "--backend", "unix:/a", "--recipe", name]);
    let printed = String::from_utf8(check("joomla").stderr).unwrap();
    let names = printed.split_once("expected one of ").unwrap().1.lines().next().unwrap();
    assert_eq!(names, "wordpress, mediawiki, drupal, django, rails, laravel, express, php");
    for name in names.split(", ").chain(["WooCommerce"]) {
        let output = check(name);
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && printed.contains("the recipe sets --"), "{printed}");
    }
}
