//! An application's answer to a request with an `Idempotency-Key`: what it says, and settling a lead by it.
//!
//! `crate::http` decides. These functions read their arguments, and carry it out.

use std::ffi::c_char;
use std::ptr::{null, null_mut};
use std::time::Duration;

use super::backend::BackendRef;
use super::code::{CallFailure, ONCEFLIGHT_OK, entry};
use super::http::{
    ONCEFLIGHT_HTTP_KEEP, ONCEFLIGHT_HTTP_MAY_HAVE_HAPPENED, ONCEFLIGHT_HTTP_NOTHING_HAPPENED,
    ONCEFLIGHT_HTTP_USUAL, code_of, http_ref, onceflight_http, status,
};
use super::http_request::{HttpRequest, onceflight_http_request};
use super::key::bytes;
use super::options::ONCEFLIGHT_DEFAULT;
use super::request::{OutFields, Versioned, read};
use super::response::{into_handle, onceflight_response};
use super::table::{self, onceflight_lead, onceflight_table};
use crate::error::Error;
use crate::http::Keep;
use crate::http::answer::settlement::{Settlement, Settles};
use crate::http::answer::{AppAnswer, Content, Signs};
use crate::http::headers::{self, HeaderField};
use crate::http::record::NOT_KEPT;
use crate::response::Response;
use crate::table::internal::Settle;

/// A sign: the view has rendered a form with its errors.
pub const ONCEFLIGHT_HTTP_SHOWS_ERRORS: u64 = 1;
/// A sign: the view has left the customer a message of an error, and none of a success.
pub const ONCEFLIGHT_HTTP_TELLS_OF_AN_ERROR: u64 = 2;
/// A sign: the view has written to the database, and not undone it.
pub const ONCEFLIGHT_HTTP_HAS_WRITTEN: u64 = 4;
/// A sign: the view has raised an exception, or its transaction can't commit.
pub const ONCEFLIGHT_HTTP_HAS_FAILED: u64 = 8;
/// A sign: the view changes nothing but the database that has the records, so a rollback undoes it.
pub const ONCEFLIGHT_HTTP_ONLY_DATABASE: u64 = 16;
/// A sign: this server repeats nothing that may have happened.
pub const ONCEFLIGHT_HTTP_AT_MOST_ONCE: u64 = 32;
/// A sign: the body is still to come. For onceflight_http_judge_answer, before the head of a stream is sent.
pub const ONCEFLIGHT_HTTP_HAS_BEGUN: u64 = 64;
/// A sign: the body broke off, or the server has stopped reading it.
pub const ONCEFLIGHT_HTTP_BROKE_OFF: u64 = 128;

/// What an application has answered; start from ONCEFLIGHT_HTTP_ANSWER_INIT. The library reads it only during
/// the call.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_http_answer {
    /// sizeof(onceflight_http_answer).
    pub struct_size: usize,
    /// Three digits.
    pub status: i32,
    /// As for onceflight_http_settle.
    pub keep: i32,
    /// The header lines, as HTTP/1.1 sends them.
    pub head: *const u8,
    /// In bytes.
    pub head_len: usize,
    /// All of it.
    pub body: *const u8,
    /// In bytes. SIZE_MAX: the body is too large to keep.
    pub body_len: usize,
    /// The lines behind the body, such as grpc-status. A replay has them as headers, with onceflight-trailer- before
    /// their names.
    pub trailers: *const u8,
    /// In bytes.
    pub trailers_len: usize,
    /// What the server has seen beside the answer: 0, or the signs above, joined by |.
    pub signs: u64,
}

// SAFETY: repr(C), struct_size first, integers and raw pointers only.
unsafe impl Versioned for onceflight_http_answer {
    const FIRST: usize = size_of::<Self>();
}

