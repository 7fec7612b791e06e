//! Key scoping for callers that are identified by cookies.

mod unique;

use std::collections::BTreeMap;

use hyper::{Request, StatusCode};

use crate::harness::{Backend, Proxy, Reply, Scratch, run, send_request};
use crate::idempotency::HOST;
use crate::raw::Client;
use crate::server::text;

const BY_SID: [&str; 2] = ["--caller-cookie", "sid"];

/// Starts a backend that reports its execution count, and sets the requested cookies.
fn shop() -> Backend {
    Backend::start(|nth, request| {
        let mut response = text(StatusCode::CREATED, nth.to_string());
        for wanted in request.headers().get_all("x-set") {
            response.headers_mut().append("set-cookie", wanted.clone());
        }
        for (from, to) in [("cookie", "x-got"), ("x-cache", "cache-control"), ("x-to", "location")]
        {
            if let Some(value) = request.headers().get(from) {
                response.headers_mut().insert(to, value.clone());
            }
        }
        response
    })
}

/// Sends a request with the cookie `has`, whose response sets `gets`. Either may be empty.
fn send(request: hyper::http::request::Builder, [has, gets]: [&str; 2]) -> Reply {
    let headers = [("cookie", has), ("x-set", gets)].into_iter().filter(|it| !it.1.is_empty());
    let request = headers.fold(request, |it, (name, value)| it.header(name, value));
    send_request(request.header("host", HOST).body("").unwrap())
}

/// Places an order with this key, and returns its role.
fn order(proxy: &Proxy, key: &str, cookies: [&str; 2]) -> String {
    let request = Request::post(proxy.url("/orders")).header("idempotency-key", key);
    let reply = send(request, cookies);
    assert_eq!(reply.status, 201);
    reply.role().into()
}

fn visit(proxy: &Proxy, path: &str, cookies: [&str; 2]) {
    send(Request::get(proxy.url(path)), cookies);
}

/// A client with a cookie jar.
#[derive(Clone, Default)]
struct Browser(BTreeMap<String, String>);

impl Browser {
    fn cookies(&self) -> String {
        let cookies = self.0.iter().map(|(name, value)| format!("{name}={value}"));
        cookies.collect::<Vec<_>>().join("; ")
    }

    /// Sends a request whose response sets the cookie `gets`, and returns its role.
    fn send(&mut self, request: hyper::http::request::Builder, gets: &str) -> String {
        let reply = send(request, [&self.cookies(), gets]);
        assert!(!reply.header("x-got").contains("onceflight"), "the site's cookies are its own");
        self.keep(&reply);
        reply.role().into()
    }

    fn keep(&mut self, reply: &Reply) {
        for set in reply.headers.get_all("set-cookie") {
            let set = set.to_str().unwrap();
            let (name, rest) = set.split_once('=').unwrap();
            let value = rest.split(';').next().unwrap();
            if value.is_empty() {
                self.0.remove(name);
            } else {
                self.0.insert(name.into(), value.into());
            }
        }
    }

    fn order(&mut self, proxy: &Proxy, key: &str, gets: &str) -> String {
        self.send(Request::post(proxy.url("/orders")).header("idempotency-key", key), gets)
    }

    fn visit(&mut self, proxy: &Proxy, path: &str, gets: &str) {
        self.send(Request::get(proxy.url(path)), gets);
    }

    /// Sends a form without a key.
    fn post(&mut self, proxy: &Proxy, path: &str, gets: &str) {
        self.send(Request::post(proxy.url(path)), gets);
    }
}

