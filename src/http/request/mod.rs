//! Step 1: a request as plain data, whatever server received it.
//!
//! | file | what it reads |
//! |-|-|
//! | `key.rs` | the `Idempotency-Key` |
//! | `host.rs` | which service was asked |
//! | `cookies.rs` | which client asks |
//! | `recipient.rs`, `accept.rs` | in which form the client wants replies |

mod accept;
pub(crate) mod cookies;
pub(crate) mod host;
pub(crate) mod key;
mod recipient;

use std::borrow::Cow;
use std::fmt;

use http::header::{CONTENT_ENCODING, CONTENT_TYPE, COOKIE, HOST};
use http::uri::Scheme;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use percent_encoding::percent_decode;

pub(super) use self::accept::Format;
pub(crate) use self::recipient::{Recipient, hide_keep, is_from_proxy};

use self::host::{bare, first};
use super::call::HttpCall;
use super::payload;
use super::rules::Rules;
use crate::fingerprint::Fingerprint;

/// A request as a server has received it.
pub(crate) struct ReceivedRequest<'a> {
    pub method: &'a str,
    /// Of the client's URL, as far as the server knows it. `None`: the server doesn't say it. Then records have the names of
    /// the first release.
    pub host: Option<&'a [u8]>,
    /// Of the client's URL, if the server knows it.
    pub scheme: Option<&'a [u8]>,
    /// As the server has it.
    pub path: &'a [u8],
    /// Whether its percent-encoding was undone.
    pub path_is_decoded: bool,
    pub query: Option<&'a [u8]>,
    pub principal: &'a [u8],
    /// Whether the server has verified the principal.
    pub is_verified: bool,
    /// See [`Caller`].
    pub caller: Option<&'a Caller>,
    pub cookies: Cow<'a, [u8]>,
    /// `None`: the payload isn't the body.
    pub content_type: Option<&'a [u8]>,
    pub content_encoding: Option<&'a [u8]>,
    pub payload: &'a [u8],
    pub recipient: Recipient,
}

/// In a request's extensions: who calls, if our proxy has found that out by the cookies. It stands in the key's record behind the host, so
/// operators find the key without it.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(super) name: String,
    /// Its key may have been sent under these names before. Empty: by nobody in particular.
    pub(super) earlier: Vec<String>,
    /// The hash of the cookies that say who it is.
    pub(super) value: [u8; 16],
}

impl Caller {
    /// By 16 bytes each. Zeros stand for nobody in particular.
    pub fn new(value: [u8; 16], id: &[u8; 16], earlier: &[[u8; 16]]) -> Self {
        let name = |id: &[u8; 16]| match u128::from_be_bytes(*id) {
            0 => String::new(),
            id => format!("{id:032x}"),
        };
        Self { name: name(id), earlier: earlier.iter().map(name).collect(), value }
    }
}

/// What is still needed of a request when the application has answered, and has used up the request itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestSummary {
    /// In lower case, without its usual port. Empty: it isn't known; so is the scheme.
    pub host: Vec<u8>,
    pub scheme: Vec<u8>,
    /// Decoded.
    pub path: Vec<u8>,
    pub query: Vec<u8>,
    /// By its cookies. `None`: it has sent none that tells it from others.
    pub client: Option<Fingerprint>,
    /// The user that the server has verified. Empty: there is none.
    pub user: Vec<u8>,
    pub call: HttpCall,
    pub recipient: Recipient,
}

/// The most bytes that [`write_note`] writes.
pub(crate) const MAX_NOTE_LEN: usize = 768;

/// What operators read of a request whose outcome nobody knows. Without it, they see the key alone.
fn write_note(out: &mut impl fmt::Write, host: &[u8], path: &[u8], user: &[u8]) -> fmt::Result {
    let cut = |bytes: &[u8], most: usize| {
        let mut text = String::from_utf8_lossy(bytes).replace('\0', "");
        text.truncate((0..=most).rfind(|&end| text.is_char_boundary(end)).unwrap_or_default());
        text
    };
    let of = if user.is_empty() { "" } else { ", user " };
    let (place, user) = (cut(&[host, path].concat(), 512), cut(user, 200));
    write!(out, "nobody knows the outcome of the request to {place}{of}{user}")
}

