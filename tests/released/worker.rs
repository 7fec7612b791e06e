//! A worker that executes commands from stdin against a store. It is compiled both against the
//! first release, as a program, and against the current version, as part of the tests.
//!
//! | Command | Reply |
//! |-|-|
//! | `begin KEY LEASE_MS` | `leads ATTEMPT CHECKPOINT`, or `has RESPONSE` |
//! | `checkpoint KEY DATA`, `complete KEY DATA` | `done` |
//! | `pay KEY BODY` | `executed` or `has`, for an HTTP request with this key |
//! | `all COUNT FIRST` | `executed KEY RESPONSE` or `has KEY RESPONSE` for each key, then `done` |

use std::collections::HashMap;
use std::io::{self, BufRead, Write};
use std::process;
use std::time::Duration;

use onceflight::http::Builder;
use onceflight::idempotency::{Begin, Lead};
use onceflight::store::Response;
use onceflight::{ErrorKind, IdempotencyTable, Role};

/// A timeout that even a stalled machine does not reach.
const LONG: Duration = Duration::from_secs(600);

pub fn work(url: &str, scope: &str, rules: Builder) {
    let builder = IdempotencyTable::builder().scope(scope).lease(LONG).store_timeout(LONG);
    let table = loop {
        match builder.clone().open(url) {
            Ok(table) => break table,
            // Opening times out after five seconds, so retry for a slow server.
            Err(error) if error.kind() == ErrorKind::Store => eprintln!("once more: {error}"),
            Err(error) => panic!("{error}"),
        }
    };
    let idempotency = rules.over(builder.open(url).expect("it was just there"));
    let mut leads = HashMap::new();
    for order in io::stdin().lock().lines() {
        let order = order.expect("text");
        let words: Vec<&str> = order.split(' ').collect();
        match words[..] {
            ["begin", key, lease] => {
                let lease = Duration::from_millis(lease.parse().expect("a number"));
                match table.request(key).lease(lease).begin().expect("an outcome") {
                    Begin::Lead(lead) => {
                        let left = text(lead.checkpoint().unwrap_or_default());
                        say(&format!("leads {} {left}", lead.attempt()));
                        leads.insert(key.to_owned(), lead);
                    }
                    Begin::Shared(response) | Begin::Replayed(response) => {
                        say(&format!("has {}", text(response.data())));
                    }
                    Begin::Bypass => panic!("nobody declines"),
                }
            }
            ["checkpoint", key, data] => {
                leads[key].set_checkpoint(data.as_bytes()).expect("it still leads");
                say("done");
            }
            ["complete", key, data] => {
                let lead: Lead<'_> = leads.remove(key).expect("it leads");
                lead.complete(Response::new(0, data.as_bytes())).expect("it still leads");
                say("done");
            }
            ["pay", key, body] => {
                let request = http::Request::post("/pay").header("host", "shop.example");
                let request = request
                    .header("authorization", scope)
                    .header("idempotency-key", format!("\"{key}\""));
                let request = request.header("content-type", "application/json");
                let pay = |_| http::Response::new(b"paid".to_vec());
                let response = idempotency.handle(request.body(body).expect("a request"), pay);
                assert_eq!(response.body(), b"paid", "{response:?}");
                let replayed = response.headers().contains_key("idempotent-replayed");
                say(if replayed { "has" } else { "executed" });
            }
            ["all", count, first] => {
                let (count, first): (u32, u32) =
                    (count.parse().expect("a number"), first.parse().expect("a number"));
                for key in (0..count).map(|number| format!("key-{}", (first + number) % count)) {
                    let response =
                        || Response::new(0, format!("{key}-of-{}", process::id()).as_bytes());
                    let outcome = table.run(&key, response).expect("an outcome");
                    let how = if outcome.role == Role::Led { "executed" } else { "has" };
                    say(&format!("{how} {key} {}", text(outcome.value.data())));
                }
                say("done");
            }
            _ => panic!("no such order: {order}"),
        }
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("text")
}

/// Prints a reply. The test harness captures `println`, and the prefix sets replies apart from the
/// harness's own output.
fn say(what: &str) {
    writeln!(io::stdout(), "\nsays: {what}").expect("a pipe");
}
