//! Builds the response to a request that isn't executed, as plain data that any server can send.
//! This is step 3 of the parent module.
//!
//! A *replay* is the stored response, without the headers that were meant for another client or
//! origin. A *rejection* reports a [`Problem`] as a document, a gRPC status, or an HTML page
//! (`page.rs`).

mod guessable;
mod page;

use std::borrow::Cow;

use http::{Method, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

pub(crate) use self::guessable::GuessableRequest;

use super::credentials::Credentials;
use super::headers::{HeaderField, KEEP, REPLAYED, find, is_cors_header, is_field, to_map};
use super::problem::Problem;
use super::reader::open_withheld;
use super::record::{self, CLIENT_HEADER};
use super::request::{Format, Recipient};
use super::rules::Rules;
use crate::fingerprint::Fingerprint;

/// The header that names a rejection's problem, so that a script can identify the problem even if
/// it receives an HTML page.
const PROBLEM: &str = "Onceflight-Problem";

/// The characters that `grpc-message` must escape.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

pub(crate) struct Reply<'k> {
    pub status: StatusCode,
    headers: Vec<(&'k [u8], Cow<'k, [u8]>)>,
    pub body: Cow<'k, [u8]>,
    /// `None` for a replay.
    pub problem: Option<Problem>,
}

impl Rules {
    /// Returns the reply to a request whose key has this record. `client` identifies the requesting
    /// client by its cookies: see `request/cookies.rs`. Without `credentials`, the response's
    /// credentials mark isn't checked.
    pub fn replay<'k>(
        &self,
        to: &Recipient,
        client: Option<Fingerprint>,
        guessable: Option<&GuessableRequest>,
        credentials: Option<&Credentials>,
        method: &Method,
        (status, data): (i32, &'k [u8]),
    ) -> Reply<'k> {
        let may_open = credentials.is_some_and(Credentials::overrides_reader_mark);
        let withheld = open_withheld(data).filter(|_| may_open);
        let (status, data) = withheld.unwrap_or((status, data));
        let stored = match record::read(status, data) {
            Ok(stored) if stored.is_undecided() => {
                return self.refusal(to, &Problem::OutcomeUnknown);
            }
            // A copy (see `legacy/copy.rs`) doesn't record who may read it, so no caller gets
            // its response.
            Ok(stored) if stored.is_copy() => return self.refusal(to, &Problem::CarriedOut),
            Ok(stored) => stored,
            Err(problem) => return self.refusal(to, &problem),
        };
        if let Some(credentials) = credentials
            && let Err(problem) = self.check_credentials(credentials, &stored)
        {
            return self.refusal(to, &problem);
        }
        let is_client = |mark| client.is_some_and(|client| client.to_string().as_bytes() == mark);
        let is_first_client = find(&stored.fields, CLIENT_HEADER).is_none_or(is_client);
        let granted = find(&stored.fields, "access-control-allow-origin");
        let is_granted =
            to.origin.as_deref().is_none_or(|it| granted == Some(it) || granted == Some(b"*"));
        let is_omitted = |name: &[u8]| {
            let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
            is(REPLAYED)
                || is(CLIENT_HEADER)
                || is("set-cookie") && !is_first_client
                || is_cors_header(name) && !is_granted
        };
        let kept = stored.fields.iter().filter(|(name, _)| !is_omitted(name));
        let headers = kept.filter_map(|&(name, value)| match guessable {
            Some(request) if name.eq_ignore_ascii_case(b"set-cookie") => {
                Some((name, request.replayed_cookie(value)?))
            }
            _ => Some((name, value.into())),
        });
        let mut reply = Reply {
            status: self.successes(method, stored.status).map_or(stored.status, |(_, again)| again),
            headers: headers.collect(),
            body: stored.body.into(),
            problem: None,
        };
        reply.add(REPLAYED, "true");
        // The proxy must not store the replay, because this server decides when it expires.
        if to.is_proxy {
            reply.add(KEEP, "no");
        }
        reply
    }

    /// Returns a rejection: a problem document (RFC 9457), an HTML page, or a gRPC status.
    pub fn refusal(&self, to: &Recipient, problem: &Problem) -> Reply<'static> {
        let mut reply = Reply {
            status: problem.status(),
            headers: Vec::new(),
            body: Cow::Borrowed(b""),
            problem: Some(problem.clone()),
        };
        if let Some(call) = &to.grpc {
            let message = utf8_percent_encode(&problem.detail(), ESCAPED).to_string();
            reply.status = StatusCode::OK;
            reply.add("Content-Type", &call[..]);
            reply.add("grpc-status", problem.grpc_status().to_string());
            reply.add("grpc-message", message);
        } else {
            reply.add("Content-Type", to.format.content_type());
            reply.body = self.body(problem, to.format).into_bytes().into();
        }
        if problem.is_temporary() {
            // The delay is rounded up, so that no client retries too early.
            let after = self.retry_after;
            let seconds = after.as_secs().saturating_add(u64::from(after.subsec_nanos() > 0));
            reply.add("Retry-After", seconds.max(1).to_string());
        }
        reply.add(PROBLEM, problem.name());
        // The proxy must not store a rejection, so it normally gets `no`. After a failed commit or
        // a lost response it gets `unknown`, because the request may have been executed. The proxy
        // would otherwise take `Retry-After` to mean that nothing happened, and would allow a
        // retry. This server can't deduplicate that retry if the request arrived here without a
        // key.
        if to.is_proxy {
            let is_unknown = matches!(problem, Problem::CommitFailed | Problem::NoResponse(_));
            reply.add(KEEP, if is_unknown { "unknown" } else { "no" });
        }
        if let Some(docs) = &self.docs {
            reply.add("Link", format!("<{docs}>; rel=\"help\""));
        }
        reply
    }

    /// Returns the status to send to the caller whose request was executed.
    pub fn first_status(&self, method: &Method, status: StatusCode) -> StatusCode {
        self.successes(method, status).map_or(status, |(first, _)| first)
    }

    /// Returns the configured statuses for a first response and for a replay, if they apply to this
    /// response. PUT and DELETE are idempotent, so they keep their own status.
    fn successes(&self, method: &Method, status: StatusCode) -> Option<(StatusCode, StatusCode)> {
        let creates = matches!(*method, Method::POST | Method::PATCH);
        self.successes.filter(|_| creates && status.is_success())
    }

    fn body(&self, problem: &Problem, format: Format) -> String {
        if format == Format::Page {
            return problem.page(self.page.as_deref());
        }
        let kind = format!("{}{}", self.problems, problem.name());
        let [kind, title, detail] = [&*kind, problem.title(), &problem.detail()].map(Value::from);
        let status = problem.status().as_u16();
        format!(r#"{{"type":{kind},"title":{title},"status":{status},"detail":{detail}}}"#)
    }
}

