//! `inspect`, `evict` and `purge` on the store of a running proxy.

use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hyper::{Request, Response, StatusCode};
use onceflight::http::Idempotency;

use crate::harness::{Backend, Proxy, Scratch, command, get, run, send_request};
use crate::idempotency::{HOST, pay};
use crate::server::text;

/// Runs a command on the store, and returns its exit code and output.
fn operate(subcommand: &str, store: &str, flags: &[&str]) -> (Option<i32>, String) {
    let output = run(&[&[subcommand, "--store", store][..], flags].concat());
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(printed).unwrap())
}

#[test]
fn key_is_inspected_and_evicted_by_caller_and_url() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|nth, _| text(StatusCode::CREATED, format!("order {nth}")));
    let proxy = Proxy::for_backend(&backend, &["--store", &store]);
    pay(&proxy.url("/orders?now"), "k-1", "tea");
    let ada = Request::put(proxy.url("/orders")).header("idempotency-key", "\"k-2\"");
    let ada = ada.header("host", HOST);
    send_request(ada.header("authorization", "Bearer ada").body("").unwrap());

    let orders = format!("http://{HOST}/orders");
    let first = ["--url", &orders, "--key", "k-1"];
    let (code, printed) = operate("inspect", &store, &first);
    assert_eq!(code, Some(0), "{printed}");
    for line in
        ["key          k-1\n", "state        completed\n", "attempt      1\n", "response     201, "]
    {
        assert!(printed.contains(line), "{printed}");
    }
    let (_, printed) = operate("inspect", &store, &[&first[..], &["--response"]].concat());
    assert!(
        printed.starts_with("HTTP/1.1 201 Created\r\n") && printed.ends_with("\r\n\r\norder 1\n"),
        "{printed}"
    );
    let quoted = ["--url", &orders, "--key", "\"k-1\""];
    assert!(operate("inspect", &store, &quoted).1.contains("key          k-1\n"));
    let second = ["--method", "PUT", "--url", &orders, "--principal", "Bearer ada"];
    assert_eq!(operate("inspect", &store, &second), (Some(0), "k-2\tcompleted\n".into()));

    for (subcommand, missing_key) in [
        ("inspect", &second[..4]),
        ("inspect", &["--url", "http://other.example/orders", "--key", "k-1"]),
        ("evict", &["--url", &format!("http://{HOST}/other"), "--key", "k-1"]),
    ] {
        let (code, printed) = operate(subcommand, &store, missing_key);
        assert_eq!((code, printed.as_str()), (Some(1), "there is no such record\n"));
    }
    assert_eq!(pay(&proxy.url("/orders?now"), "k-1", "tea").role(), "replayed");
    assert_eq!(operate("evict", &store, &first), (Some(0), "evicted\n".into()));
    assert_eq!(pay(&proxy.url("/orders?now"), "k-1", "tea").body, b"order 3\n");
    assert_eq!(operate("evict", &store, &quoted), (Some(0), "evicted\n".into()));
}

/// If both used the same record key, the server and the proxy would wait for each other.
#[test]
fn a_server_behind_the_proxy_may_share_its_store() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let table = onceflight::IdempotencyTable::open(&store).unwrap();
    let server = Idempotency::builder().wait(Duration::ZERO).over(table);
    let executions = AtomicUsize::new(0);
    let backend = Backend::start(move |_, request| {
        let execute = |_| {
            let nth = executions.fetch_add(1, Relaxed) + 1;
            Response::new(format!("order {nth}").into_bytes())
        };
        server.handle(request.clone(), execute).map(Into::into)
    });
    for (flag, key, first, second) in
        [("--via", "1", "order 1", "order 2"), ("--one-host", "2", "order 3", "order 4")]
    {
        let proxy = Proxy::for_backend(&backend, &["--store", &store, flag]);
        let order = || String::from_utf8(pay(&proxy.url("/orders"), key, "tea").body).unwrap();
        assert_eq!([order(), order()], [first, first]);
        // Otherwise the server would replay the response that the proxy has evicted.
        let (url, path) = (format!("http://{HOST}/orders"), ["--path", "/orders", "--key", key]);
        let found = operate("inspect", &store, &path).1;
        assert_eq!(found.matches("state        completed").count(), 2, "{found}");
        let selector = if flag == "--via" { ["--url", &url, "--key", key] } else { path };
        assert_eq!(operate("evict", &store, &selector), (Some(0), "evicted\n".into()));
        assert_eq!([order(), order()], [second, second]);
    }
}

