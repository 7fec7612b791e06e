//! Decides from a response whether its request was executed. `settlement.rs` applies the result to
//! the key.
//!
//! The first pass reads the response:
//!
//! | first matching rule | the request |
//! |-|-|
//! | the inner service of a layer has reported an `Executed` | is classified by that value |
//! | the application has set `Onceflight-Keep` | is classified by that header |
//! | `replay_all` is set | was executed |
//! | the option `keep` classifies the status differently from [`Keep::usual`] | is classified by that option |
//! | a 4xx (including 408) or 503 with `Retry-After`, which asks for a retry | wasn't executed |
//! | a redirect to the same request elsewhere, or to a login (`redirect.rs`) | wasn't executed |
//! | any other status | is classified by [`Keep::usual`] |
//!
//! A gRPC call is classified by its gRPC status (`grpc.rs`), not by its HTTP status 200. Likewise,
//! the body decides for a failed GraphQL or JSON-RPC call (`call.rs`). A 503 alone proves nothing,
//! because gateways also send it after the application has received the request.
//!
//! The second pass reconsiders every "was executed" of the first pass, even if it came from
//! `Executed::Yes` or `Onceflight-Keep: yes`. A *view* is a web framework's handler, and *writing*
//! means writing to its database:
//!
//! | first matching rule | the request |
//! |-|-|
//! | the view hasn't written, and reports an error or shows a form with errors in a 200 | wasn't executed |
//! | the view has raised an exception | may have been executed |
//! | the body is truncated, with `at_most_once` | may have been executed |
//! | an event stream or the body of an RPC response is truncated, without `Executed` or `Onceflight-Keep` | may have been executed |
//!
//! Finally, if the request may have been executed and its view changes nothing but the database,
//! the view's transaction is rolled back. The request then counts as not executed.
//!
//! [`Rules::commits`] decides separately whether the transaction of `handle_in` commits.

use std::time::Duration;

use http::{HeaderValue, StatusCode};

use super::{AppResponse, Content, OnDoubt, grpc, is_event_stream};
use crate::error::{Error, ErrorKind};
use crate::http::call::HttpCall;
use crate::http::headers::{KEEP, NO, is_grpc};
use crate::http::rules::{Keep, Rules};

/// The classification of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub keep: Keep,
    /// The response's TTL, or `None` for the table's.
    pub ttl: Option<Duration>,
    /// Whether the verdict is valid only if the view's transaction is rolled back.
    pub undoes: bool,
}

impl From<Keep> for Verdict {
    fn from(keep: Keep) -> Self {
        Self { keep, ttl: None, undoes: false }
    }
}

/// The statuses below 500 that roll a transaction back. A 408 means that the work was aborted, and
/// the others mean that the request was rejected before its work began.
const ROLLED_BACK: [u16; 10] = [401, 403, 404, 405, 408, 412, 421, 425, 428, 429];

/// The statuses that release the key although the transaction commits a write. The rows record a
/// declined attempt, and the client tries again at once, for example with another card.
const DECLINED: [u16; 3] = [402, 409, 422];

impl Rules {
    pub fn verdict(&self, response: &AppResponse<'_>) -> Verdict {
        let mut verdict = response.by_header().unwrap_or_else(|| self.by_status(response).into());
        verdict.keep = response.known.unwrap_or(verdict.keep);
        if verdict.keep == Keep::Response {
            verdict = response.reconsider_success(verdict);
        }
        if verdict.keep == Keep::MayHaveHappened && response.signals.only_database {
            verdict = Verdict { undoes: true, ..Keep::NothingHappened.into() };
        }
        verdict
    }

    fn by_status(&self, response: &AppResponse<'_>) -> Keep {
        let status = response.effective_status();
        let keep = response.keep_by_status.unwrap_or_else(|| (self.keep)(status));
        let redirects_before_execution = || {
            let redirect = response.request.zip(response.header("location"));
            redirect.is_some_and(|(request, location)| {
                self.redirects_before_execution(request, status, location)
            })
        };
        if self.replay_all {
            Keep::Response
        } else if keep == Keep::usual(status)
            && (response.requests_retry(status) || redirects_before_execution())
        {
            Keep::NothingHappened
        } else {
            keep
        }
    }

    /// Returns whether the handler's transaction commits. After a response such as 402, the
    /// transaction commits and the key is released, because the handler's rows may record a
    /// declined payment, and the next attempt may succeed.
    pub fn commits(&self, response: &AppResponse<'_>) -> bool {
        // The request is omitted here, so that a failed GraphQL or JSON-RPC call counts as a 200
        // and commits. Such a call may have written rows that record its failure.
        let response = &AppResponse { request: None, ..*response };
        let is_kept = self.verdict(response).keep == Keep::Response;
        if response.by_header().is_some() {
            return is_kept;
        }
        let status = response.effective_status();
        if status.is_server_error() {
            return is_kept && !self.replay_all;
        }
        let had_no_effect =
            response.requests_retry(status) || ROLLED_BACK.contains(&status.as_u16());
        is_kept || (self.keep)(status) == Keep::usual(status) && !had_no_effect
    }