#[test]
fn two_customers_with_one_key_order_twice() {
    let backend = shop();
    for flags in [&BY_SID[..], &[]] {
        let proxy = Proxy::for_backend(&backend, flags);
        for (cookie, role) in
            [("_ga=1; sid=ada", "led"), ("sid=ada; _ga=2", "replayed"), ("sid=bob; _ga=1", "led")]
        {
            assert_eq!(order(&proxy, "1", [cookie, ""]), role, "{cookie} {flags:?}");
        }
        let visits = order(&proxy, "1", ["sid=ada; visits=2", ""]);
        assert_eq!(visits, if flags.is_empty() { "led" } else { "replayed" });
    }
    let proxy = Proxy::for_backend(&backend, &[]);
    order(&proxy, "1", ["sid=ada; visits=1", ""]);
    proxy.wait_for(|line| line.contains("(sid, visits)") && line.contains("--caller-cookie"));
}

#[test]
fn reload_does_not_change_key_scopes() {
    let (backend, scratch) = (shop(), Scratch::new());
    let (file, ada) = (scratch.file(), ["sid=ada; _ga=1", ""]);
    for [at_start, later] in [["", "count-cookie _ga"], ["count-cookie _ga", ""]] {
        std::fs::write(&file, at_start).unwrap();
        let proxy = Proxy::for_backend(&backend, &["--config", &file]);
        let keys = ["1", "3f2b8c1e-7d4a-4e6b-9a5c-0b1d2e3f4a5b"];
        assert_eq!(keys.map(|key| order(&proxy, key, ada)), ["led"; 2]);
        std::fs::write(&file, later).unwrap();
        proxy.signal("HUP");
        proxy.wait_for(|line| line.starts_with("INFO: reloaded"));
        for key in keys {
            assert_eq!(order(&proxy, key, ada), "replayed", "{key} {at_start}");
        }
    }
}

/// Flask and Rails replace the cookie often, because it contains the session's data.
#[test]
fn key_is_found_after_a_response_replaces_the_cookie() {
    let backend = shop();
    let scratch = Scratch::new();
    let stored = ["--store", &scratch.store()];
    for flags in [&[][..], &BY_SID, &stored] {
        let proxy = Proxy::for_backend(&backend, flags);
        // First the keyed response sets the cookie, and then a response to another request replaces
        // it.
        assert_eq!(order(&proxy, "1", ["", "sid=a; path=/"]), "led");
        assert_eq!(order(&proxy, "1", ["sid=a", ""]), "replayed");
        assert_eq!(order(&proxy, "2", ["sid=a", "sid=b"]), "led");
        visit(&proxy, "/cart", ["sid=b", "sid=c; Max-Age=60"]);
        for cookie in ["sid=a", "sid=b", "sid=c"] {
            for key in ["1", "2"] {
                assert_eq!(
                    order(&proxy, key, [cookie, ""]),
                    "replayed",
                    "{key} {cookie} {flags:?}"
                );
            }
        }
        assert_eq!(order(&proxy, "1", ["sid=d", ""]), "led");
    }
}

/// The second proxy also stands for a restart.
#[test]
fn browser_keeps_its_keys_when_cookies_change() {
    let backend = shop();
    for flags in [&[][..], &BY_SID] {
        let scratch = Scratch::new();
        let store = scratch.store();
        let flags = [flags, &["--store", &store]].concat();
        let [one, other] = [(); 2].map(|()| Proxy::for_backend(&backend, &flags));
        let mut ada = Browser::default();
        assert_eq!(ada.order(&one, "1", "sid=a"), "led", "{flags:?}");
        ada.visit(&one, "/cart", "sid=b");
        assert_eq!(ada.order(&other, "1", "sid=c"), "replayed", "sent before she had a cookie");
        assert_eq!(ada.order(&other, "2", "sid=d"), "led");
        // A page was in flight during the order, and its response arrives last.
        let mut late = ada.clone();
        late.visit(&one, "/news", "sid=e");
        assert_eq!(ada.order(&one, "3", "sid=f"), "led");
        assert_eq!(late.order(&other, "3", ""), "replayed");
        assert_eq!(late.order(&other, "2", ""), "replayed");

        let mut bob = Browser::default();
        ada.send(
            Request::get(one.url("/logo.png")).header("x-cache", "public, max-age=9"),
            "sid=g",
        );
        assert_eq!(ada.order(&other, "3", ""), "replayed", "{flags:?}");
        ada.send(Request::post(one.url("/create-checkout-session")), "sid=h");
        assert_eq!(ada.order(&one, "3", ""), "replayed", "{flags:?}");
        bob.visit(&one, "/", "sid=guest");
        assert_eq!(bob.order(&one, "2", ""), "led");
        late.visit(&other, "/", "sid=guest"); // the login has expired, and all guests share this value
        assert_eq!(late.order(&one, "2", ""), "replayed");
        late.visit(&one, "/account/customer-logout/", "sid=next");
        assert_eq!(late.order(&one, "2", ""), "led", "another user may be at the computer");
        late.visit(&one, "/bye", "sid=; Max-Age=0");
        assert!(late.0.is_empty(), "{:?}", late.0);
    }
}

