//! A name server that never answers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use test_support::polling::wait_until;
use test_support::resolver::with_mock;

use crate::harness::{Proxy, command, get};

const SILENT_URL: &str = "http://silent.test:1";
const UNRESOLVED: &str = "its name could not be resolved in time";

#[test]
fn proxy_names_the_lookup_that_timed_out() {
    with_mock("name_servers::proxy_names_the_lookup_that_timed_out", || {
        let proxy = Proxy::start(&["--backend", SILENT_URL, "--backend-timeout-ms", "100"]);
        let reply = get(&proxy.url("/"));
        assert_eq!(502, reply.status);
        let body = String::from_utf8(reply.body).unwrap();
        assert!(body.contains(UNRESOLVED), "{body}");
    });
}

#[test]
fn check_ends_at_its_timeout() {
    with_mock("name_servers::check_ends_at_its_timeout", || {
        let mut check = command(&["check", SILENT_URL, "--timeout", "100ms"]).spawn().unwrap();
        let has_ended = catch_unwind(AssertUnwindSafe(|| {
            wait_until("the end of the check", || check.try_wait().unwrap().is_some());
        }));
        check.kill().unwrap();
        let output = check.wait_with_output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(has_ended.is_ok() && printed.contains(UNRESOLVED), "{printed}");
        assert_eq!(Some(1), output.status.code());
    });
}
