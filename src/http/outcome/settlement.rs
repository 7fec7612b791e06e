//! What becomes of a key once the application has answered: what is stored, how the lead ends, and what a proxy in front hears.
//!
//! [`Rules::settlement`] decides it, as plain data and without I/O. `handle`, `handle_in`, the layer and the C ABI only carry it
//! out, and so do all servers in other languages.
//!
//! | [`Ending`] | after the verdict | callers that wait get | a later retry |
//! |-|-|-|-|
//! | `Keep` | was executed | what a retry gets | gets the replay; 409 `response-not-kept` if the answer was too large or broke off |
//! | `Free` | wasn't executed | the answer; in other processes only if the key has no earlier doubt and no checkpoint | is executed, also with another payload (but see below) |
//! | `Abandon` | is in doubt | the answer, only in this process | is executed as the next attempt. With `at_most_once`, or a table that holds lost leads, it gets 409 `outcome-unknown` |
//! | `HoldAsRefusal` | is in doubt | what a retry gets | gets 409 `outcome-unknown` for the ttl: that refusal is the record |
//! | `FreeButBound` | is in doubt | the answer, only in this process | is executed, if it has the same payload |
//!
//! A caller that waits and gets no answer, also because that isn't whole, is like a retry. `Free` leaves the key as it was before this
//! attempt. So after an earlier doubt or a checkpoint, the key stays with its payload: otherwise card B could pay what card A has paid.
//!
//! # What follows a doubt
//!
//! A doubt is *unanswered* if the application gave no answer of its own (a gateway's status, a success that broke off), or if
//! `Onceflight-Keep` or `Executed` has a say in it. Any other is an *answered* failure, such as a plain 500.
//!
//! | the first server that fits | [`OnDoubt`] | unanswered | answered |
//! |-|-|-|-|
//! | any with `at_most_once` | `at_most_once` | `Abandon` | `Abandon` |
//! | the proxy by default. Its table holds lost leads | `holds_unanswered`, `repeats_failures` | `HoldAsRefusal` | `FreeButBound` |
//! | any other layer with `hold` | `holds_unanswered` | `HoldAsRefusal` | `Abandon` |
//! | any other, also the proxy with `--take-over` | none | `Abandon` | `Abandon` |
//!
//! Some doubts come without an answer, or end elsewhere:
//!
//! | | the key |
//! |-|-|
//! | the process dies; the handler of `handle` panics | is as after `Abandon`; after a death, once the lease has ended |
//! | the layer's inner service returns an error or panics | is as after an unanswered doubt. `layers/execution.rs` has the exceptions |
//! | `handle_in` | is mostly rolled back with the transaction: see its table |

use std::time::Duration;

use http::{HeaderValue, StatusCode};

use super::verdict::Verdict;
use super::{AppResponse, Content, OnDoubt};
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::http::headers::KEEP;
use crate::http::problem::Problem;
use crate::http::record::{self, CLIENT, NOT_KEPT, TRAILER};
use crate::http::request::{Recipient, RequestSummary};
use crate::http::rules::{Keep, Rules};

/// All that a server has to do with a lead.
pub(crate) struct Settlement {
    pub verdict: Verdict,
    ending: Ending,
    /// The record's.
    pub status: i32,
    /// What is stored, or shared with the callers that wait. `None`: the answer isn't whole.
    pub record: Option<Vec<u8>>,
    /// The text of the lead's failure, if nobody knows the outcome. It has the words of the request's note.
    failure: Option<String>,
    /// The header `Onceflight-Keep` of the first response. `None`: it has none.
    pub for_proxy: Option<HeaderValue>,
}

/// How a lead ends: see the tables above.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Keep,
    Free,
    Abandon,
    HoldAsRefusal,
    /// A checkpoint with the answer's status binds the key to its payload. If that can't be stored, the lead is abandoned.
    FreeButBound(StatusCode),
}