/// `name_of` returns this name in Python and in C.
#[test]
fn key_is_found_by_the_result_of_name_of() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let server = Idempotency::new(onceflight::IdempotencyTable::open(&store).unwrap());
    let request = Request::post("/orders").header("host", HOST).header("idempotency-key", "k@1");
    let request = request.body("tea").unwrap();
    let name = format!("{}k@1@{HOST}", server.scope_of(&request));
    server.handle(request, |_| Response::new(Vec::new()));
    let named = ["--scope", "", "--key", &name];
    let found = operate("inspect", &store, &named);
    assert!(found.1.starts_with(&format!("key          {name}\n")), "{found:?}");
    assert_eq!(operate("evict", &store, &named), (Some(0), "evicted\n".into()));
    assert_eq!(operate("inspect", &store, &named).0, Some(1));
}

#[test]
fn result_of_a_table_is_printed_as_its_bytes() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let table = onceflight::IdempotencyTable::open(&store).unwrap();
    for (key, status) in [("1", 0), ("2", 201)] {
        table.request(key).run(|| onceflight::Response::new(status, b"paid")).unwrap();
        let flags = ["--scope", "", "--key", key, "--response"];
        assert_eq!(operate("inspect", &store, &flags), (Some(0), "paid".into()));
    }
}

#[test]
fn permanent_result_is_shown_as_never_expiring() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let table = onceflight::IdempotencyTable::open(&store).unwrap();
    let request = table.request("1").at_most_once();
    request.run(|| onceflight::Response::new(0, b"paid")).unwrap();
    let (_, printed) = operate("inspect", &store, &["--scope", "", "--key", "1"]);
    assert!(printed.contains("\nexpires      never\n"), "{printed}");
}

/// `evict` must not release the same key of another host.
#[test]
fn path_finds_a_key_at_any_host_unless_ambiguous() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &store]);
    let order = |host: &str| {
        let order = Request::post(proxy.url("/orders")).header("host", host);
        send_request(order.header("x-idempotency-key", "1").body("").unwrap());
    };
    order("bakery.example");
    let path = ["--path", "/orders", "--key", "1"];
    assert!(operate("inspect", &store, &path).1.starts_with("key          1@bakery.example\n"));
    order("florist.example");
    let (code, printed) = operate("evict", &store, &path);
    assert!(code == Some(2) && printed.contains("1@florist.example"), "{printed}");
    let listed = operate("inspect", &store, &path[..2]).1;
    assert_eq!(listed.matches("completed").count(), 2, "{listed}");
    for line in listed.lines() {
        let key = line.split('\t').next().unwrap();
        let listed_key = ["--path", "/orders", "--key", key];
        assert_eq!(operate("evict", &store, &listed_key), (Some(0), "evicted\n".into()), "{key}");
    }
}

#[test]
fn literal_quoted_key_takes_precedence() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &store, "--one-host"]);
    pay(&proxy.url("/"), "k", "");
    let quoted = ["--path", "/", "--key", "\"k\""];
    assert!(operate("inspect", &store, &quoted).1.contains("key          k\n"));
    pay(&proxy.url("/"), r#"\"k\""#, "");
    assert!(operate("inspect", &store, &quoted).1.contains("key          \"k\"\n"));
}

#[test]
fn live_and_lost_executions_are_distinguished() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|nth, _| {
        let status = if nth == 2 { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
        text(status, "")
    });
    backend.hold();
    let proxy = Proxy::for_backend(&backend, &["--store", &store, "--take-over"]);
    let url = proxy.url("/");
    let client = std::thread::spawn(move || pay(&url, "1", ""));
    backend.wait_for(1);
    let root = format!("http://{HOST}/");
    let (_, printed) = operate("inspect", &store, &["--url", &root]);
    assert!(printed.starts_with("1\tin progress, "), "{printed}");
    backend.release();
    assert_eq!(client.join().unwrap().status, 200);
    assert_eq!(pay(&proxy.url("/"), "2", "").status, 502);
    let (_, printed) = operate("inspect", &store, &["--url", &root, "--key", "2"]);
    assert!(printed.contains("state        lost: it may have been executed\n"), "{printed}");
}

