//! What an answer says about its request. `settlement.rs` makes of it what becomes of the key.
//!
//! It is found in two passes. The first reads the answer:
//!
//! | the first of these that applies | the request |
//! |-|-|
//! | the layer knows it, by `Executed` | as it says |
//! | the application's own header `Onceflight-Keep` | as it says |
//! | every answer is to be replayed | was executed |
//! | `keep` says something else than [`Keep::usual`] | as it says |
//! | a 4xx (408 too) or a 503, with `Retry-After`: the server wants the request again | wasn't executed |
//! | a redirect that wants the request elsewhere, or a login before (`redirect.rs`) | wasn't executed |
//! | the status | see [`Keep::usual`] |
//!
//! The status of a gRPC call is its own (`grpc.rs`), and not the 200 that carries it; so is that of a failed call of
//! GraphQL or JSON-RPC (`call.rs`). A 503 alone says nothing: gateways answer it too, after the application has received the
//! request.
//!
//! The second pass corrects "was executed", whichever row has said so: also `Executed::Yes` and `Onceflight-Keep: yes`.
//!
//! | the first of these that applies | the request |
//! |-|-|
//! | a 200 shows a form with errors; or the view leaves a message of an error, and hasn't written | wasn't executed |
//! | the view has raised an exception | may have been executed |
//! | the body broke off, with `at_most_once` | may have been executed |
//! | a body of events or of a call broke off, and neither `Executed` nor `Onceflight-Keep` is there | may have been executed |
//! | the view leaves a message of an error, and has written | was executed, and its answer stays [`BRIEFLY`] |
//!
//! Last, a view that changes only its database and may have been executed is rolled back, and so wasn't executed.
//!
//! Whether the transaction of `handle_in` commits is another question, with its own list of statuses: [`Rules::commits`].

use std::time::Duration;

use http::{HeaderValue, StatusCode};

use super::{AppResponse, Content, grpc, is_events};
use crate::error::{Error, ErrorKind};
use crate::http::call::HttpCall;
use crate::http::headers::{KEEP, NO, is_grpc};
use crate::http::rules::{Keep, Rules};

/// A view that has written and tells of an error may have noted a declined card, or lost a mail after the payment. With this ttl
/// a second click doesn't pay, and another card can be tried later.
const BRIEFLY: Duration = Duration::from_secs(10);

/// What an answer says about its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub keep: Keep,
    /// How long the response is kept; `None`: for the table's ttl.
    pub ttl: Option<Duration>,
    /// It holds only if the view's transaction is rolled back.
    pub undoes: bool,
}

impl From<Keep> for Verdict {
    fn from(keep: Keep) -> Self {
        Self { keep, ttl: None, undoes: false }
    }
}

/// The statuses below 500 that roll a transaction back. They turn a request away before its work; 408 gives it up.
const ROLLED_BACK: [u16; 10] = [401, 403, 404, 405, 408, 412, 421, 425, 428, 429];

impl Rules {
    pub fn verdict(&self, answer: &AppResponse<'_>) -> Verdict {
        let mut verdict = answer.by_header().unwrap_or_else(|| self.by_status(answer).into());
        verdict.keep = answer.known.unwrap_or(verdict.keep);
        if verdict.keep == Keep::Response {
            verdict = answer.corrected(verdict);
        }
        if verdict.keep == Keep::MayHaveHappened && answer.signals.only_database {
            verdict = Verdict { undoes: true, ..Keep::NothingHappened.into() };
        }
        verdict
    }

    fn by_status(&self, answer: &AppResponse<'_>) -> Keep {
        let status = answer.effective_status();
        let keep = answer.keep_by_status.unwrap_or_else(|| (self.keep)(status));
        let sends_away = || {
            let redirect = answer.request.zip(answer.header("location"));
            redirect.is_some_and(|(request, location)| self.sends_away(request, status, location))
        };
        if self.replay_all {
            Keep::Response
        } else if keep == Keep::usual(status) && (answer.wants_it_again(status) || sends_away()) {
            Keep::NothingHappened
        } else {
            keep
        }
    }

    /// Whether the rows commit that a handler has written in its transaction. An answer such as 402 commits them, and frees
    /// the key: the rows may record a declined payment, and the next attempt may succeed.
    pub fn commits(&self, answer: &AppResponse<'_>) -> bool {
        // Without the request, a failed call of GraphQL or JSON-RPC counts as its 200. It may have noted something.
        let answer = &AppResponse { request: None, ..*answer };
        let is_kept = self.verdict(answer).keep == Keep::Response;
        if answer.by_header().is_some() {
            return is_kept;
        }
        let status = answer.effective_status();
        if status.is_server_error() {
            return is_kept && !self.replay_all;
        }
        let has_done_nothing =
            answer.wants_it_again(status) || ROLLED_BACK.contains(&status.as_u16());
        is_kept || (self.keep)(status) == Keep::usual(status) && !has_done_nothing
    }
}

