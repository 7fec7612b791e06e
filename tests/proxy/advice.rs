//! The settings that `--observe` writes, and those of recipes.

use std::fs;

use hyper::{Request, Response};

use crate::harness::{Backend, Proxy, Scratch, all, ask, crowd, get, run};

const OBSERVE: [&str; 3] = ["--observe", "--admin", "127.0.0.1:0"];

/// Each page has a new nonce. The basket shows the session, and a list its page.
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
        ask(Request::get(url).header("cookie", cookies).body(()).unwrap())
    };
    let before = shop.seen();
    shop.hold();
    let visitors = crowd(6, one.clone());
    shop.wait_for(before + 6);
    shop.release();
    all(visitors);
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
    let mut proxy = Proxy::before(&shop, &OBSERVE);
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
    let proxy = Proxy::before(&shop, &["--config", &scratch.file()]);
    let (url, before) = (proxy.url("/blog/sugar"), shop.seen());
    shop.hold();
    let visitors = crowd(6, move |it| {
        ask(Request::get(&url).header("cookie", format!("visits={it}")).body(()).unwrap())
    });
    assert_eq!(proxy.steps(6), (1, 5, 0, 0));
    shop.release();
    all(visitors);
    assert_eq!(shop.seen(), before + 1);
}

#[test]
fn login_and_private_cookies_are_never_advised() {
    let shop = shop();
    let proxy = Proxy::before(&shop, &OBSERVE);
    ask(Request::post(proxy.url("/login")).body("ada").unwrap());
    ask(Request::get(proxy.url("/account")).header("cookie", "PHPSESSID=7").body(()).unwrap());
    for cookies in ["member=N", "PHPSESSID=N", "OptanonAlertBoxClosed=N"] {
        visit(&shop, &proxy, "/news", cookies);
    }
    let settings = settings(&proxy);
    assert!(
        !settings.contains("ignore-cookie") && settings.contains("a login cookie"),
        "{settings}"
    );
    // A public page would ignore it by itself.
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
        let proxy = Proxy::before(&shop, &[&OBSERVE, more].concat());
        visit(&shop, &proxy, target, "connect.sid=N");
        visit(&shop, &proxy, target, "connect.sid=1; theme=N");
        assert!(!settings(&proxy).contains("\npublic"), "{}", settings(&proxy));
    }
}

#[test]
fn the_cost_of_writes_is_shown_by_their_route() {
    let shop = Backend::held();
    let proxy = Proxy::before(&shop, &OBSERVE);
    let (write, url) = (proxy.url("/collect/7"), proxy.url("/news"));
    let writer = crowd(1, move |_| ask(Request::post(&write).body("click").unwrap()));
    shop.wait_for(1);
    let read = move |_| get(&url);
    let mut readers = crowd(1, read.clone());
    shop.wait_for(2);
    shop.let_pass(1);
    all(writer);
    readers.extend(crowd(1, read));
    shop.wait_for(3);
    shop.release();
    all(readers);
    let advice = "# POST /collect/* kept 1 requests from being coalesced. If it changes no page, add:\n# ignore-writes /collect/*\n";
    assert!(settings(&proxy).ends_with(advice), "{}", settings(&proxy));
}

#[test]
fn recipe_is_selected_by_name() {
    let check = |name| run(&["proxy", "--check", "--backend", "unix:/a", "--recipe", name]);
    let said = String::from_utf8(check("joomla").stderr).unwrap();
    let names = said.split_once("expected one of ").unwrap().1.lines().next().unwrap();
    assert_eq!(names, "wordpress, mediawiki, drupal, django, rails, laravel, express, php");
    for name in names.split(", ").chain(["WooCommerce"]) {
        let output = check(name);
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && said.contains("the recipe sets --"), "{said}");
    }
}
