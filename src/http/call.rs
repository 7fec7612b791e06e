//! Recognises GraphQL and JSON-RPC calls, which report failures with status 200. `outcome/grpc.rs`
//! handles gRPC.

use http::StatusCode;
use memchr::memmem;
use serde_json::Value;

use super::headers::{is_type, status};

/// The protocol by which a response reports its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpCall {
    /// The HTTP status is the outcome.
    Plain,
    GraphQl,
    JsonRpc,
}

/// Maximum length of a call's JSON text, which excludes any uploaded files. Longer bodies aren't
/// parsed.
const MAX_CALL_LEN: usize = 1 << 20;

/// The tokens that can start a GraphQL document.
const DOCUMENT_STARTS: [&str; 5] = ["{", "query", "mutation", "subscription", "fragment"];

/// The members that refer to a persisted document instead of containing its text.
const DOCUMENT_ID_MEMBERS: [&str; 3] = ["documentId", "id", "doc_id"];

impl HttpCall {
    pub fn of(content_type: &[u8], body: &[u8]) -> Self {
        if content_type.starts_with(b"application/graphql") {
            return Self::GraphQl;
        }
        let Some(parsed) = parse(body) else { return Self::Plain };
        if calls(&parsed).any(|call| call["jsonrpc"].is_string() && call["method"].is_string()) {
            Self::JsonRpc
        } else if calls(&parsed).any(is_graphql) {
            Self::GraphQl
        } else {
            Self::Plain
        }
    }

    /// Returns `GraphQl` if the response's `Content-Type` declares GraphQL. Otherwise returns
    /// `self`.
    pub fn with_response_type(self, content_type: &[u8]) -> Self {
        let is_declared = is_type(content_type, &["application/graphql-response+json"]);
        if is_declared { Self::GraphQl } else { self }
    }

    /// Returns the HTTP status that is equivalent to a 200 response with this body. A batch counts
    /// as 200 if any of its calls does, and otherwise gets the highest status of its calls.
    pub fn effective_status(self, body: &[u8]) -> StatusCode {
        let (marker, classify): (&[u8], fn(&Value) -> u16) = match self {
            Self::Plain => return StatusCode::OK,
            Self::GraphQl => (b"\"errors\"", graphql_status),
            Self::JsonRpc => (b"\"error\"", json_rpc_status),
        };
        if !contains(body, marker) {
            return StatusCode::OK;
        }
        let Ok(parsed) = serde_json::from_slice::<Value>(body) else { return StatusCode::OK };
        let statuses = calls(&parsed).map(classify);
        statuses.max_by_key(|&code| (code == 200, code)).map_or(StatusCode::OK, status)
    }
}

/// Parses a body if it looks like a call.
fn parse(text: &[u8]) -> Option<Value> {
    let markers = ["\"query\"", "\"jsonrpc\"", "\"variables\"", "\"extensions\"", "\"documentId\""];
    let may_be_call =
        text.len() <= MAX_CALL_LEN && markers.iter().any(|it| contains(text, it.as_bytes()));
    may_be_call.then(|| serde_json::from_slice(text).ok())?
}

fn is_graphql(call: &Value) -> bool {
    let is_graphql_member = |name: &String| {
        ["query", "operationName", "variables", "extensions"]
            .iter()
            .chain(&DOCUMENT_ID_MEMBERS)
            .any(|it| it == name)
    };
    let is_stored = DOCUMENT_ID_MEMBERS.iter().any(|&name| call[name].is_string())
        && call.as_object().is_some_and(|members| members.keys().all(is_graphql_member));
    is_stored || has_hash(call) || call["query"].as_str().is_some_and(is_document)
}

/// Returns whether a call is an automatic persisted query. The client of such a query first sends
/// only the query's hash, and adds the query's text if the server requests it.
fn has_hash(call: &Value) -> bool {
    call["extensions"]["persistedQuery"]["sha256Hash"].is_string()
}

/// If every call in a JSON text carries the hash of its query, returns the nesting depth of the
/// member `query`. The hash then identifies the query, so the fingerprint can ignore that member.
pub(super) fn depth_of_hashed_query(text: &[u8]) -> Option<usize> {
    let parsed = contains(text, b"\"persistedQuery\"").then(|| parse(text))??;
    calls(&parsed).all(has_hash).then(|| 1 + usize::from(parsed.is_array()))
}