/// A login may happen on another server, where this proxy does not see it.
#[test]
fn tied_client_id_is_valid_only_with_its_session() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    let mut browser = Browser::default();
    assert_eq!(browser.order(&proxy, "1", "sid=ada"), "led");
    browser.0.insert("sid".into(), "bob".into());
    assert_eq!(browser.order(&proxy, "1", ""), "led");
    browser.0.insert("sid".into(), "ada".into());
    assert_eq!(browser.order(&proxy, "1", ""), "replayed");
}

/// This applies to every logged-in user on the day that the proxy is introduced.
#[test]
fn concurrent_responses_issue_the_same_client_id() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    assert_eq!(order(&proxy, "0", ["", ""]), "led");
    let mut ada = Browser([("sid".into(), "a-session-of-before".into())].into());
    let mut late = ada.clone();
    ada.visit(&proxy, "/form", "sid=a-session-of-the-form");
    assert_eq!(ada.order(&proxy, "1", ""), "led");
    late.visit(&proxy, "/slow", "sid=a-session-of-the-slow-page");
    assert_eq!(late.order(&proxy, "1", ""), "replayed");
}

#[test]
fn missing_caller_cookie_is_logged() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &["--caller-cookie", "sessionid"]);
    order(&proxy, "1", ["session=ada; _ga=1", ""]);
    proxy.wait_for(|line| {
        line.contains("the cookies session, but not the --caller-cookie sessionid")
    });
}

#[test]
fn customers_with_the_same_key_get_their_own_responses() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    let mut ada = Browser::default();
    assert_eq!(ada.order(&proxy, "1", "sid=ada"), "led");
    assert_eq!(ada.order(&proxy, "2", ""), "led");
    assert_eq!(order(&proxy, "2", ["", ""]), "led");
    let again = Request::post(proxy.url("/orders")).header("idempotency-key", "2");
    assert_eq!(send(again, [&ada.cookies(), ""]).body, b"2\n");
}

#[test]
fn client_id_lasts_as_long_as_the_session_cookie() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    let count = |reply: &Reply| reply.headers.get_all("set-cookie").iter().count();
    let first = send(Request::get(proxy.url("/")), ["", "sid=a"]);
    assert_eq!(count(&first), 1, "no keys are used here");
    order(&proxy, "1", ["", ""]);
    // The client ID copies the cookie's attributes, because another application on the host may use
    // the same name.
    let site =
        "sid=a; Path=/shop; Max-Age=60; Secure; httponly; SameSite=None; Domain=shop.example";
    let reply = send(Request::get(proxy.url("/")), ["", site]);
    let cookies: Vec<_> = reply.headers.get_all("set-cookie").iter().collect();
    let (client_id, rest) = cookies[1].to_str().unwrap().split_once(';').unwrap();
    assert_eq!(
        (cookies[0].to_str().unwrap(), client_id.len()),
        (site, "onceflight-sid=".len() + 80)
    );
    assert_eq!(
        rest,
        " HttpOnly; Path=/shop; Max-Age=60; Secure; SameSite=None; Domain=shop.example"
    );
    // A missing or unchanged cookie needs no client ID, and a cache would leak one.
    for (cookies, cached) in [
        (["", "lang=de"], "no-cache"),
        (["sid=a", "sid=a"], "no-cache"),
        (["", "sid=b"], "public, max-age=60"),
    ] {
        let reply = send(Request::get(proxy.url("/")).header("x-cache", cached), cookies);
        assert_eq!(count(&reply), 1, "{cookies:?}");
    }
}