/// What a response says about its request; start from ONCEFLIGHT_HTTP_VERDICT_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_http_verdict {
    /// sizeof(onceflight_http_verdict).
    pub struct_size: usize,
    /// How long the response is kept. ONCEFLIGHT_DEFAULT: as long as any other.
    pub ttl_ms: u64,
    /// The status and the bytes to store, to be freed.
    pub record: *mut onceflight_response,
    /// ONCEFLIGHT_HTTP_KEEP: store the record. _NOTHING_HAPPENED: the key is free. _MAY_HAVE_HAPPENED: the lead is
    /// abandoned.
    pub keep: i32,
    /// 1: roll back what the view has written, before you free the key.
    pub undoes: u64,
    /// The header Onceflight-Keep of the first response, for a onceflight proxy in front. Empty: send none.
    pub told: [c_char; 32],
}

// SAFETY: repr(C), struct_size first, integers and a raw pointer.
unsafe impl Versioned for onceflight_http_verdict {
    const FIRST: usize = std::mem::offset_of!(Self, keep) + size_of::<i32>();
}

/// Settles a lead as its HTTP response says. Whatever this returns, the lead is over, and the client gets its
/// response. (Only without a table, nothing is settled.)
///
/// keep is ONCEFLIGHT_HTTP_USUAL, or the application's own decision: _KEEP, _NOTHING_HAPPENED or
/// _MAY_HAVE_HAPPENED. head has the header lines as HTTP/1.1 sends them. Don't send the header
/// Onceflight-Keep to the client. body_len is SIZE_MAX if the body is too large to keep: then body isn't
/// read, and later callers learn that the request was executed. ONCEFLIGHT_E_INVALID: an argument can't be used, or
/// a header can't be read. The detail names it. The response isn't kept then.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_settle(
    table: *const onceflight_table,
    lead: onceflight_lead,
    http: *const onceflight_http,
    keep: i32,
    status: i32,
    head: *const u8,
    head_len: usize,
    body: *const u8,
    body_len: usize,
) -> i32 {
    let answer = &plain(keep, status, (head, head_len), (body, body_len));
    // SAFETY: the caller's pointers, for this call.
    unsafe { onceflight_http_settle_answer(table, lead, http, null(), answer, null_mut()) }
}

/// onceflight_http_settle for a server that still has the request: some redirects and calls count by it, and a
/// Set-Cookie is replayed to its client alone. request may be NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_settle_for(
    table: *const onceflight_table,
    lead: onceflight_lead,
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    keep: i32,
    status: i32,
    head: *const u8,
    head_len: usize,
    body: *const u8,
    body_len: usize,
) -> i32 {
    let answer = &plain(keep, status, (head, head_len), (body, body_len));
    // SAFETY: the caller's pointers, for this call.
    unsafe { onceflight_http_settle_answer(table, lead, http, request, answer, null_mut()) }
}

/// onceflight_http_settle_for with all that a server may know of an answer. verdict may be NULL; it gets no record.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_settle_answer(
    table: *const onceflight_table,
    lead: onceflight_lead,
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    answer: *const onceflight_http_answer,
    verdict: *mut onceflight_http_verdict,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointer, for this call.
        let table = unsafe { table::table_ref(table)? };
        let most = table.lengths().http_response;
        let mut lead = Numbered { backend: table.backend(), lead, most };
        let settled = (|| -> Result<_, CallFailure> {
            // SAFETY: the caller's pointers, for this call.
            let (out, decided) = unsafe {
                let out = (!verdict.is_null()).then(|| OutFields::reset(verdict, "verdict"));
                (out.transpose()?, decide(http, request, answer, most)?)
            };
            if let Some(out) = out {
                out.put(&verdict_of(&decided.settlement));
            }
            decided.settlement.carry_out(&mut lead)?;
            Ok(decided.fault)
        })();
        if settled.is_err() {
            // The client gets its response anyway, and the next attempt learns of this one.
            let _ = lead.abandon(0, None);
        }
        settled?.map(|()| ONCEFLIGHT_OK)
    })
}