/// An order with an unknown outcome must not be shown as completed, and must be evictable.
#[test]
fn undecided_keys_are_listed_as_evict_flags() {
    for flags in [&[][..], &["--at-most-once"]] {
        let scratch = Scratch::new();
        let store = scratch.store();
        let backend = Backend::start(|nth, _| {
            text(if nth == 1 { StatusCode::BAD_GATEWAY } else { StatusCode::CREATED }, "")
        });
        let proxy = Proxy::for_backend(
            &backend,
            &[&["--store", &store, "--admin", "127.0.0.1:0"][..], flags].concat(),
        );
        let order = || pay(&proxy.url("/orders"), "it's mine", "tea").status;
        assert_eq!((order(), order()), (502, 409));
        let url = format!("http://{HOST}/orders");
        let (_, printed) = operate("inspect", &store, &["--url", &url]);
        assert!(printed.contains("it may have been executed"), "{printed}");
        let (code, printed) = operate("inspect", &store, &["--unknown"]);
        assert_eq!(code, Some(0), "{printed}");
        assert!(
            printed.contains("attempt 1\t") && printed.contains(&format!("{HOST}/orders")),
            "{printed}"
        );

        let options = printed.split('\t').next().expect("they come first");
        // The log and the admin page show the same flags.
        proxy.wait_for(|line| line.ends_with(&format!("onceflight evict --store URL {options}")));
        let page = get(&proxy.admin_url("/unknown.json"));
        let page: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
        assert_eq!(page["keys"][0]["key"], options);
        assert!(page["keys"][0]["why"].as_str().unwrap().contains("/orders"), "{page}");

        let evict = command(&["evict", "--store", &store]);
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("\"$0\" \"$@\" {options}")]);
        let output =
            shell.arg(evict.get_program()).args(evict.get_args()).output().expect("a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "evicted\n", "{options}");
        assert_eq!(order(), 201);
        let (code, printed) = operate("inspect", &store, &["--unknown"]);
        assert_eq!((code, printed.trim()), (Some(0), "no key has an unknown outcome"));
    }
}

/// The logged flags must find the record even if the customer's cookie has changed since the order.
#[test]
fn log_names_a_blocked_key_by_its_record_key() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, request| {
        if request.method() == "POST" {
            return text(StatusCode::BAD_GATEWAY, "");
        }
        let mut page = text(StatusCode::OK, "");
        page.headers_mut().insert("set-cookie", "sid=new".parse().unwrap());
        page
    });
    for cookie in ["sid=old", ""] {
        let flags = ["--store", &store, "--at-most-once", "--caller-cookie", "sid"];
        let proxy = Proxy::for_backend(&backend, &flags);
        let send = |request: hyper::http::request::Builder, cookie| {
            send_request(request.header("host", HOST).header("cookie", cookie).body("").unwrap())
                .status
        };
        let order = || Request::post(proxy.url("/orders")).header("idempotency-key", "1");
        assert_eq!(send(order(), cookie), 502);
        assert_eq!(send(Request::get(proxy.url("/")), cookie), 200);
        assert_eq!(send(order(), "sid=new"), 409);
        let line = proxy.wait_for(|line| line.contains("onceflight evict --store URL "));
        let key = line.rsplit('\'').nth(1).unwrap();
        let named = ["--scope", "", "--key", key];
        assert_eq!(operate("evict", &store, &named), (Some(0), "evicted\n".into()), "{line}");
    }
}

#[test]
fn expired_records_are_purged() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &store, "--ttl", "1ms"]);
    pay(&proxy.url("/"), "1", "");
    // A purge keeps a record for a grace period after it has expired.
    assert_eq!(operate("purge", &store, &["--max", "10"]), (Some(0), "0 dropped\n".into()));
    let mut late = command(&["purge", "--store", &store]);
    late.env("ONCEFLIGHT_TEST_GRACE", "0"); // debug builds can skip the grace period
    while late.output().unwrap().stdout != b"1 dropped\n" {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
}

/// The purge must find the lost record behind 70,000 others.
#[test]
fn purge_finds_a_lost_record_in_a_large_store() {
    let scratch = Scratch::new();
    let store = scratch.store();
    drop(onceflight::store::open(&store).unwrap()); // creates the tables
    let file = rusqlite::Connection::open(store.strip_prefix("sqlite:").unwrap()).unwrap();
    file.execute_batch(
        "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 70000)
        INSERT INTO onceflight_records (id, scope, key, state, token, attempt, boot, status, body)
        SELECT CAST(printf('%016d', n) AS BLOB), x'', x'', 2, zeroblob(16), 1, zeroblob(16), 200, x'' FROM numbers;
        INSERT INTO onceflight_records (id, scope, key, state, token, attempt, boot, lease_until, expires)
        VALUES (CAST('the last of them' AS BLOB), x'', x'', 1, zeroblob(16), 1, zeroblob(16), 1, 1)",
    )
    .unwrap();
    assert_eq!(operate("purge", &store, &[]), (Some(0), "1 dropped\n".into()));
}