/// A lead in any table, or in a transaction.
pub(crate) trait Settles {
    /// After `TooLarge` it still leads.
    fn complete(&mut self, status: i32, data: &[u8], ttl: Option<Duration>) -> Result<(), Error>;
    /// The callers that wait get `shared`, if there is one: mostly in other processes too, as the first table says.
    fn free(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error>;
    /// Only the callers that wait in this process get `shared`.
    fn abandon(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error>;
    /// Tells operators what went wrong, unless the application has done so.
    fn explain(&mut self, _text: &str) {}
    /// Returns whether the checkpoint was stored. Only `Ending::FreeButBound` needs it.
    fn set_checkpoint(&mut self, _checkpoint: &[u8]) -> bool {
        false
    }
}

impl Rules {
    pub fn settlement(&self, answer: &AppResponse<'_>) -> Settlement {
        let verdict = self.verdict(answer);
        let ending = answer.ending(verdict.keep);
        let (status, record) = match ending {
            Ending::HoldAsRefusal => {
                (Problem::OutcomeUnknown.status(), Some(self.unknown_record()))
            }
            _ => (answer.status, self.record(answer)),
        };
        let in_doubt = answer.request.filter(|_| verdict.keep == Keep::MayHaveHappened);
        let failure = in_doubt.map(RequestSummary::to_string);
        let is_from_proxy = answer.request.is_some_and(|request| request.recipient.is_proxy);
        let said = if is_from_proxy { answer.for_proxy(verdict, ending) } else { None };
        let for_proxy = said.and_then(Verdict::to_header);
        Settlement { verdict, ending, status: status.as_u16().into(), record, failure, for_proxy }
    }

    /// The data of an answer's record. `None`: the answer isn't whole.
    pub fn record(&self, answer: &AppResponse<'_>) -> Option<Vec<u8>> {
        let Content::Whole { body, trailers } = answer.content else { return None };
        let client = answer.request.and_then(|request| request.client);
        let mark = answer.header("set-cookie").and_then(|_| self.mark(client));
        let mark = mark.as_ref().map(|mark| (CLIENT.as_bytes(), mark.as_bytes()));
        let names: Vec<_> = trailers.iter().map(|it| [TRAILER.as_bytes(), it.0].concat()).collect();
        let trailers = names.iter().zip(trailers).map(|(name, &(_, value))| (&name[..], value));
        let headers = answer.headers.iter().copied().filter(|(name, _)| !self.strips(name));
        Some(record::write(headers.chain(trailers).chain(mark), body))
    }

    /// Headers that are of the connection or of the moment, and those that were chosen.
    fn strips(&self, name: &[u8]) -> bool {
        let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
        let ours = [
            "connection",
            "content-length",
            "date",
            "keep-alive",
            "proxy-authenticate",
            "te",
            "trailer",
            "transfer-encoding",
            "upgrade",
            KEEP,
        ];
        ours.into_iter().any(is) || self.strip.iter().any(|it| is(it.as_str()))
    }

    /// What a record that sets cookies says of its client. `None`: that doesn't matter.
    fn mark(&self, client: Option<Fingerprint>) -> Option<String> {
        let matters = !self.strips(b"set-cookie") && !self.old_names;
        matters.then(|| client.map_or_else(|| "none".into(), |client| client.to_string()))
    }

    /// The record of an execution with an unknown outcome. It is a whole refusal, so that older releases can replay it.
    pub fn unknown_record(&self) -> Vec<u8> {
        let refusal = self.refusal(&Recipient::default(), &Problem::OutcomeUnknown);
        let mark = (KEEP.as_bytes(), &b"unknown"[..]);
        record::write(refusal.fields().chain([mark]), &refusal.body)
    }
}

impl AppResponse<'_> {
    fn ending(&self, keep: Keep) -> Ending {
        let OnDoubt { at_most_once, holds_unanswered, repeats_failures } = self.on_doubt;
        match (keep, keep == Keep::MayHaveHappened && self.is_unanswered()) {
            (Keep::Response, _) => Ending::Keep,
            (Keep::NothingHappened, _) => Ending::Free,
            (_, true) if holds_unanswered && !at_most_once => Ending::HoldAsRefusal,
            (_, false) if repeats_failures => Ending::FreeButBound(self.status),
            _ => Ending::Abandon,
        }
    }

    /// What a proxy of ours in front hears by `Onceflight-Keep`, since only the innermost server knows what became of the key.
    /// If their options differ, the stricter one counts. The first row that applies:
    ///
    /// | the request | the proxy hears | why |
    /// |-|-|-|
    /// | wasn't executed; or was, and the body isn't still to come | the verdict | it does the same with its key |
    /// | is any other, and this server holds its doubt | `no` | it passes each retry on, and this server answers or refuses that |
    /// | looks executed, and the body is still to come | what the application said, or nothing | it sees by itself how the body ends |
    /// | is in doubt: unanswered, or the view has raised an exception | `unknown` | its own options decide |
    /// | is an answered failure | nothing | it reads the status as this server does. `unknown` would make it hold the key |
    fn for_proxy(&self, verdict: Verdict, ending: Ending) -> Option<Verdict> {
        let is_held_here = self.on_doubt.at_most_once || ending == Ending::HoldAsRefusal;
        match verdict.keep {
            Keep::NothingHappened => Some(verdict),
            Keep::Response if !matches!(self.content, Content::Begun) => Some(verdict),
            _ if is_held_here => Some(Keep::NothingHappened.into()),
            Keep::Response => self.by_header(),
            Keep::MayHaveHappened => {
                (self.is_unanswered() || self.signals.has_failed).then_some(verdict)
            }
        }
    }
}

impl Settlement {
    pub fn carry_out(&self, lead: &mut impl Settles) -> Result<(), Error> {
        if let Some(failure) = &self.failure {
            lead.explain(failure);
        }
        let (status, record) = (self.status, self.record.as_deref());
        match self.ending {
            Ending::Free => lead.free(status, record),
            Ending::FreeButBound(failed) if lead.set_checkpoint(failed.as_str().as_bytes()) => {
                lead.free(status, record)
            }
            Ending::Abandon | Ending::FreeButBound(_) => lead.abandon(status, record),
            Ending::Keep | Ending::HoldAsRefusal => {
                match lead.complete(status, record.unwrap_or(NOT_KEPT), self.verdict.ttl) {
                    Err(error) if error.kind() == ErrorKind::TooLarge => {
                        lead.complete(status, NOT_KEPT, self.verdict.ttl)
                    }
                    completed => completed,
                }
            }
        }
    }
}
