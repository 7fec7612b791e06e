//! Step 4: what the application's answer means for the key.
//!
//! | file | its one idea |
//! |-|-|
//! | this one | an [`AppResponse`]: the answer, and what its server knows beside it |
//! | `verdict.rs` | was the request executed: yes, no, or is that in *doubt*? |
//! | `redirect.rs`, `grpc.rs` | two kinds of answers whose status doesn't tell that |
//! | `settlement.rs` | so what is stored, how does the lead end, and what does a proxy in front hear? |

pub(crate) mod grpc;
mod redirect;
pub(crate) mod settlement;
mod verdict;

use http::StatusCode;

use super::headers::{HeaderField, find, is_type};
use super::request::RequestSummary;
use super::rules::Keep;

/// An application's answer to a request with a key.
#[derive(Clone, Copy)]
pub(crate) struct AppResponse<'a> {
    /// `None`: the server doesn't know any more. Then redirects and calls count by their status alone.
    pub request: Option<&'a RequestSummary>,
    pub status: StatusCode,
    pub headers: &'a [HeaderField<'a>],
    pub content: Content<'a>,
    /// What a server in another language says of this status, in place of the option `keep`.
    pub keep_by_status: Option<Keep>,
    /// What the layer knows by `layers::Executed`. It counts more than the answer's status and headers.
    pub known: Option<Keep>,
    pub signals: ViewSignals,
    pub on_doubt: OnDoubt,
}

/// What there is of an answer behind its head.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    Whole {
        body: &'a [u8],
        trailers: &'a [HeaderField<'a>],
    },
    /// The body is still to come.
    #[cfg_attr(not(any(feature = "tower", feature = "capi")), allow(dead_code))]
    Begun,
    TooLarge,
    /// It broke off, or the server has stopped reading it.
    #[cfg_attr(not(any(feature = "tower", feature = "capi")), allow(dead_code))]
    Broken,
}

/// What a web framework has seen of a view, beside its answer.
#[derive(Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is seen by itself")]
pub(crate) struct ViewSignals {
    /// The view has rendered a form with its errors.
    pub shows_errors: bool,
    /// The view has left the customer a message of an error, and none of a success.
    pub reports_error: bool,
    /// The view has written to the database, and not undone it.
    pub has_written: bool,
    /// The view has raised an exception, or its transaction can't commit.
    pub has_failed: bool,
    /// The view changes nothing but the database that has the records.
    pub only_database: bool,
}

/// What a server does with a request that may have been executed. The head of `settlement.rs` says which server sets which.
#[derive(Clone, Copy, Default)]
pub(crate) struct OnDoubt {
    /// The table refuses the next attempt.
    pub at_most_once: bool,
    /// The key refuses for its ttl if the application itself didn't answer.
    pub holds_unanswered: bool,
    /// A failure that the application has answered is repeated, although the table holds what was lost.
    pub repeats_failures: bool,
}

impl<'a> AppResponse<'a> {
    /// One of which the server knows nothing more.
    pub fn new(
        request: Option<&'a RequestSummary>,
        status: StatusCode,
        headers: &'a [HeaderField<'a>],
        content: Content<'a>,
    ) -> Self {
        let (keep_by_status, known, signals, on_doubt) = Default::default();
        Self { request, status, headers, content, keep_by_status, known, signals, on_doubt }
    }

    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        find(self.headers, name)
    }

    /// Its `Content-Type`, or an empty one.
    pub fn content_type(&self) -> &'a [u8] {
        self.header("content-type").unwrap_or_default()
    }
}

/// Whether a body of this type is a row of events. Its head is sent before the work is done, and says only that the work has
/// begun.
pub(crate) fn is_events(content_type: &[u8]) -> bool {
    const EVENTS: [&str; 6] = [
        "text/event-stream",
        "application/x-ndjson",
        "application/ndjson",
        "application/jsonl",
        "application/json-seq",
        "multipart/x-mixed-replace",
    ];
    is_type(content_type, &EVENTS)
}
