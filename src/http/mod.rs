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
//! | that it may have happened: any other 5xx or 408, or a panic | is executed again, as the next attempt; or is held ([`OnLeaseExpired::Hold`](crate::OnLeaseExpired)) |
//! | something else, by the header `Onceflight-Keep`: `yes`, `no`, `unknown`, or a time such as `24h` | follows the header |
//!
//! `docs/http.md` is the guide: it has all answers and statuses.

// # The map
//
// A request takes these steps, one folder each. Steps 1 to 4 are methods of `Rules`, the server's options. They turn plain data into
// plain data, without I/O, and use no later step.
//
// | step | folder | question | result |
// |-|-|-|-|
// | 1 | `request/` | What has the server received? | `ReceivedRequest`; a `RequestSummary` stays for steps 3 and 4 |
// | 2 | `name/`, with `payload/` | What is the record called, and what identifies the payload? | `Names` |
// | | | The table begins under that name, and calls `hook/`. The request leads (step 4), or it doesn't (step 3). | |
// | 3 | `reply/` | What does the client get in place of an execution? | `Reply`: a replay or a refusal |
// | 4 | `answer/` | What does the application's answer mean for the key? | `Verdict`, then `Settlement` |
//
// Three servers take the steps and do the I/O: `server/` ([`Idempotency`]), `crate::layers` and `crate::ffi`. Read `handle` in
// `server/mod.rs` first.
//
// | all steps share | |
// |-|-|
// | `rules.rs`, `defaults.rs` | the options |
// | `headers.rs` | our own headers, and how any header is read |
// | `record.rs` | an answer as the bytes of a record |
// | `reader.rs` | which caller may read the response to a unique key |
// | `legacy/` | compatibility with the records of earlier releases |
// | `problem.rs` | the reasons for a refusal |
// | `call.rs` | GraphQL and JSON-RPC, which report failures with status 200 |
//
// | word | meaning |
// |-|-|
// | answer, reply | The application makes an answer. This module makes a reply. |
// | principal | The bytes that say who calls: by default `Authorization`. They are part of a record's name, unless the key is unique. |
// | client | A browser, known by its cookies. Only the same client gets a `Set-Cookie` again, except with `old_names`. |
// | unique key | A random key, such as a UUID. It names its operation without the principal. |
// | fallback | A name or a fingerprint that a record may have from before: from an earlier release, or an earlier cookie. |
// | doubt | The request may have been executed: `Keep::MayHaveHappened`. |
// | proxy | `onceflight proxy`. In front of a server, it learns by `Onceflight-Keep` what became of the key. |
//
// | the table of | is at the head of |
// |-|-|
// | a record's name, also for a UUID | `name/mod.rs` |
// | whether a request was executed | `answer/verdict.rs` |
// | what waiting callers and retries get then, and what follows a doubt | `answer/settlement.rs` |

mod call;
pub(crate) mod defaults;
pub(crate) mod headers;
pub(crate) mod hook;
pub(crate) mod legacy;
pub(crate) mod name;
pub(crate) mod outcome;
mod payload;
mod problem;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod rules;
mod server;

pub use problem::Problem;
#[cfg(feature = "tower")]
pub use request::Caller;
pub use rules::{Keep, Requirement};
pub use server::{Builder, Execution, Idempotency, Keyed};