/// Its note for operators.
impl fmt::Display for RequestSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_note(f, &self.host, &self.path, &self.user)
    }
}

/// Its note for operators.
impl fmt::Display for ReceivedRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_note(f, &self.host.map(bare).unwrap_or_default(), &self.decoded_path(), self.user())
    }
}

impl ReceivedRequest<'_> {
    /// Empty, unless the server has verified the caller: credentials don't belong into a store.
    fn user(&self) -> &[u8] {
        if self.is_verified { self.principal } else { b"" }
    }

    pub fn decoded_path(&self) -> Cow<'_, [u8]> {
        if self.path_is_decoded {
            Cow::Borrowed(self.path)
        } else {
            percent_decode(self.path).into()
        }
    }
}

impl Rules {
    pub fn summarize(&self, received: &ReceivedRequest<'_>) -> RequestSummary {
        RequestSummary {
            host: received.host.map(bare).unwrap_or_default(),
            scheme: received.scheme.map(first).unwrap_or_default(),
            path: received.decoded_path().into_owned(),
            query: received.query.unwrap_or_default().to_vec(),
            client: cookies::client(&self.secret, &received.cookies),
            user: received.user().to_vec(),
            call: self.call(received).unwrap_or(HttpCall::Plain),
            recipient: received.recipient.clone(),
        }
    }

    fn call(&self, received: &ReceivedRequest<'_>) -> Option<HttpCall> {
        let (kind, coding) =
            (received.content_type?, received.content_encoding.unwrap_or_default());
        let body = payload::unpack(coding.trim_ascii(), received.payload, self.max_request)?;
        // An upload of GraphQL is a form that has the call in this field.
        let operations = payload::field(kind, &body, "operations");
        Some(HttpCall::of(kind, operations.as_deref().unwrap_or(&body)))
    }

    /// Calls `with` with a request of the crate `http`, for this path. `body`: `None` if the payload doesn't matter. A server may
    /// say in the extensions by which [`Scheme`] it was asked.
    pub fn receive<B, T>(
        &self,
        request: &Request<B>,
        path: &str,
        body: Option<&[u8]>,
        with: impl FnOnce(&ReceivedRequest<'_>) -> T,
    ) -> T {
        let (uri, headers) = (request.uri(), request.headers());
        let chosen = self.payload.as_ref().zip(body).map(|(of, body)| of(uri, headers, body));
        let header = |name: HeaderName| headers.get(name).map(HeaderValue::as_bytes);
        let authority = uri.authority().map(|it| it.as_str().as_bytes());
        // A proxy may have changed what the client wrote.
        let [host, scheme] = ["x-forwarded-host", "x-forwarded-proto"]
            .map(|name| header(HeaderName::from_static(name)));
        // One that says nothing of the scheme may have undone TLS.
        let is_forwarded =
            ["x-forwarded-for", "x-real-ip", "via"].iter().any(|&it| headers.contains_key(it));
        let known = request.extensions().get::<Scheme>().or(uri.scheme());
        let principal = match &self.former_principal {
            Some(former) if self.old_names => former,
            _ => &self.principal,
        };
        with(&ReceivedRequest {
            method: request.method().as_str(),
            host: host.or(authority).or(header(HOST)).or(Some(b"")),
            scheme: scheme.or(known.filter(|_| !is_forwarded).map(|it| it.as_str().as_bytes())),
            path: path.as_bytes(),
            path_is_decoded: false,
            query: uri.query().map(str::as_bytes),
            principal: &principal(headers),
            is_verified: self.is_verified,
            caller: request.extensions().get(),
            cookies: cookies_of(headers),
            content_type: match chosen {
                Some(_) => None,
                None => Some(header(CONTENT_TYPE).unwrap_or_default()),
            },
            content_encoding: header(CONTENT_ENCODING),
            payload: chosen.as_deref().or(body).unwrap_or_default(),
            recipient: Recipient::of(headers),
        })
    }
}

/// HTTP/2 sends them in several lines.
fn cookies_of(headers: &HeaderMap) -> Cow<'_, [u8]> {
    let mut lines = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    let first = lines.next().unwrap_or_default();
    lines.fold(first.into(), |all, line| [&all, line].join(&b"; "[..]).into())
}