#[test]
fn guest_orders_once_if_another_response_sets_the_first_cookie() {
    let (backend, scratch) = (shop(), Scratch::new());
    for flags in [&[][..], &BY_SID, &["--store", &scratch.store()]] {
        let proxy = Proxy::for_backend(&backend, flags);
        assert_eq!(order(&proxy, "1", ["", ""]), "led");
        visit(&proxy, "/cart", ["", "sid=a"]);
        visit(&proxy, "/cart", ["sid=a", "sid=b"]);
        for (cookie, role) in [("sid=b", "replayed"), ("sid=ada", "led")] {
            assert_eq!(order(&proxy, "1", [cookie, ""]), role, "{cookie} {flags:?}");
        }
        assert_eq!(order(&proxy, "2", ["sid=b", ""]), "led");
        assert_eq!(order(&proxy, "2", ["", ""]), "led", "the guest with a cookie has sent it");
    }
}

/// A user who returns from the payment provider may click again.
#[test]
fn only_a_login_separates_a_client_from_its_keys() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    assert_eq!(order(&proxy, "1", ["sid=a", ""]), "led");
    visit(&proxy, "/payment/callback", ["sid=a", "sid=b"]);
    visit(&proxy, "/payment/auth", ["sid=b", "sid=c"]);
    visit(&proxy, "/register", ["sid=c", "sid=d"]);
    assert_eq!(order(&proxy, "1", ["sid=d", ""]), "replayed");
    for (cookies, role) in [(["sid=d", "sid=e"], "led"), (["sid=e", ""], "replayed")] {
        let seat = Request::post(proxy.url("/sessions/7/seats")).header("idempotency-key", "2");
        assert_eq!(send(seat, cookies).role(), role);
    }
    visit(&proxy, "/oauth/callback", ["sid=e", "sid=f"]);
    assert_eq!(order(&proxy, "1", ["sid=f", ""]), "led");
}

/// Memory must not grow with the product of a customer's keys and sessions.
#[cfg(target_os = "linux")]
#[test]
fn a_customer_with_many_orders_takes_little_memory() {
    let backend = shop();
    let proxy = Proxy::quiet(&[&["--backend", &backend.url][..], &BY_SID].concat());
    let mut client = Client::connect(&proxy);
    let mut place_orders = |orders: std::ops::Range<usize>| {
        for nth in orders {
            let next = nth + 1;
            let sent = client.send(format!(
                "POST / HTTP/1.1\r\nhost: {HOST}\r\nidempotency-key: {nth}\r\ncookie: sid={nth}\r\nx-set: sid={next}\r\n\r\n"
            ));
            assert!(sent.response().starts_with("HTTP/1.1 201 "));
        }
    };
    place_orders(0..100);
    let before = proxy.resident();
    place_orders(100..2000);
    let more = proxy.resident().saturating_sub(before);
    assert!(more < 30_000_000, "{more} bytes");
}

/// The response that replaces the cookie may still be in flight when the order is sent.
#[test]
fn key_sent_with_a_replaced_cookie_is_found() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    visit(&proxy, "/", ["sid=a", "sid=b"]);
    visit(&proxy, "/", ["sid=b", "sid=c"]);
    assert_eq!(order(&proxy, "1", ["sid=a", ""]), "led");
    assert_eq!(order(&proxy, "1", ["sid=c", ""]), "replayed");
}