impl Reply<'_> {
    /// Adds a header, unless it is invalid.
    fn add(&mut self, name: &'static str, value: impl Into<Vec<u8>>) {
        let value = value.into();
        if is_field((name.as_bytes(), &value)) {
            self.headers.push((name.as_bytes(), value.into()));
        }
    }

    pub fn fields(&self) -> impl Iterator<Item = HeaderField<'_>> {
        self.headers.iter().map(|(name, value)| (*name, &**value))
    }

    /// Converts the reply to an `http` response. A rejection has its problem in the extensions.
    pub fn into_response(self) -> Response<Vec<u8>> {
        let headers = to_map(self.fields());
        let mut response = Response::new(self.body.into_owned());
        (*response.status_mut(), *response.headers_mut()) = (self.status, headers);
        if let Some(problem) = self.problem {
            response.extensions_mut().insert(problem);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use http::header::{CONTENT_TYPE, LINK, RETRY_AFTER};

    use super::*;
    use crate::http::headers::status;

    /// Checks each row of the table of [`Problem`], whose names are stable.
    #[test]
    fn rejections_match_the_problem_table() {
        let rules = Rules { docs: Some("https://example.org/keys".into()), ..Rules::default() };
        let not_kept = Problem::ResponseNotKept(status(202));
        let too_large = Problem::RequestTooLarge { len: 2, most: 1 };
        for (problem, code, name, is_temporary) in [
            (Problem::KeyMissing, 400, "key-missing", false),
            (Problem::KeyInvalid("a \"reason\""), 400, "key-invalid", false),
            (Problem::RequestIncomplete, 400, "request-incomplete", false),
            (Problem::LengthRequired, 411, "length-required", false),
            (Problem::KeyReused, 422, "key-reused", false),
            (Problem::InProgress, 409, "in-progress", true),
            (Problem::OutcomeUnknown, 409, "outcome-unknown", false),
            (not_kept, 409, "response-not-kept", false),
            (Problem::CarriedOut, 409, "carried-out", false),
            (Problem::NotAccepted(status(402)), 402, "not-accepted", false),
            (too_large, 413, "request-too-large", false),
            (Problem::Unavailable, 503, "unavailable", true),
            (Problem::Overloaded, 503, "overloaded", true),
            (Problem::CommitFailed, 503, "commit-failed", true),
            (Problem::NothingHappened, 503, "nothing-happened", true),
            (Problem::RecordCorrupt, 500, "record-corrupt", false),
            (Problem::NoResponse(status(502)), 502, "no-response", false),
        ] {
            let reply = rules.refusal(&Recipient::default(), &problem).into_response();
            assert_eq!(reply.status(), code);
            assert_eq!(reply.headers()[CONTENT_TYPE], "application/problem+json");
            assert_eq!(reply.headers().contains_key(RETRY_AFTER), is_temporary, "{name}");
            assert_eq!(reply.headers()["onceflight-problem"], name);
            assert_eq!(reply.headers()[LINK], "<https://example.org/keys>; rel=\"help\"");
            let body: serde_json::Value = serde_json::from_slice(reply.body()).unwrap();
            assert_eq!(body["type"], format!("urn:onceflight:problem:{name}"));
            assert_eq!(body["status"], code);
            assert_eq!(body["title"], problem.title());
            assert_eq!(body["detail"], problem.detail());
            page::tests::agrees_with_the_document(&problem);
        }
    }

    #[test]
    fn invalid_header_values_are_omitted() {
        let rules = Rules { docs: Some("a\nb".into()), ..Rules::default() };
        let reply = rules.refusal(&Recipient::default(), &Problem::KeyMissing);
        assert!(reply.fields().all(|(name, _)| name != b"Link"));
    }
}
