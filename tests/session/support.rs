//! Helpers for the session tests.

use onceflight::session::{Applied, Builder, SessionBegin, SessionRequest};
use onceflight::{Error, ErrorKind, Response, SessionTable};

use crate::forged::with_checksum;

pub use test_support::random::Random;

/// The client names used by most tests.
pub const A: &[u8] = b"a";
pub const B: &[u8] = b"b";

/// Returns a table with a window of 4 and the default timeout.
pub fn table() -> SessionTable {
    with(|builder| builder)
}

/// Like [`table`], with modified limits.
pub fn with(configure: impl FnOnce(Builder) -> Builder) -> SessionTable {
    configure(SessionTable::builder().window(4)).build().expect("valid limits")
}

/// Converts a new table to format 1, in which incarnations are 1, 2, 3, and so on.
pub fn untagged(table: &SessionTable) -> SessionTable {
    let bytes = table.bytes();
    let end = bytes.len() - 8;
    assert_eq!(
        (2_u32.to_le_bytes(), 4_u32.to_le_bytes()),
        (bytes[8..12].try_into().unwrap(), bytes[72..76].try_into().unwrap())
    );
    let first = [&bytes[..8], &1_u32.to_le_bytes(), &bytes[12..72], &bytes[76..end]].concat();
    SessionTable::restore(&with_checksum(first)).expect("version 1 is readable")
}

/// Shorthands that use time 0, for tests in which time does not matter.
pub trait Calls {
    fn open_session(&mut self, client: &[u8]) -> u64;
    fn begin_now(&mut self, request: &SessionRequest<'_>) -> Result<SessionBegin, Error>;
    fn lead(&mut self, request: &SessionRequest<'_>, data: &[u8]);
    fn replay(&mut self, request: &SessionRequest<'_>) -> Response;
    fn rejection(&mut self, request: &SessionRequest<'_>) -> ErrorKind;
    fn bytes(&self) -> Vec<u8>;
    fn names(&self) -> Vec<String>;
}

impl Calls for SessionTable {
    /// Registers a client with a fixed nonce and returns its incarnation.
    #[track_caller]
    fn open_session(&mut self, client: &[u8]) -> u64 {
        self.register(client, "nonce", 0).expect("a session")
    }

    fn begin_now(&mut self, request: &SessionRequest<'_>) -> Result<SessionBegin, Error> {
        self.begin(request, 0)
    }

    /// Begins a new request and records `data` as its response.
    #[track_caller]
    fn lead(&mut self, request: &SessionRequest<'_>, data: &[u8]) {
        assert_eq!(Ok(SessionBegin::Lead), self.begin_now(request));
        assert_eq!(data, self.record(request, 0, data).expect("the response fits").data());
    }

    #[track_caller]
    fn replay(&mut self, request: &SessionRequest<'_>) -> Response {
        match self.begin_now(request) {
            Ok(SessionBegin::Replayed(response)) => response,
            other => panic!("expected a replay, got {other:?}"),
        }
    }

    #[track_caller]
    fn rejection(&mut self, request: &SessionRequest<'_>) -> ErrorKind {
        self.begin_now(request).expect_err("an error").kind()
    }

    #[track_caller]
    fn bytes(&self) -> Vec<u8> {
        self.freeze().expect("no entry is open").to_bytes()
    }

    /// Returns the client names, least recently used first.
    fn names(&self) -> Vec<String> {
        self.sessions().map(|session| session.client.escape_ascii().to_string()).collect()
    }
}

/// Returns the kind of an expected error.
#[track_caller]
pub fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.expect_err("an error").kind()
}

/// Adds one to `sum` if the request is executed.
pub fn add(
    table: &mut SessionTable,
    request: &SessionRequest<'_>,
    now_ms: u64,
    sum: &mut u64,
) -> Result<Applied, Error> {
    table.apply(request, now_ms, || {
        *sum += 1;
        (0, sum.to_string())
    })
}

/// Returns the random seed: `ONCEFLIGHT_SEED`, or a fixed default.
pub fn seed() -> u64 {
    let seed = std::env::var("ONCEFLIGHT_SEED").ok();
    let seed = seed.map_or(1, |seed| seed.parse().expect("a number"));
    println!("ONCEFLIGHT_SEED={seed}");
    seed
}