#[test]
fn clients_never_find_other_clients_keys() {
    let backend = shop();
    let scratch = Scratch::new();
    let store = scratch.store();
    let stored = [&BY_SID[..], &["--store", &store]].concat();
    let own = [&BY_SID[..], &["--login-pages", "enter"]].concat();
    for flags in [&own[..], &stored] {
        let proxy = Proxy::for_backend(&backend, flags);
        let login_path = if flags == own { "/enter" } else { "/account/login.php" };
        // A client that knew the cookie before the login shares no keys with the customer.
        assert_eq!(order(&proxy, "1", ["sid=guest", ""]), "led");
        send(Request::post(proxy.url(login_path)), ["sid=guest", "sid=ada"]);
        assert_eq!(order(&proxy, "1", ["sid=ada", ""]), "led");
        assert_eq!(order(&proxy, "2", ["sid=ada", "sid=ada2"]), "led");
        assert_eq!(order(&proxy, "2", ["sid=guest", ""]), "led");
        // After a logout, another user may be at the computer.
        visit(&proxy, "/logout", ["sid=ada2", "sid=next"]);
        assert_eq!(order(&proxy, "2", ["sid=next", ""]), "led");
        visit(&proxy, "/", ["sid=ada2", "sid=; Max-Age=0"]);
        assert_eq!(order(&proxy, "2", ["", ""]), "led");
        // Bob gets a cookie value that Ada had before.
        visit(&proxy, "/", ["sid=ada2", "sid=ada3"]);
        visit(&proxy, "/", ["sid=bob", "sid=ada3"]);
        assert_eq!(order(&proxy, "2", ["sid=ada3", ""]), "led");
    }
}

/// Most visitors have the same cookies before they get a session.
#[test]
fn visitors_with_equal_earlier_cookies_have_separate_keys() {
    let (backend, scratch) = (shop(), Scratch::new());
    for flags in [&[][..], &["--store", &scratch.store()]] {
        let proxy = Proxy::for_backend(&backend, flags);
        for who in ["ada", "bob"] {
            visit(&proxy, "/", ["", "lang=de"]);
            visit(&proxy, "/", ["lang=de", &format!("sid={who}")]);
            let cookies = format!("lang=de; sid={who}");
            assert_eq!(order(&proxy, "1", [&cookies, ""]), "led", "{who} {flags:?}");
            assert_eq!(order(&proxy, "1", [&cookies, ""]), "replayed", "{who} {flags:?}");
        }
    }
}

/// Some sites give the same cookie value to all guests, including customers whose login has
/// expired.
#[test]
fn a_guest_doesnt_find_the_keys_of_an_expired_customer() {
    let backend = shop();
    for flags in [&[][..], &BY_SID] {
        let proxy = Proxy::for_backend(&backend, flags);
        visit(&proxy, "/", ["sid=guest", "sid=guest"]);
        assert_eq!(order(&proxy, "1", ["sid=ada", ""]), "led");
        visit(&proxy, "/", ["sid=ada", "sid=guest"]);
        assert_eq!(order(&proxy, "1", ["sid=guest", ""]), "led", "{flags:?}");
    }
}

/// The log and `inspect` print record keys.
#[test]
fn client_id_cannot_be_forged_from_a_record_key() {
    let (backend, scratch) = (shop(), Scratch::new());
    let store = scratch.store();
    let proxy = Proxy::for_backend(&backend, &["--store", &store]);
    assert_eq!(order(&proxy, "1", ["sid=ada", ""]), "led");
    let url = format!("http://{HOST}/orders");
    let listed = run(&["inspect", "--store", &store, "--url", &url]).stdout;
    let listed = String::from_utf8(listed).unwrap();
    let name = &listed[listed.find(&format!("1@{HOST}@")).expect(&listed)..];
    let id: String = name[HOST.len() + 3..].chars().take_while(char::is_ascii_hexdigit).collect();
    assert_eq!(id.len(), 32, "{listed}");
    let client_id = format!("sid=eve; onceflight={:032x}{:08x}{id}{:08x}", 7, 0, u32::MAX);
    assert_eq!(order(&proxy, "1", [&client_id, ""]), "led");
    let client_id = format!("sid=eve; onceflight={id}{:08x}", 0);
    assert_eq!(order(&proxy, "1", [&client_id, ""]), "led");
}

