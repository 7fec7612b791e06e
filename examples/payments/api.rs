//! The request handlers. A payment's ledger entries and the response stored for its idempotency key
//! commit in one transaction, so a crash cannot leave one without the other.

use std::thread;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{Method, Request, Response, StatusCode};
use onceflight::Error;
use onceflight::http::{Execution, Idempotency};
use rusqlite::Transaction;
use serde::Serialize;
use serde_json::json;

use crate::ledger::{Booked, Ledger, Order};

pub struct Api {
    pub idempotency: Idempotency,
    pub ledger: Ledger,
    /// An artificial delay between booking a payment and committing it.
    pub pause: Duration,
}

impl Api {
    pub fn answer(&self, request: Request<Bytes>) -> Response<Vec<u8>> {
        let request_line = format!("{} {}", request.method(), request.uri());
        let result = match (request.method(), request.uri().path()) {
            (&Method::POST, "/payments") => self.pay(request),
            (&Method::GET, "/payments") => self.ledger.payments().map(|all| ok(&all)),
            (&Method::GET, "/accounts") => self.ledger.accounts().map(|all| ok(&all)),
            (&Method::GET, path) => self.payment_at(path),
            _ => Ok(not_found()),
        };
        let response = result.unwrap_or_else(|error| failed(&error));
        if let Some(error) = response.extensions().get::<Error>() {
            eprintln!("{request_line}: {error}");
        }
        response
    }

    /// Serves the path that a payment's `Location` header names.
    fn payment_at(&self, path: &str) -> Result<Response<Vec<u8>>, Error> {
        let Some(Ok(id)) = path.strip_prefix("/payments/").map(str::parse) else {
            return Ok(not_found());
        };
        Ok(self.ledger.payment(id)?.map_or_else(not_found, |payment| ok(&payment)))
    }

    fn pay(&self, request: Request<Bytes>) -> Result<Response<Vec<u8>>, Error> {
        // Parse before claiming the key, so that a malformed request does not use it up.
        let order = match serde_json::from_slice(request.body()) {
            Ok(order) => order,
            Err(error) => {
                return Ok(json_response(
                    StatusCode::BAD_REQUEST,
                    &json!({ "error": error.to_string() }),
                ));
            }
        };
        let mut connection = self.ledger.connect()?;
        let tx = connection.transaction().map_err(|error| Error::store(error.to_string()))?;
        Ok(self.idempotency.handle_in(request, tx, |request, tx| self.book(&request, tx, &order)))
    }

    /// Books the order. On any failure, the transaction is rolled back and the key is released.
    fn book(
        &self,
        request: &Request<Bytes>,
        tx: &Transaction<'_>,
        order: &Order,
    ) -> Response<Vec<u8>> {
        let booked = match Ledger::book(tx, order) {
            Ok(booked) => booked,
            Err(error) => return failed(&error),
        };
        let execution = request.extensions().get::<Execution>().expect("a POST has a key");
        eprintln!("{}: booked, not yet committed", execution.key);
        thread::sleep(self.pause);
        booking_response(&booked)
    }
}

/// Returns a 503, which means that the request had no effect.
fn failed(error: &Error) -> Response<Vec<u8>> {
    let mut response =
        json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({ "error": "try again later" }));
    response.extensions_mut().insert(error.clone());
    response
}

/// Builds the response to a booking. A rejection releases the key, because the funds or the account
/// may exist by the time of a retry.
fn booking_response(booked: &Booked) -> Response<Vec<u8>> {
    match booked {
        Booked::Payment(payment) => {
            let mut response = json_response(StatusCode::CREATED, payment);
            let location = HeaderValue::try_from(format!("/payments/{}", payment.id));
            response.headers_mut().insert(LOCATION, location.expect("digits"));
            response
        }
        Booked::NoSuchAccount => {
            json_response(StatusCode::NOT_FOUND, &json!({ "error": "no such account" }))
        }
        Booked::TooLittle => {
            json_response(StatusCode::PAYMENT_REQUIRED, &json!({ "error": "too little money" }))
        }
    }
}

fn not_found() -> Response<Vec<u8>> {
    let routes = "POST or GET /payments, GET /payments/ID, or GET /accounts";
    json_response(StatusCode::NOT_FOUND, &json!({ "error": routes }))
}

fn ok(value: &impl Serialize) -> Response<Vec<u8>> {
    json_response(StatusCode::OK, value)
}

fn json_response(status: StatusCode, value: &impl Serialize) -> Response<Vec<u8>> {
    let mut body = serde_json::to_vec(value).expect("JSON");
    body.push(b'\n');
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