impl AppResponse<'_> {
    /// What the application says by `Onceflight-Keep`, if that can be read.
    pub(super) fn by_header(&self) -> Option<Verdict> {
        parse(self.header(KEEP)?)
    }

    /// Its status; for a call that reports its failure with 200, the status that says the same.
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
            .map_or(HttpCall::Plain, |request| request.call.answered_as(self.content_type()))
    }

    fn wants_it_again(&self, status: StatusCode) -> bool {
        self.header("retry-after").is_some()
            && (status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE)
    }

    /// The verdict of an answer that looks like a success.
    fn corrected(&self, success: Verdict) -> Verdict {
        let signals = self.signals;
        // With another status, the page with the errors isn't what the customer gets.
        let shows_errors = signals.shows_errors && self.status == StatusCode::OK;
        let kind = self.content_type();
        let is_certain = self.known.is_some() || self.by_header().is_some();
        let tells_at_its_end =
            || !is_certain && (is_events(kind) || is_grpc(kind) || self.call() != HttpCall::Plain);
        let is_broken = matches!(self.content, Content::Broken);
        if shows_errors || signals.reports_error && !signals.has_written {
            Keep::NothingHappened.into()
        } else if signals.has_failed
            || is_broken && (self.on_doubt.at_most_once || tells_at_its_end())
        {
            Keep::MayHaveHappened.into()
        } else if signals.reports_error {
            Verdict { ttl: Some(BRIEFLY), ..success }
        } else {
            success
        }
    }

    /// Of an answer that leaves its request in doubt: whether the application says so, or has given no answer of its own. After any
    /// other 5xx it has answered, and can be asked again.
    pub(super) fn is_unanswered(&self) -> bool {
        let status = self.effective_status();
        let is_broken_success = matches!(self.content, Content::Broken) && status.is_success();
        self.known.is_some()
            || self.by_header().is_some()
            || Keep::is_gateways(status)
            || is_broken_success
    }

    /// That the application's header can't be read, and so was ignored.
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
    /// As a value of `Onceflight-Keep`.
    pub(super) fn to_header(self) -> Option<HeaderValue> {
        match (self.keep, self.ttl) {
            (Keep::Response, None) => Some(HeaderValue::from_static("yes")),
            (Keep::Response, Some(ttl)) => format!("{}ms", ttl.as_millis()).try_into().ok(),
            (Keep::NothingHappened, _) => Some(NO),
            (Keep::MayHaveHappened, _) => Some(HeaderValue::from_static("unknown")),
        }
    }
}

/// `yes`, `no`, `unknown`, or a time: `90`, `90s`, `500ms`, `15m`, `24h`, `7d`.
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
    fn what_an_application_can_say() {
        let kept = |ms| Some((Keep::Response, ms));
        for (value, verdict) in [
            ("yes", kept(None)),
            ("No", Some((Keep::NothingHappened, None))),
            (" unknown ", Some((Keep::MayHaveHappened, None))),
            ("500ms", kept(Some(500))),
            ("90", kept(Some(90_000))),
            ("90s", kept(Some(90_000))),
            ("15m", kept(Some(900_000))),
            ("24h", kept(Some(86_400_000))),
            ("7d", kept(Some(604_800_000))),
            ("0", kept(Some(0))),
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
            let answer =
                AppResponse { headers: &[(KEEP.as_bytes(), value.as_bytes())], ..answered(200) };
            assert_eq!(answer.check().is_ok(), verdict.is_some(), "{value:?}");
            // A proxy in front reads it as it was meant.
            if let Some(said) = expected {
                assert_eq!(parse(said.to_header().unwrap().as_bytes()), expected);
            }
        }
    }

    const EMPTY: Content<'_> = Content::Whole { body: b"", trailers: &[] };

    fn answered(code: u16) -> AppResponse<'static> {
        AppResponse::new(None, StatusCode::from_u16(code).unwrap(), &[], EMPTY)
    }

    /// `tests/http/conformance/answers.json` has what the answer alone says.
    #[test]
    fn what_a_framework_has_seen_corrects_a_success() {
        use Keep::{MayHaveHappened as Maybe, NothingHappened as Free, Response as Kept};
        let nothing = ViewSignals::default();
        let errors = ViewSignals { shows_errors: true, ..nothing };
        let message = ViewSignals { reports_error: true, ..nothing };
        let failed = ViewSignals { has_failed: true, ..nothing };
        let undone = Verdict { undoes: true, ..Free.into() };
        for (code, signals, verdict) in [
            (200, errors, Free.into()),
            (303, errors, Kept.into()),
            (500, errors, Maybe.into()),
            (302, message, Free.into()),
            (
                302,
                ViewSignals { has_written: true, ..message },
                Verdict { ttl: Some(BRIEFLY), ..Kept.into() },
            ),
            (200, failed, Maybe.into()),
            (404, failed, Free.into()),
            (200, ViewSignals { only_database: true, ..failed }, undone),
            (500, ViewSignals { only_database: true, ..nothing }, undone),
            (402, ViewSignals { only_database: true, ..nothing }, Free.into()),
        ] {
            let answer = AppResponse { signals, ..answered(code) };
            assert_eq!(Rules::default().verdict(&answer), verdict, "{code}");
        }
    }

    #[test]
    fn a_choice_of_the_server_counts_where_it_says_something_of_its_own() {
        let kept = Rules { keep: Box::new(|_| Keep::Response), ..Rules::default() };
        let all = Rules { replay_all: true, ..Rules::default() };
        for code in [409, 503] {
            let again = AppResponse { headers: &[(b"retry-after", b"1")], ..answered(code) };
            assert_eq!([&kept, &all].map(|it| it.verdict(&again).keep), [Keep::Response; 2]);
            let said = AppResponse { headers: &[(b"Onceflight-Keep", b"no")], ..again };
            assert_eq!([&kept, &all].map(|it| it.verdict(&said).keep), [Keep::NothingHappened; 2]);
        }
    }

    /// Catches a ledger's entry about a card without money that is rolled back.
    #[test]
    fn what_a_transaction_has_written_commits_as_before() {
        for code in 200..600 {
            let rolls_back =
                matches!(code, 401 | 403..=405 | 408 | 412 | 421 | 425 | 428 | 429 | 500..);
            assert_eq!(Rules::default().commits(&answered(code)), !rolls_back, "{code}");
        }
    }
}
