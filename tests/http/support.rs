//! Helpers that build requests and responses, and provide temporary stores.

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs, process};

use http::{Request, Response};
use onceflight::http::Execution;
use onceflight::store::{MemoryStore, Store};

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

/// A temporary directory, which is removed on drop.
pub struct Dir(pub PathBuf);

impl Dir {
    pub fn new(name: &str) -> Self {
        let path = env::temp_dir().join(format!("onceflight-http-{name}-{}", process::id()));
        fs::create_dir(&path).expect("a directory");
        Self(path)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs a test over a memory store and over SQLite.
pub fn over_stores(name: &str, test: impl Fn(&Arc<dyn Store>)) {
    test(&(Arc::new(MemoryStore::new()) as Arc<dyn Store>));
    if cfg!(feature = "sqlite") {
        let dir = Dir::new(name);
        let url = format!("sqlite:{}", dir.0.join("records.db").display());
        test(&onceflight::store::open(&url).expect("a store"));
    }
}