fn is_document(text: &str) -> bool {
    // The document isn't parsed, so only its first token is checked.
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| DOCUMENT_STARTS.iter().any(|word| line.starts_with(word)))
}

fn graphql_status(response: &Value) -> u16 {
    let errors = response["errors"].as_array().map_or(&[][..], Vec::as_slice);
    let is_result = |(name, value): (&String, &Value)| name != "__typename" && !value.is_null();
    match response.get("data") {
        _ if errors.is_empty() => 200,
        Some(Value::Object(fields)) if fields.iter().any(is_result) => 200,
        // A response with nothing but errors means that the call was rejected before execution.
        // APIs other than GraphQL also return `errors`, but together with their results.
        None if is_only_errors(response, errors) => 400,
        None => 200,
        Some(_) if errors.iter().all(requests_query_text) => 400,
        // The call failed during execution.
        Some(_) => 500,
    }
}

/// Returns whether a response has only the members that the specification allows. Some servers add
/// `id` and `status` in a batch.
fn is_only_errors(response: &Value, errors: &[Value]) -> bool {
    let is_standard = |name: &String| ["errors", "extensions", "id", "status"].contains(&&**name);
    response.as_object().is_some_and(|members| members.keys().all(is_standard))
        && errors.iter().all(Value::is_object)
}

/// Returns whether an error requests the text of a persisted query. Some servers send such an error
/// with `"data": null`, although they have executed nothing.
fn requests_query_text(error: &Value) -> bool {
    let starts_with = |value: &Value, start| value.as_str().is_some_and(|it| it.starts_with(start));
    starts_with(&error["message"], "PersistedQueryNot")
        || starts_with(&error["extensions"]["code"], "PERSISTED_QUERY_NOT_")
}

fn json_rpc_status(response: &Value) -> u16 {
    match response.get("error").filter(|error| !error.is_null()) {
        None => 200,
        Some(error) => match error["code"].as_i64() {
            // These codes mean a parse error, an invalid request, an unknown method and invalid
            // parameters.
            Some(-32700 | -32602..=-32600) => 400,
            _ => 500,
        },
    }
}

/// Returns the calls of a batch, or the single call.
fn calls(parsed: &Value) -> impl Iterator<Item = &Value> {
    parsed.as_array().map_or(std::slice::from_ref(parsed), Vec::as_slice).iter()
}

fn contains(body: &[u8], marker: &[u8]) -> bool {
    memmem::find(body, marker).is_some()
}

/// `tests/http/conformance/answers.json` covers the classification of responses.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_is_recognised_by_its_body() {
        let of = |body: &str| HttpCall::of(b"application/json", body.as_bytes());
        for body in [
            r#"{"query":"mutation { pay(cents: 5) { id } }","variables":{}}"#,
            r#"{"operationName":"Pay","query":"\n  # pays\nmutation Pay { pay }"}"#,
            r#"[{"query":"{ a }"},{"query":"{ b }"}]"#,
            r#"{"extensions":{"persistedQuery":{"version":1,"sha256Hash":"4f2c"}}}"#,
            r#"{"documentId":"sha256:4f2c"}"#,
            r#"{"id":"4f2c","variables":{"cents":5}}"#,
        ] {
            assert_eq!(of(body), HttpCall::GraphQl, "{body}");
        }
        assert_eq!(of(r#"{"jsonrpc":"2.0","method":"pay","id":1}"#), HttpCall::JsonRpc);
        assert_eq!(HttpCall::of(b"application/graphql", b"{ a }"), HttpCall::GraphQl);
        for body in [
            r#"{"query":"green tea"}"#,
            r#"{"method":"pay"}"#,
            r#"{"id":"welcome","variables":{},"to":"ada"}"#,
            r#"{"query":"#,
            "[]",
            "",
        ] {
            assert_eq!(of(body), HttpCall::Plain, "{body}");
        }
    }

    /// An ordinary API may name a resource by `id` alone, and a long body is too costly to parse.
    #[test]
    fn body_without_a_marker_or_beyond_the_limit_is_plain() {
        let of = |body: &str| HttpCall::of(b"application/json", body.as_bytes());
        assert_eq!(of(r#"{"id":"4f2c"}"#), HttpCall::Plain);
        let long = " ".repeat(MAX_CALL_LEN) + r#"{"query":"{ a }"}"#;
        assert_eq!(of(&long), HttpCall::Plain);
    }
}
