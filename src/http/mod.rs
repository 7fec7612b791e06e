//! `Idempotency-Key` for HTTP servers, on the types of the `http` crate.
//!
//! A client that got no answer sends its request again, with the same key. It gets the response of the first request, and the
//! work is done once, over the store of an [`IdempotencyTable`](crate::IdempotencyTable). The header is that of the IETF's draft
//! (draft-ietf-httpapi-idempotency-key-header), and refusals are problem documents (RFC 9457): [`Problem`] lists them.
//!
//! The response decides what a retry gets:
//!
//! | the response says | the key |
//! |-|-|
//! | that the request was executed | replays the response |
//! | that nothing happened: a status for which [`Keep::usual`] says so, or any 4xx or 503 with `Retry-After` | is free |
//! | that it may have happened: any other 5xx, or a panic | is executed again, as the next attempt; or is held ([`OnLeaseExpired::Hold`](crate::OnLeaseExpired)) |
//! | something else, by the header `Onceflight-Keep`: `yes`, `no`, `unknown`, or a time such as `24h` | follows the header |
//!
//! `docs/http.md` is the guide: it has all answers and statuses.
//!
//! # The files
//!
//! A request takes these steps. The files of each step decide it as plain data, without I/O, and know no later step.
//!
//! | step | files |
//! |-|-|
//! | What has the server chosen? | `policy.rs`, `defaults.rs` |
//! | What has it received? | `received.rs`, with `key.rs`, `host.rs`, `cookies.rs`, `recipient.rs`, and `call.rs` for GraphQL and JSON-RPC |
//! | What is the record called, and what is the payload? | `name.rs`, `same/`; `two_credentials.rs` warns of a retry under another name |
//! | What does the application's answer say about the request? | `answer.rs`, `verdict.rs`, with `redirect.rs` and `grpc.rs` |
//! | Who may read the answer to a UUID? | `unique.rs` |
//! | What do clients get whose requests aren't executed? | `reply.rs` |
//! | What is stored, and how does the lead end? | `settlement.rs` |
//!
//! All steps share `head.rs` (headers), `record.rs` (a response as bytes), `problem.rs` and `page/` (refusals).
//!
//! `server/` carries the decisions out, as [`Idempotency`]. So do the layer of `tower`, which also needs `preflight.rs`, and the C ABI.

pub(crate) mod answer;
mod call;
pub(crate) mod cookies;
pub(crate) mod defaults;
pub(crate) mod grpc;
mod head;
mod host;
pub(crate) mod key;
mod name;
mod page;
mod policy;
#[cfg(feature = "tower")]
pub(crate) mod preflight;
mod problem;
mod received;
mod recipient;
pub(crate) mod record;
mod redirect;
pub(crate) mod reply;
mod same;
mod server;
pub(crate) mod settlement;
mod two_credentials;
pub(crate) mod unique;
pub(crate) mod verdict;

#[cfg(feature = "capi")]
pub(crate) mod internal {
    //! What the C ABI builds on: the same rules, for requests that aren't of the crate `http`.
    pub(crate) use super::head::HeaderField;
    pub(crate) use super::host::LONGEST_HOST;
    pub(crate) use super::policy::Rules;
    pub(crate) use super::received::{LONGEST_NOTE, ReceivedRequest};
    pub(crate) use super::two_credentials::LatestCallers;
    pub(crate) use super::unique::HttpRecords;
}

pub use policy::{Keep, Requirement};
pub use problem::Problem;
#[cfg(feature = "tower")]
pub use received::Caller;
pub use server::{Builder, Execution, Idempotency, Keyed};
