//! Idempotency keys: a client generates a key for each operation, and however often the request is
//! sent, the server executes it once.

use std::env;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hyper::{Request, StatusCode};
use onceflight::idempotency::Begin;
use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::harness::{Backend, Proxy, Reply, Scratch, join_all, run, send_request, spawn_clients};
use crate::server::text;

const UUID: &str = "8e03978e-40d5-43dd-bc93-6894a57f9324";

/// A backend that creates an order with each request.
fn shop() -> Backend {
    Backend::start(|nth, _| text(StatusCode::CREATED, format!("order {nth}")))
}

/// Restores the preset's wait, which the harness overrides with several minutes.
fn proxy(backend: &Backend, store: &str) -> Proxy {
    Proxy::for_backend(backend, &["--created-then-ok", "--wait-ms", "0", "--store", store])
}

fn send(method: &str, url: &str, key: Option<&str>) -> Reply {
    let mut request = Request::builder().method(method).uri(url).header("host", "shop.example");
    if let Some(key) = key {
        request = request.header("idempotency-key", key);
    }
    send_request(request.body("tea").unwrap())
}

/// Repeated execution has one effect, and parallel callers share it.
#[test]
fn a_repeated_operation_has_one_effect() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    for _ in 0..3 {
        assert_eq!(send("POST", &proxy.url("/cart"), Some(UUID)).body, b"order 1\n");
    }
    assert_eq!(backend.seen(), 1);
}

#[test]
fn get_put_and_delete_need_no_key_and_post_does() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    for method in ["GET", "PUT", "DELETE"] {
        assert_eq!(send(method, &proxy.url("/cart"), None).status, 201, "{method}");
    }
    assert_eq!(send("POST", &proxy.url("/cart"), None).status, 400);
    assert_eq!(backend.seen(), 3);
}

/// A retry after a timeout, a double click, and parallel requests to different instances of the
/// server.
#[test]
fn whatever_causes_a_duplicate_it_is_executed_once() {
    let (backend, scratch) = (shop(), Scratch::new());
    let store = scratch.store();
    let instances = [proxy(&backend, &store), proxy(&backend, &store)];
    let urls = instances.each_ref().map(|proxy| proxy.url("/cart"));
    let replies =
        join_all(spawn_clients(16, move |number| send("POST", &urls[number % 2], Some(UUID))));
    assert!(replies.iter().any(|reply| reply.status == 201));
    assert!(replies.iter().all(|reply| [200, 201, 409].contains(&reply.status)));
    assert_eq!(backend.seen(), 1);
}

/// The steps of the pattern: no key, an unknown key, a pending one, a completed one.
#[test]
fn each_step_has_its_status() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    let url = proxy.url("/cart");
    assert_eq!(send("POST", &url, None).status, 400, "missing");
    backend.hold();
    let first = spawn_clients(1, {
        let url = url.clone();
        move |_| send("POST", &url, Some(UUID))
    });
    backend.wait_for(1);
    let pending = send("POST", &url, Some(UUID));
    assert_eq!((pending.status, pending.header("retry-after")), (409, "1"), "pending");
    backend.release();
    let first = &join_all(first)[0];
    assert_eq!((first.status, &*first.body), (201, &b"order 1\n"[..]), "not found");
    let again = send("POST", &url, Some(UUID));
    assert_eq!((again.status, again.body), (200, first.body.clone()), "completed");
}

/// The sample on an SQL table. Returns the result of `add_to_cart`, or why there is none.
fn add_item_to_cart(
    table: &IdempotencyTable,
    (user, item, key): (&str, &str, &str),
    add_to_cart: impl FnOnce() -> Result<String, String>,
) -> Result<String, Error> {
    let request = table.request(key).scope(user).fingerprint(item.as_bytes());
    match request.timeout(Duration::ZERO).begin()? {
        Begin::Lead(lead) => {
            let added = add_to_cart().map_err(|error| {
                lead.set_failure(&error).unwrap();
                Error::store(error)
            })?;
            lead.complete(onceflight::Response::new(201, added.as_bytes()))?;
            Ok(added)
        }
        Begin::Shared(kept) | Begin::Replayed(kept) => {
            Ok(String::from_utf8_lossy(kept.data()).into_owned())
        }
        Begin::Bypass => unreachable!("nobody declines"),
    }
}