    /// Returns whether a response that [commits](Self::commits) may release its key only if the
    /// handler has written nothing. A handler may book a payment, and then turn a failed email into
    /// a 400, or redirect with a 307.
    pub fn may_follow_payment(&self, response: &AppResponse<'_>) -> bool {
        let status = response.status;
        if self.verdict(response).keep != Keep::NothingHappened {
            return false;
        }
        if !status.is_redirection() {
            return status.is_client_error() && !DECLINED.contains(&status.as_u16());
        }
        // With this status, only a redirect to a login releases the key.
        self.by_status(&AppResponse { status: StatusCode::SEE_OTHER, ..*response })
            == Keep::Response
    }
}

impl AppResponse<'_> {
    /// Returns the verdict in `Onceflight-Keep`, if the header is present and valid.
    pub(super) fn by_header(&self) -> Option<Verdict> {
        parse(self.header(KEEP)?)
    }

    /// Returns the response's status. If a call reports its failure with status 200, returns the
    /// HTTP status that is equivalent to that failure.
    fn effective_status(&self) -> StatusCode {
        if self.status != StatusCode::OK {
            return self.status;
        }
        match (grpc::status_of(self), self.content) {
            (Some(status), _) => status,
            (None, Content::Whole { body, .. }) => self.call().effective_status(body),
            (None, _) => self.status,
        }
    }

    fn call(&self) -> HttpCall {
        self.request
            .map_or(HttpCall::Plain, |request| request.call.with_response_type(self.content_type()))
    }

    fn requests_retry(&self, status: StatusCode) -> bool {
        self.header("retry-after").is_some()
            && (status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Applies the second pass to an apparent success.
    fn reconsider_success(&self, success: Verdict) -> Verdict {
        let signals = self.signals;
        // Form errors count only with status 200, because with any other status the user doesn't
        // see the page that shows them.
        let shows_errors = signals.shows_errors && self.status == StatusCode::OK;
        let kind = self.content_type();
        let is_certain = self.known.is_some() || self.by_header().is_some();
        let outcome_is_at_end = || {
            !is_certain
                && (is_event_stream(kind) || is_grpc(kind) || self.call() != HttpCall::Plain)
        };
        let is_broken = matches!(self.content, Content::Broken);
        // After a write, the error may concern another form, or an email that followed a payment.
        if (shows_errors || signals.reports_error) && !signals.has_written {
            Keep::NothingHappened.into()
        } else if signals.has_failed
            || is_broken && (self.on_doubt == OnDoubt::AtMostOnce || outcome_is_at_end())
        {
            Keep::MayHaveHappened.into()
        } else {
            success
        }
    }

    /// For a request in doubt, returns whether the application declared the doubt or gave no
    /// response of its own. In all other cases, the application has itself responded with a 5xx.
    pub(super) fn is_unanswered(&self) -> bool {
        let status = self.effective_status();
        let is_broken_success = matches!(self.content, Content::Broken) && status.is_success();
        self.known.is_some()
            || self.by_header().is_some()
            || Keep::is_gateways(status)
            || is_broken_success
    }

    /// Returns an error if `Onceflight-Keep` is invalid, and was therefore ignored.
    pub fn check(&self) -> Result<(), Error> {
        let Some(value) = self.header(KEEP).filter(|value| parse(value).is_none()) else {
            return Ok(());
        };
        let value = String::from_utf8_lossy(value);
        Err(Error::new(
            ErrorKind::Invalid,
            format!(
                "the header {KEEP}: {value:?} was ignored; write yes, no, unknown, or a time such as 90s, 15m, 24h or 7d"
            ),
        ))
    }
}

impl Verdict {
    /// Returns the verdict as a value of `Onceflight-Keep`.
    pub(super) fn to_header(self) -> Option<HeaderValue> {
        match (self.keep, self.ttl) {
            (Keep::Response, None) => Some(HeaderValue::from_static("yes")),
            (Keep::Response, Some(ttl)) => format!("{}ms", ttl.as_millis()).try_into().ok(),
            (Keep::NothingHappened, _) => Some(NO),
            (Keep::MayHaveHappened, _) => Some(HeaderValue::from_static("unknown")),
        }
    }
}

/// Parses `yes`, `no`, `unknown`, or a duration: `90`, `90s`, `500ms`, `15m`, `24h`, `7d`.
fn parse(value: &[u8]) -> Option<Verdict> {
    let text = str::from_utf8(value).ok()?.trim().to_ascii_lowercase();
    let (keep, ttl) = match &*text {
        "yes" => (Keep::Response, None),
        "no" => (Keep::NothingHappened, None),
        "unknown" => (Keep::MayHaveHappened, None),
        time => (Keep::Response, Some(parse_time(time)?)),
    };
    Some(Verdict { ttl, ..keep.into() })
}

fn parse_time(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_ms: u64 = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60 * 1000,
        "h" => 3600 * 1000,
        "d" => 24 * 3600 * 1000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit_ms).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::outcome::ViewSignals;

    #[test]
    fn keep_header_is_parsed_and_round_trips() {
        let stored = |ms| Some((Keep::Response, ms));
        for (value, verdict) in [
            ("yes", stored(None)),
            ("No", Some((Keep::NothingHappened, None))),
            (" unknown ", Some((Keep::MayHaveHappened, None))),
            ("500ms", stored(Some(500))),
            ("90", stored(Some(90_000))),
            ("90s", stored(Some(90_000))),
            ("15m", stored(Some(900_000))),
            ("24h", stored(Some(86_400_000))),
            ("7d", stored(Some(604_800_000))),
            ("0", stored(Some(0))),
            ("", None),
            ("maybe", None),
            ("1 h", None),
            ("-1", None),
            ("99999999999999999999", None),
            ("9999999999999999999d", None),
        ] {
            let expected = verdict
                .map(|(keep, ms)| Verdict { ttl: ms.map(Duration::from_millis), ..keep.into() });
            assert_eq!(parse(value.as_bytes()), expected, "{value:?}");
            let response = AppResponse {
                headers: &[(KEEP.as_bytes(), value.as_bytes())],
                ..response_with(200)
            };
            assert_eq!(response.check().is_ok(), verdict.is_some(), "{value:?}");
            // The header round-trips, so that a proxy in front gets the same verdict.
            if let Some(declared) = expected {
                assert_eq!(parse(declared.to_header().unwrap().as_bytes()), expected);
            }
        }
    }

    const EMPTY: Content<'_> = Content::Whole { body: b"", trailers: &[] };

    fn response_with(code: u16) -> AppResponse<'static> {
        AppResponse::new(None, StatusCode::from_u16(code).unwrap(), &[], EMPTY)
    }

    /// `tests/http/conformance/answers.json` covers responses without such observations.
    #[test]
    fn view_signals_correct_a_success() {
        use Keep::{MayHaveHappened as Maybe, NothingHappened as Free, Response as Stored};
        let nothing = ViewSignals::default();
        let errors = ViewSignals { shows_errors: true, ..nothing };
        let message = ViewSignals { reports_error: true, ..nothing };
        let failed = ViewSignals { has_failed: true, ..nothing };
        let undone = Verdict { undoes: true, ..Free.into() };
        for (code, signals, verdict) in [
            (200, errors, Free.into()),
            (303, errors, Stored.into()),
            (500, errors, Maybe.into()),
            (302, message, Free.into()),
            (302, ViewSignals { has_written: true, ..message }, Stored.into()),
            (200, ViewSignals { has_written: true, ..errors }, Stored.into()),
            (200, failed, Maybe.into()),
            (404, failed, Free.into()),
            (200, ViewSignals { only_database: true, ..failed }, undone),
            (500, ViewSignals { only_database: true, ..nothing }, undone),
            (402, ViewSignals { only_database: true, ..nothing }, Free.into()),
        ] {
            let response = AppResponse { signals, ..response_with(code) };
            assert_eq!(Rules::default().verdict(&response), verdict, "{code}");
        }
    }

    #[test]
    fn custom_classification_overrides_retry_after() {
        let stored = Rules { keep: Box::new(|_| Keep::Response), ..Rules::default() };
        let all = Rules { replay_all: true, ..Rules::default() };
        for code in [409, 503] {
            let again = AppResponse { headers: &[(b"retry-after", b"1")], ..response_with(code) };
            assert_eq!([&stored, &all].map(|it| it.verdict(&again).keep), [Keep::Response; 2]);
            let declared = AppResponse { headers: &[(b"Onceflight-Keep", b"no")], ..again };
            assert_eq!(
                [&stored, &all].map(|it| it.verdict(&declared).keep),
                [Keep::NothingHappened; 2]
            );
        }
    }

    /// A ledger entry for a declined card must not be rolled back.
    #[test]
    fn status_decides_whether_a_transaction_commits() {
        for code in 200..600 {
            let rolls_back =
                matches!(code, 401 | 403..=405 | 408 | 412 | 421 | 425 | 428 | 429 | 500..);
            assert_eq!(Rules::default().commits(&response_with(code)), !rolls_back, "{code}");
        }
    }
}
