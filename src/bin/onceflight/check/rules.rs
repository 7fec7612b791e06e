//! Evaluates a server's responses against two conventions, which differ in a few points.
//!
//! | A POST or PATCH | created-then-ok | draft standard |
//! |-|-|-|
//! | succeeds for the first time | 201 | any success |
//! | is repeated | 200 with the same body | the same status and body |
//! | is repeated while the first is in progress | 409, or the first response | 409, or the first response |
//! | reuses a key with another body | is not executed | 422 |
//! | has no key | 400 | 400, unless keys are optional |
//!
//! The draft standard is draft-ietf-httpapi-idempotency-key-header-07.

use http::{Method, StatusCode};

use super::client::{CheckResponse, RequestError};

/// The violations of each convention.
pub struct Evaluation {
    /// Whether created-then-ok expects 201 for the first request and 200 for a repeated one.
    creates: bool,
    pub created_then_ok: Violations,
    pub draft: Violations,
}

impl Evaluation {
    pub fn new(method: &Method) -> Self {
        let creates = matches!(*method, Method::POST | Method::PATCH);
        Self { creates, created_then_ok: Violations::default(), draft: Violations::default() }
    }

    pub fn has_passed(&self) -> bool {
        self.created_then_ok.0.is_empty() || self.draft.0.is_empty()
    }

    fn add_to_both(&mut self, why: String) {
        self.created_then_ok.add(why.clone());
        self.draft.add(why);
    }

    pub fn first(&mut self, first: &CheckResponse) {
        if self.creates && first.status != StatusCode::CREATED {
            self.created_then_ok
                .add(format!("the first success returned {}, not 201", code(first)));
        }
    }

    pub fn repeated(&mut self, first: &CheckResponse, again: &CheckResponse) {
        if !again.status.is_success() {
            return self.add_to_both(format!("a repeated request returned {}", code(again)));
        }
        if again.body != first.body {
            let why = "a repeated request returned a different body, so it was executed again";
            return self.add_to_both(why.into());
        }
        if self.creates && again.status != StatusCode::OK {
            self.created_then_ok
                .add(format!("a repeated success returned {}, not 200", code(again)));
        }
        if again.status != first.status {
            let first = code(first);
            let again = code(again);
            self.draft.add(format!(
                "a repeated success returned {again}, but the first returned {first}"
            ));
        }
    }

    /// Evaluates the response to a request that has the same key as the first request but a
    /// different body.
    pub fn reused(&mut self, first: &CheckResponse, reused: &CheckResponse) {
        let status = code(reused);
        let executed = reused.status.is_success() && reused.body != first.body;
        let why = format!("a different body with the same key returned {status}, not 422");
        if executed || reused.status.is_server_error() {
            self.add_to_both(why);
        } else if reused.status != StatusCode::UNPROCESSABLE_ENTITY {
            self.draft.add(why);
        }
    }

    pub fn concurrent(&mut self, responses: &[Result<CheckResponse, RequestError>]) {
        let mut successes = Vec::new();
        for response in responses {
            match response {
                Ok(response) if response.status.is_success() => successes.push(response),
                Ok(response) if response.status == StatusCode::CONFLICT => {}
                Ok(response) => {
                    self.add_to_both(format!(
                        "a concurrent request returned {}, not 409",
                        code(response)
                    ));
                }
                Err(error) => {
                    self.add_to_both(format!("a concurrent request got no response: {error}"));
                }
            }
        }
        let Some(first) = successes.first() else {
            return self.add_to_both("no concurrent request succeeded".into());
        };
        if successes.iter().any(|response| response.body != first.body) {
            let why =
                "concurrent requests returned different bodies, so more than one was executed";
            return self.add_to_both(why.into());
        }
        let created = successes.iter().filter(|it| it.status == StatusCode::CREATED).count();
        if self.creates && created > 1 {
            let why = format!("{created} concurrent requests returned 201, not one");
            self.created_then_ok.add(why);
        }
    }

    pub fn without_key(&mut self, response: &CheckResponse) {
        if response.status == StatusCode::BAD_REQUEST {
            return;
        }
        let why = format!("a request without a key returned {}, not 400", code(response));
        if response.status.is_success() {
            self.created_then_ok.add(why);
        } else {
            self.add_to_both(why);
        }
    }
}

/// The violations of one convention.
#[derive(Default)]
pub struct Violations(pub Vec<String>);

impl Violations {
    /// Adds a violation unless it is already listed.
    fn add(&mut self, why: String) {
        if !self.0.contains(&why) {
            self.0.push(why);
        }
    }
}

fn code(response: &CheckResponse) -> u16 {
    response.status.as_u16()
}