#[test]
fn an_item_is_added_to_a_cart_once() {
    let scratch = Scratch::new();
    let table = IdempotencyTable::open(&scratch.store()).unwrap();
    let added = AtomicUsize::new(0);
    let add = |item: &str| {
        add_item_to_cart(&table, ("ada", item, UUID), || {
            // While it is pending, a second request is told so.
            let second = add_item_to_cart(&table, ("ada", item, UUID), || unreachable!());
            assert_eq!(second.unwrap_err().kind(), ErrorKind::Timeout);
            Ok(format!("{} in the cart", added.fetch_add(1, Relaxed) + 1))
        })
    };
    assert_eq!(add("tea").unwrap(), "1 in the cart");
    assert_eq!(add("tea").unwrap(), "1 in the cart");
    // A failure is the caller's error, and kept with its text. The next request tries again.
    let fail = add_item_to_cart(&table, ("bob", "tea", UUID), || Err("out of stock".into()));
    assert!(fail.unwrap_err().to_string().contains("out of stock"));
    let bobs = ["inspect", "--store", &scratch.store(), "--scope", "bob", "--key", UUID];
    let shown = String::from_utf8(run(&bobs).stdout).unwrap();
    assert!(shown.contains("last failure out of stock\n"), "{shown}");
    let next = table.request(UUID).scope("bob").fingerprint(b"tea").begin();
    let Ok(Begin::Lead(next)) = next else { panic!("{next:?}") };
    assert_eq!(next.last_failure().unwrap().as_deref(), Some("out of stock"));
    next.cancel().unwrap();
    let retry = add_item_to_cart(&table, ("bob", "tea", UUID), || Ok("in stock".into()));
    assert_eq!(retry.unwrap(), "in stock");
}

/// Locks are per key, so a request with another key does not wait.
#[test]
fn requests_with_other_keys_are_not_held_up() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    let url = proxy.url("/cart");
    backend.hold();
    let held = spawn_clients(1, {
        let url = url.clone();
        move |_| send("POST", &url, Some("first"))
    });
    backend.wait_for(1);
    let other = spawn_clients(1, move |_| send("POST", &url, Some("second")));
    backend.wait_for(2);
    backend.release();
    assert_eq!((join_all(held)[0].status, join_all(other)[0].status), (201, 201));
}

/// Runs over every available store. `scripts/servers.sh run` provides Redis and Memcached.
#[test]
fn all_instances_over_one_store_know_a_key() {
    let scratch = Scratch::new();
    let servers = ["ONCEFLIGHT_TEST_REDIS", "ONCEFLIGHT_TEST_MEMCACHED"];
    let stores = servers.iter().filter_map(|name| env::var(name).ok());
    for store in stores.chain([scratch.store()]) {
        let backend = shop();
        let (here, there) = (proxy(&backend, &store), proxy(&backend, &store));
        // A path that no other run has used.
        let path = format!("/{}", here.address);
        let first = send("POST", &here.url(&path), Some(UUID));
        let again = send("POST", &there.url(&path), Some(UUID));
        assert_eq!((first.status, again.status, again.body), (201, 200, first.body), "{store}");
        assert_eq!(backend.seen(), 1);
    }
}

#[test]
fn a_key_is_for_one_operation_whose_result_is_persisted() {
    let (backend, scratch) = (shop(), Scratch::new());
    let store = scratch.store();
    let first = proxy(&backend, &store);
    assert_eq!(send("POST", &first.url("/cart"), Some(UUID)).status, 201);
    let other = Request::post(first.url("/cart")).header("host", "shop.example");
    let other = send_request(other.header("idempotency-key", UUID).body("coffee").unwrap());
    assert_eq!(other.status, 422, "another operation");
    first.kill();
    let next = proxy(&backend, &store);
    assert_eq!(send("POST", &next.url("/cart"), Some(UUID)).status, 200);
    assert_eq!(backend.seen(), 1);
    let shown =
        run(&["inspect", "--store", &store, "--url", "http://shop.example/cart", "--key", UUID]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.contains("state        completed\n"), "{shown}");
}

/// Duplicates and parallel requests are simulated by a command.
#[test]
fn duplicates_can_be_simulated() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    assert_eq!(run(&["check", &proxy.url("/cart")]).status.code(), Some(0));
    assert_eq!(run(&["check", &backend.url]).status.code(), Some(1));
}

/// A UUID is attached to a POST as it is, or in quotes.
#[test]
fn a_key_is_a_uuid_with_or_without_quotes() {
    let (backend, scratch) = (shop(), Scratch::new());
    let proxy = proxy(&backend, &scratch.store());
    assert_eq!(send("POST", &proxy.url("/cart"), Some(UUID)).status, 201);
    assert_eq!(send("POST", &proxy.url("/cart"), Some(&format!("\"{UUID}\""))).status, 200);
    assert_eq!(backend.seen(), 1);
}