/// Judges a response without settling anything, for programs that complete a request by SQL, in a transaction of
/// their own: see onceflight_sql. The arguments are those of onceflight_http_settle_for. If head can't be read, the
/// result is ONCEFLIGHT_E_INVALID, and the verdict counts anyway: its record says that the response wasn't kept.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_judge(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    keep: i32,
    status: i32,
    head: *const u8,
    head_len: usize,
    body: *const u8,
    body_len: usize,
    verdict: *mut onceflight_http_verdict,
) -> i32 {
    let answer = plain(keep, status, (head, head_len), (body, body_len));
    // SAFETY: the caller's pointers, for this call.
    unsafe { onceflight_http_judge_answer(http, request, &raw const answer, verdict) }
}

/// onceflight_http_judge with all that a server may know of an answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_http_judge_answer(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    answer: *const onceflight_http_answer,
    verdict: *mut onceflight_http_verdict,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointer, for this call.
        let out = unsafe { OutFields::reset(verdict, "verdict") }?;
        let (ttl_ms, keep) = (ONCEFLIGHT_DEFAULT, ONCEFLIGHT_HTTP_MAY_HAVE_HAPPENED);
        out.put(&onceflight_http_verdict { ttl_ms, keep, ..Versioned::zeroed() });
        // SAFETY: the caller's pointers, for this call.
        let Decided { settlement, fault } =
            unsafe { decide(http, request, answer, usize::MAX - 1) }?;
        let record =
            Response::new(settlement.status, settlement.record.as_deref().unwrap_or(NOT_KEPT));
        out.put(&onceflight_http_verdict {
            record: into_handle(record),
            ..verdict_of(&settlement)
        });
        fault.map(|()| ONCEFLIGHT_OK)
    })
}

fn plain(
    keep: i32,
    status: i32,
    (head, head_len): (*const u8, usize),
    (body, body_len): (*const u8, usize),
) -> onceflight_http_answer {
    let struct_size = size_of::<onceflight_http_answer>();
    let answer = Versioned::zeroed();
    onceflight_http_answer { struct_size, status, keep, head, head_len, body, body_len, ..answer }
}

struct Decided {
    settlement: Settlement,
    /// The first fault of the answer. The request was executed anyway.
    fault: Result<(), CallFailure>,
}

/// A body of more than `most` bytes isn't read, since its length may be wrong.
///
/// # Safety
/// As for `http_ref` and `read`; `request` is NULL, or as for `HttpRequest::read`; the answer's bytes are readable.
unsafe fn decide(
    http: *const onceflight_http,
    request: *const onceflight_http_request,
    answer: *const onceflight_http_answer,
    most: usize,
) -> Result<Decided, CallFailure> {
    // SAFETY: the caller's promise.
    let (rules, it, request) = unsafe {
        let request = (!request.is_null()).then(|| HttpRequest::read(request)).transpose()?;
        (&http_ref(http)?.rules, read(answer, Versioned::zeroed(), "answer")?, request)
    };
    // SAFETY: the caller's promise.
    let read = |data, len, what| unsafe { bytes(data, len, what) };
    let body = (it.body_len <= most).then(|| read(it.body, it.body_len, "body")).transpose()?;
    let head = read(it.head, it.head_len, "head")?;
    let trailers = read(it.trailers, it.trailers_len, "trailers")?;
    let (fields, fault) = match lines(head).and_then(|head| Ok((head, lines(trailers)?))) {
        Ok(fields) => (Some(fields), Ok(())),
        Err(failure) => (None, Err(failure)),
    };
    let has = |sign: u64| it.signs & sign != 0;
    let content = match fields.as_ref().zip(body) {
        _ if has(ONCEFLIGHT_HTTP_HAS_BEGUN) => Content::Begun,
        _ if has(ONCEFLIGHT_HTTP_BROKE_OFF) => Content::Broken,
        Some(((_, trailers), body)) => Content::Whole { body, trailers },
        None => Content::TooLarge,
    };
    let request = request.map(|request| rules.summarize(&request.received));
    let headers = fields.as_ref().map_or(&[][..], |(headers, _)| headers);
    let status = status(it.status);
    // What is no status counts as a success.
    let counted = status.as_ref().copied().unwrap_or_default();
    let mut answer = AppAnswer::new(request.as_ref(), counted, headers, content);
    answer.keep_by_status = chosen(it.keep)?;
    answer.on_doubt.at_most_once = has(ONCEFLIGHT_HTTP_AT_MOST_ONCE);
    answer.signs = Signs {
        shows_errors: has(ONCEFLIGHT_HTTP_SHOWS_ERRORS),
        tells_of_an_error: has(ONCEFLIGHT_HTTP_TELLS_OF_AN_ERROR),
        has_written: has(ONCEFLIGHT_HTTP_HAS_WRITTEN),
        has_failed: has(ONCEFLIGHT_HTTP_HAS_FAILED),
        only_database: has(ONCEFLIGHT_HTTP_ONLY_DATABASE),
    };
    let mut settlement = rules.settlement(&answer);
    settlement.status = it.status;
    let fault = status.and(fault).and_then(|()| Ok(answer.check()?));
    Ok(Decided { settlement, fault })
}

