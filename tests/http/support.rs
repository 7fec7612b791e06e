//! Helpers that build requests and responses, and provide temporary stores.

use std::sync::Arc;

use http::{Request, Response};
use onceflight::http::Execution;
use onceflight::store::{MemoryStore, Store};
use test_support::temp_dir;

/// Returns a payment request with this key.
pub fn request(key: &str, body: &'static str) -> Request<&'static str> {
    Request::post("/pay").header("idempotency-key", format!("\"{key}\"")).body(body).unwrap()
}

pub fn response_with(status: u16) -> Response<Vec<u8>> {
    Response::builder().status(status).body(b"x".to_vec()).unwrap()
}

/// Returns the `Execution` in a request's extensions.
pub fn execution<B>(request: &Request<B>) -> Execution {
    request.extensions().get::<Execution>().expect("an execution").clone()
}

/// Returns the name of the problem in a response.
pub fn problem(response: &Response<Vec<u8>>) -> String {
    let document: serde_json::Value = serde_json::from_slice(response.body()).expect("a problem");
    let name =
        document["type"].as_str().and_then(|kind| kind.strip_prefix("urn:onceflight:problem:"));
    name.expect("a problem's type").into()
}

/// Runs a test over a memory store and over SQLite.
pub fn over_stores(test: impl Fn(&Arc<dyn Store>)) {
    test(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>));
    if cfg!(feature = "sqlite") {
        let dir = temp_dir();
        let url = format!("sqlite:{}", dir.path().join("records.db").display());
        test(&onceflight::store::open(&url).expect("a store"));
    }
}
