//! A client that pays for an order exactly once, despite server crashes and broken connections.
//!
//! ```text
//! cargo run --example payments --features http,sqlite
//! cargo run --example pay --features ureq -- http://127.0.0.1:8000/payments order-7 '{"from":"ada","to":"bob","cents":100}'
//! ```
//!
//! Kill the server during a payment and restart it: the client retries until it gets a response.
//! Running the client again with the same order returns the same payment.

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use onceflight::client::Operation;
use ureq::Agent;
use ureq::http::Request;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [url, order, payment] = &arguments[..] else {
        eprintln!("usage: pay URL ORDER PAYMENT");
        return ExitCode::from(2);
    };
    match pay(url, order, payment) {
        Ok((paid, response)) => {
            print!("{response}");
            if paid { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!(
                "{order} may or may not be paid: {error}. Run this again with the same order"
            );
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the order is paid, and the response's status and body.
fn pay(url: &str, order: &str, payment: &str) -> Result<(bool, String), ureq::Error> {
    // Time out and retry an attempt that hangs. Error statuses are returned as responses.
    let config = Agent::config_builder()
        .timeout_global(Some(Duration::from_secs(5)))
        .http_status_as_error(false);
    let agent: Agent = config.build().into();
    let request = Request::post(url).header("content-type", "application/json").body(payment)?;
    let operation = Operation::named(order).within(Duration::from_secs(120));
    let mut response = operation.send(&agent, &request)?;
    let status = response.status();
    Ok((status.is_success(), format!("{status}\n{}", response.body_mut().read_to_string()?)))
}