/// The application's own decision, if it has made one.
fn chosen(keep: i32) -> Result<Option<Keep>, CallFailure> {
    match keep {
        ONCEFLIGHT_HTTP_USUAL => Ok(None),
        ONCEFLIGHT_HTTP_KEEP => Ok(Some(Keep::Response)),
        ONCEFLIGHT_HTTP_NOTHING_HAPPENED => Ok(Some(Keep::NothingHappened)),
        ONCEFLIGHT_HTTP_MAY_HAVE_HAPPENED => Ok(Some(Keep::MayHaveHappened)),
        other => {
            let text = format!("{other} isn't a value for keep; pass an ONCEFLIGHT_HTTP_ constant");
            Err(CallFailure::invalid(text))
        }
    }
}

fn lines(text: &[u8]) -> Result<Vec<HeaderField<'_>>, CallFailure> {
    headers::lines(text).map_err(|line| {
        // Without its value, which may be a secret.
        let name = String::from_utf8_lossy(line.split(|&byte| byte == b':').next().unwrap_or(line));
        CallFailure::invalid(format!(
            "the response isn't kept, because its line {name:?} isn't a header; write \"Name: value\", without control characters"
        ))
    })
}

/// Without its record.
fn verdict_of(settlement: &Settlement) -> onceflight_http_verdict {
    let verdict = settlement.verdict;
    let ms = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let mut told = [0; 32];
    let text = settlement.for_proxy.iter().flat_map(http::HeaderValue::as_bytes);
    for (to, &byte) in told[..31].iter_mut().zip(text) {
        *to = c_char::from_ne_bytes([byte]);
    }
    onceflight_http_verdict {
        ttl_ms: verdict.ttl.map_or(ONCEFLIGHT_DEFAULT, |ttl| ms(ttl).min(ONCEFLIGHT_DEFAULT - 1)),
        keep: code_of(verdict.keep),
        undoes: verdict.undoes.into(),
        told,
        ..Versioned::zeroed()
    }
}

/// A lead as C knows it.
struct Numbered<'t> {
    backend: BackendRef<'t>,
    lead: u64,
    /// The longest record.
    most: usize,
}

impl Settles for Numbered<'_> {
    fn complete(&mut self, status: i32, data: &[u8], ttl: Option<Duration>) -> Result<(), Error> {
        let data = if data.len() <= self.most { data } else { NOT_KEPT };
        self.backend.complete(self.lead, status, Some(data), ttl).map(drop)
    }

    fn free(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let shared = shared.map(|data| Response::new(status, data));
        self.backend.settle(self.lead, shared.map_or(Settle::Cancel, Settle::Refuse))
    }

    fn abandon(&mut self, status: i32, shared: Option<&[u8]>) -> Result<(), Error> {
        let shared = shared.map(|data| Response::new(status, data));
        self.backend.settle(self.lead, shared.map_or(Settle::Abandon, Settle::AbandonWith))
    }

    fn explain(&mut self, text: &str) {
        let _ = self.backend.explain_failure(self.lead, text);
    }
}