/// The operator does not need the customer's cookie.
#[test]
fn the_key_of_a_customer_is_evicted_by_its_url() {
    let backend = shop();
    let scratch = Scratch::new();
    let store = scratch.store();
    let proxy = Proxy::for_backend(&backend, &["--store", &store]);
    let url = format!("http://{HOST}/orders");
    let by_url = ["--url", &url, "--key", "1"];
    let operate = |subcommand: &str, flags: &[&str]| {
        let output = run(&[&[subcommand, "--store", &store][..], flags].concat());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    order(&proxy, "1", ["sid=ada", "sid=ada2"]);
    assert_eq!(operate("evict", &by_url), "evicted\n");
    assert_eq!(order(&proxy, "1", ["sid=ada2", ""]), "led");
    // If two customers have sent the key, the command lists both record keys.
    order(&proxy, "1", ["sid=bob", ""]);
    let printed = operate("evict", &by_url);
    let name = printed.split_whitespace().find(|word| word.starts_with("1@")).expect(&printed);
    assert_eq!(operate("evict", &["--url", &url, "--key", name]), "evicted\n");
    let listed = operate("inspect", &by_url[..2]);
    assert_eq!(listed.matches("completed").count(), 1, "{listed}");
}

/// Rails and Flask set a new cookie on each page that reads the session.
#[test]
fn viewing_the_login_page_repeats_no_order() {
    let backend = shop();
    for flags in [&["--login-pages", "my-account"][..], &BY_SID] {
        let proxy = Proxy::for_backend(&backend, flags);
        let mut ada = Browser::default();
        ada.visit(&proxy, "/", "sid=a");
        assert_eq!(ada.order(&proxy, "1", "sid=b"), "led");
        ada.visit(&proxy, "/login", "sid=c");
        ada.visit(&proxy, "/my-account", "sid=d");
        assert_eq!(ada.order(&proxy, "1", ""), "replayed", "{flags:?}");
        // This simulates a login link in an email.
        ada.send(Request::get(proxy.url("/login/7")).header("x-to", "/"), "sid=e");
        assert_eq!(ada.order(&proxy, "1", ""), "led", "{flags:?}");
    }
}

#[test]
fn payment_session_path_is_not_a_login() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    let mut ada = Browser::default();
    assert_eq!(ada.order(&proxy, "1", "sid=a"), "led");
    for path in ["/apple-pay/session", "/checkout/session", "/api/payment/sessions"] {
        ada.post(&proxy, path, &format!("sid={path}"));
        assert_eq!(ada.order(&proxy, "1", ""), "replayed", "{path}");
    }
    for path in ["/session", "/sessions/", "/users/session", "/api/v1/sessions", "/de/session"] {
        ada.post(&proxy, path, &format!("sid={path}"));
        assert_eq!(ada.order(&proxy, "1", ""), "led", "{path}");
    }
}

/// These are the callback paths of Passport, Devise and Auth.js.
#[test]
fn oauth_login_starts_a_new_key_scope() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &BY_SID);
    let mut browser = Browser::default();
    assert_eq!(browser.order(&proxy, "1", "sid=a"), "led");
    for path in
        ["/auth/google/callback", "/users/auth/facebook/callback", "/api/auth/callback/github"]
    {
        browser.visit(&proxy, path, &format!("sid={path}"));
        assert_eq!(browser.order(&proxy, "1", ""), "led", "{path}");
    }
}