#[test]
fn a_secret_hides_callers_and_is_needed_to_find_them() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let secret = ("ONCEFLIGHT_SECRET", "00112233445566778899aabbccddeeff");
    let proxy = Proxy::with_env(Some(secret), &backend, &["--store", &store]);
    pay(&proxy.url("/"), "1", "");
    let root = format!("http://{HOST}/");
    let flags = ["inspect", "--store", &store, "--url", &root, "--key", "1"];
    assert_eq!(run(&flags).status.code(), Some(1));
    assert_eq!(command(&flags).env(secret.0, secret.1).output().unwrap().status.code(), Some(0));
    let short = command(&flags).env(secret.0, "0011").output().unwrap();
    assert_eq!(short.status.code(), Some(2));
}

#[test]
fn missing_arguments_are_reported() {
    let scratch = Scratch::new();
    let store = scratch.store();
    drop(onceflight::store::open(&store).unwrap()); // creates the file
    for (subcommand, flags, missing) in [
        ("inspect", &["--path", "/"][..], "--store URL is required"),
        ("evict", &["--store", &store], "no records are selected"),
        ("evict", &["--store", &store, "--path", "/"], "--key is required"),
        ("evict", &["--path", "no path"], "no path"),
        ("inspect", &["--store", &store, "--unknown", "--scope", "shop"], "leave out"),
        ("purge", &["--max", "some"], "some"),
        ("purge", &["--store", "nowhere:x"], "there is no store for this URL"),
    ] {
        let output = run(&[&[subcommand][..], flags].concat());
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{subcommand} {flags:?}: {printed}");
        assert!(printed.contains(missing), "{subcommand} {flags:?}: {printed}");
    }
}

#[test]
fn mistyped_store_path_creates_no_file() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let key = ["--path", "/", "--key", "1"];
    for (subcommand, flags) in [("inspect", &key[..]), ("evict", &key), ("purge", &[])] {
        let (code, printed) = operate(subcommand, &store, flags);
        assert_eq!(code, Some(1), "{subcommand}: {printed}");
        assert!(printed.contains("there is no file"), "{subcommand}: {printed}");
        assert!(!Path::new(store.strip_prefix("sqlite:").unwrap()).exists(), "{subcommand}");
    }
}

#[test]
fn truncated_list_is_reported() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &store, "--one-host"]);
    for key in ["1", "2", "3"] {
        pay(&proxy.url("/"), key, "");
    }
    let (code, printed) = operate("inspect", &store, &["--path", "/", "--max", "2"]);
    assert_eq!((code, printed.matches("completed").count()), (Some(0), 2), "{printed}");
    assert!(printed.contains("only the first 2 are shown"), "{printed}");
    assert!(!operate("inspect", &store, &["--path", "/", "--max", "3"]).1.contains("raise --max"));
}

#[cfg(target_os = "linux")]
#[test]
fn listing_holds_one_large_response_at_a_time() {
    use std::io::Read;

    const RESPONSES: usize = 32;
    const RESPONSE_LEN: usize = 3 << 20;
    // The listing overflows its pipe, so the command can't exit before it has been measured.
    const KEY_LEN: usize = 60_000;

    let scratch = Scratch::new();
    let store = scratch.store();
    let table = onceflight::IdempotencyTable::open(&store).unwrap();
    let response = onceflight::Response::new(0, &vec![0; RESPONSE_LEN]);
    for number in 0..RESPONSES {
        table.request(&format!("{number:0KEY_LEN$}")).run(|| response.clone()).unwrap();
    }
    let mut inspect = command(&["inspect", "--store", &store, "--scope", ""]).spawn().unwrap();
    inspect.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let resident = crate::harness::resident(&inspect);
    assert!(inspect.wait_with_output().unwrap().status.success());
    assert!(resident < RESPONSES * RESPONSE_LEN, "{resident}");
}

/// This happens with `onceflight inspect … | head`.
#[test]
fn closed_stdout_is_no_error() {
    let scratch = Scratch::new();
    let store = scratch.store();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &store, "--one-host"]);
    pay(&proxy.url("/"), "1", "");
    let mut inspect = command(&["inspect", "--store", &store, "--path", "/"]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = inspect.stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    let output = output.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stderr), (Some(0), &b""[..]));
}

/// A site must stay up if its store starts after the proxy.
#[test]
fn unavailable_store_affects_only_keyed_requests() {
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let backend = Backend::start(|_, _| text(StatusCode::OK, "page"));
    let proxy = Proxy::for_backend(&backend, &["--store", &format!("redis://{unused}")]);
    let page = send_request(Request::get(proxy.url("/")).header("host", HOST).body("").unwrap());
    assert_eq!(page.status, 200);
    assert_eq!(pay(&proxy.url("/orders"), "k-1", "tea").status, 503);
}