#[test]
fn two_applications_on_one_host_keep_separate_client_ids() {
    let backend = shop();
    let shop = Proxy::for_backend(&backend, &BY_SID);
    let forum = Proxy::for_backend(&backend, &["--caller-cookie", "forum"]);
    let mut ada = Browser::default();
    ada.order(&shop, "1", "sid=a");
    assert_eq!(ada.order(&shop, "2", ""), "led");
    ada.order(&forum, "1", "forum=a");
    assert_eq!(ada.order(&forum, "2", ""), "led");
    assert_eq!(ada.order(&shop, "2", ""), "replayed");
    assert_eq!(ada.order(&forum, "2", ""), "replayed");
    // A browser may still hold its client ID in a cookie that has no suffix.
    let client_id = ada.0.remove("onceflight-sid").unwrap();
    ada.0.insert("onceflight".into(), client_id);
    assert_eq!(ada.order(&shop, "2", ""), "replayed");
}

/// Customers may share pages, but never orders.
#[test]
fn ignored_cookie_still_scopes_keys() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &["--ignore-cookie", "session"]);
    for cookie in ["session=ada; _ga=1", "session=bob; _ga=1"] {
        assert_eq!(order(&proxy, "1", [cookie, ""]), "led", "{cookie}");
    }
    assert_eq!(order(&proxy, "1", ["session=ada; _ga=2", ""]), "replayed");
}

/// The name of the `WordPress` login cookie ends in a hash of the site's URL.
#[test]
fn caller_cookie_may_be_a_prefix() {
    let proxy = Proxy::for_backend(&shop(), &["--caller-cookie", "logged_in_*"]);
    for (cookies, role) in [
        ("logged_in_5c01=ada; theme=dark", "led"),
        ("logged_in_5c01=bob; theme=dark", "led"),
        ("logged_in_5c01=ada; theme=light", "replayed"),
    ] {
        assert_eq!(order(&proxy, "1", [cookies, ""]), role, "{cookies}");
    }
}

#[test]
fn client_id_has_same_site_and_is_secure_over_https() {
    let proxy = Proxy::for_backend(&shop(), &[]);
    order(&proxy, "1", ["", ""]);
    for (name, value, end) in [
        ("x-forwarded-proto", "http", "; SameSite=Lax"),
        ("x-forwarded-proto", "https", "; SameSite=Lax; Secure"),
        ("forwarded", "for=192.0.2.1;proto=https", "; SameSite=Lax; Secure"),
    ] {
        let reply = send(Request::get(proxy.url("/")).header(name, value), ["", "sid=a"]);
        let client_id = reply.headers.get_all("set-cookie").iter().next_back().unwrap();
        assert!(client_id.to_str().unwrap().ends_with(end), "{client_id:?}");
    }
}

#[test]
fn late_response_does_not_restore_an_old_client_id() {
    let backend = shop();
    let proxy = Proxy::for_backend(&backend, &[]);
    let mut ada = Browser::default();
    ada.order(&proxy, "1", "sid=guest");
    let before = ada.cookies();
    ada.post(&proxy, "/login", "sid=ada");
    assert_eq!(ada.order(&proxy, "2", ""), "led");
    // This page was requested before the login.
    let late = send(Request::get(proxy.url("/slow")), [&before, "seen=slow"]);
    ada.keep(&late);
    assert_eq!(ada.order(&proxy, "2", ""), "replayed");
}

/// Two pages were requested without cookies, and the slow response arrives after the order.
#[test]
fn slow_response_on_a_first_visit_repeats_no_order() {
    let backend = shop();
    for flags in [&[][..], &BY_SID] {
        for late in ["sid=b", "lang=de"] {
            let proxy = Proxy::for_backend(&backend, flags);
            order(&proxy, "0", ["", ""]);
            let mut ada = Browser::default();
            ada.visit(&proxy, "/", "sid=a");
            assert_eq!(ada.order(&proxy, "1", ""), "led");
            ada.keep(&send(Request::get(proxy.url("/slow")), ["", late]));
            assert_eq!(ada.order(&proxy, "1", ""), "replayed", "{late} {flags:?}");
            ada.visit(&proxy, "/logout", "sid=next");
            assert_eq!(ada.order(&proxy, "1", ""), "led", "another user may be at the computer");
        }
    }
}
