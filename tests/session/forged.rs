//! Hand-built snapshots with valid checksums. Invalid ones must be rejected without a panic.
//!
//! The encoder here follows the format description and shares no code with the decoder.

use std::hash::Hasher;

use onceflight::ErrorKind::{Expired, Format};
use onceflight::SessionTable;
use onceflight::session::SessionRequest;
use siphasher::sip::SipHasher24;

use crate::support::{Calls, kind};

/// A snapshot whose fields a test can set freely.
#[derive(Clone)]
pub struct Forged {
    pub version: u32,
    pub window: u32,
    pub max_sessions: u32,
    /// Overrides the number of sessions.
    pub count: Option<u32>,
    pub timeout: u64,
    pub max_response_len: u64,
    pub max_session_bytes: u64,
    pub max_bytes: u64,
    pub clock: u64,
    pub registrations: u64,
    pub sessions: Vec<Session>,
}

#[derive(Clone)]
pub struct Session {
    pub client: &'static [u8],
    pub nonce: Nonce,
    pub incarnation: u64,
    pub last_used: u64,
    pub floor: u64,
    /// Overrides the number of replies.
    pub count: Option<u8>,
    pub replies: Vec<Reply>,
}

#[derive(Clone, Copy)]
pub enum Nonce {
    None,
    Some(&'static [u8]),
    /// An arbitrary value for the byte that says whether a nonce follows.
    Other(u8),
}

#[derive(Clone)]
pub struct Reply {
    pub offset: u8,
    pub kind: u8,
    /// Overrides the length of the data.
    pub len: Option<u32>,
    pub data: &'static [u8],
}

impl Forged {
    pub fn new(sessions: Vec<Session>) -> Self {
        Self {
            version: 1,
            window: 4,
            max_sessions: 10,
            count: None,
            timeout: 1000,
            max_response_len: 10,
            max_session_bytes: 15,
            max_bytes: 20,
            clock: 50,
            registrations: 7,
            sessions,
        }
    }

    fn bytes(&self) -> Vec<u8> {
        let mut to = b"1flight\n".to_vec();
        let count = self.count.unwrap_or(u32::try_from(self.sessions.len()).unwrap());
        for number in [self.version, self.window, self.max_sessions, count] {
            to.extend(number.to_le_bytes());
        }
        let limits = [self.timeout, self.max_response_len, self.max_session_bytes, self.max_bytes];
        for number in limits.into_iter().chain([self.clock, self.registrations]) {
            to.extend(number.to_le_bytes());
        }
        assert_eq!(72, to.len());
        for session in &self.sessions {
            session.write(&mut to);
        }
        with_checksum(to)
    }

    fn read(&self) -> Result<SessionTable, onceflight::Error> {
        SessionTable::restore(&self.bytes())
    }
}

impl Session {
    pub fn new(client: &'static [u8]) -> Self {
        let (incarnation, last_used, floor) = (3, 40, 1);
        Self {
            client,
            nonce: Nonce::None,
            incarnation,
            last_used,
            floor,
            count: None,
            replies: vec![],
        }
    }

    fn write(&self, to: &mut Vec<u8>) {
        write_name(self.client, to);
        match self.nonce {
            Nonce::None => to.push(0),
            Nonce::Other(byte) => to.push(byte),
            Nonce::Some(nonce) => {
                to.push(1);
                write_name(nonce, to);
            }
        }
        for number in [self.incarnation, self.last_used, self.floor] {
            to.extend(number.to_le_bytes());
        }
        to.push(self.count.unwrap_or(u8::try_from(self.replies.len()).unwrap()));
        for Reply { offset, kind, len, data } in &self.replies {
            to.extend([*offset, *kind]);
            to.extend(200_u32.to_le_bytes());
            if kind & 1 != 0 {
                to.extend([9; 16]);
            }
            if kind & 2 == 0 {
                to.extend(len.unwrap_or(u32::try_from(data.len()).unwrap()).to_le_bytes());
                to.extend(*data);
            }
        }
    }
}

fn write_name(name: &[u8], to: &mut Vec<u8>) {
    to.push(u8::try_from(name.len()).unwrap());
    to.extend(name);
}

pub fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut hash = SipHasher24::new();
    hash.write(&bytes);
    bytes.extend(hash.finish().to_le_bytes());
    bytes
}

fn reply(offset: u8, data: &'static [u8]) -> Reply {
    Reply { offset, kind: 0, len: None, data }
}

fn valid() -> Forged {
    let replies = vec![
        reply(0, b"ten bytes."),
        Reply { kind: 2, ..reply(1, b"") },
        Reply { kind: 1, ..reply(2, b"five5") },
        Reply { kind: 3, ..reply(3, b"") },
    ];
    let full = Session { replies, floor: 1 << 40, ..Session::new(b"full") };
    let nonce = Nonce::Some(b"nonce");
    let other = Session { nonce, incarnation: 7, last_used: 50, ..Session::new(b"other") };
    Forged::new(vec![full, other])
}

/// A snapshot built from the format description is restored and re-encoded byte for byte.
#[test]
fn format_matches_its_description() {
    let mut table = valid().read().unwrap();
    assert_eq!(valid().bytes(), table.bytes());
    assert_eq!(["full", "other"], *table.names());
    assert_eq!((2, 50, 15), (table.len(), table.now_ms(), table.response_bytes()));
    let request = |offset| SessionRequest::implicit(b"full", (1_u64 << 40) + offset);
    let ten = table.replay(&request(0).ack(1));
    assert_eq!((200, &b"ten bytes."[..]), (ten.status(), ten.data()));
    assert_eq!(b"five5", table.replay(&request(2).ack(1).digest([9; 16])).data());
    assert_eq!(7, table.register("other", "nonce", 0).unwrap());
    assert_eq!(8, table.register("another", "nonce", 0).unwrap());
}

#[test]
fn invalid_table_fields_are_rejected() {
    let corruptions: [fn(&mut Forged); 23] = [
        |it| it.version = 0,
        |it| it.version = 2,
        |it| it.version = u32::MAX,
        |it| it.window = 0,
        |it| it.window = 3, // There are four replies.
        |it| it.window = 65,
        |it| it.window = u32::MAX,
        |it| it.max_sessions = 0,
        |it| it.max_sessions = 1,
        |it| it.max_sessions = u32::MAX,
        |it| it.count = Some(1),
        |it| it.count = Some(3),
        |it| (it.max_sessions, it.count) = (u32::MAX - 1, Some(u32::MAX - 1)),
        |it| it.timeout = 0,
        |it| it.max_response_len = 9,
        |it| it.max_response_len = 1 << 32,
        |it| it.max_session_bytes = 14,
        |it| it.max_session_bytes = 21,
        |it| (it.max_session_bytes, it.max_bytes) = (14, 14),
        |it| it.sessions[1].replies = vec![reply(0, b"six 66")],
        |it| it.sessions[1].last_used = 51,
        |it| it.clock = 49,
        |it| it.registrations = 6,
    ];
    for (at, corrupt) in corruptions.iter().enumerate() {
        let mut forged = valid();
        corrupt(&mut forged);
        assert_eq!(Format, kind(forged.read()), "corruption {at}");
    }
}

#[test]
fn invalid_session_fields_are_rejected() {
    let corruptions: [fn(&mut Session); 23] = [
        |it| it.client = b"other",
        |it| it.nonce = Nonce::Other(2),
        |it| it.nonce = Nonce::Other(255),
        |it| it.nonce = Nonce::Other(1),
        |it| it.incarnation = 0,
        |it| it.incarnation = 8,
        |it| it.incarnation = u64::MAX,
        |it| it.last_used = 51,
        |it| it.last_used = u64::MAX,
        |it| it.floor = 0,
        |it| it.floor = u64::MAX,
        |it| it.floor = u64::MAX - 1,
        |it| it.floor = u64::MAX - 3,
        |it| it.count = Some(3),
        |it| it.count = Some(5),
        |it| it.count = Some(255),
        |it| it.replies[3].offset = 4,
        |it| it.replies[3].offset = 255,
        |it| it.replies[3].offset = 2,
        |it| it.replies.swap(0, 1),
        |it| it.replies[1].kind = 4,
        |it| it.replies[0].len = Some(9),
        |it| it.replies[0].len = Some(u32::MAX),
    ];
    for (at, corrupt) in corruptions.iter().enumerate() {
        let mut forged = valid();
        corrupt(&mut forged.sessions[0]);
        assert_eq!(Format, kind(forged.read()), "corruption {at}");
    }
}

#[test]
fn sessions_out_of_lru_order_are_rejected() {
    let mut forged = valid();
    forged.sessions.swap(0, 1);
    assert_eq!(Format, kind(forged.read()));
    forged.sessions[0].last_used = 40;
    forged.read().unwrap();
}

#[test]
fn arbitrary_bytes_are_rejected() {
    let mut other = valid().bytes();
    other.truncate(other.len() - 8);
    other[0] = b'2';
    let others = [
        vec![],
        vec![0],
        with_checksum(vec![]),
        with_checksum(b"1flight\n".to_vec()),
        with_checksum(other),
        vec![0; 1 << 16],
    ];
    for bytes in others {
        assert_eq!(Format, kind(SessionTable::restore(&bytes)));
    }
}

/// A newer version may use a different checksum, so the version is checked first.
#[test]
fn future_version_is_reported() {
    for version in [3, 77] {
        let mut bytes = Forged { version, ..valid() }.bytes();
        bytes.truncate(30);
        let error = SessionTable::restore(&bytes).unwrap_err();
        assert_eq!(Format, error.kind());
        assert!(error.to_string().contains(&format!("has version {version}")), "{error}");
    }
}

/// Simulates the damage done by an editor or a text-mode transfer.
#[test]
fn snapshot_modified_as_text_is_rejected() {
    let bytes = valid().bytes();
    SessionTable::restore(&bytes).unwrap();
    let marked = ["\u{feff}".as_bytes(), &bytes].concat();
    let lines =
        bytes.iter().flat_map(|&byte| if byte == 0 { vec![b'\r', byte] } else { vec![byte] });
    for edited in [marked, [&bytes[..], b"\n"].concat(), lines.collect()] {
        assert_eq!(Format, kind(SessionTable::restore(&edited)));
    }
}

/// Counters near their maximum must not overflow.
#[test]
fn extreme_counters_do_not_overflow() {
    let mut forged = valid();
    forged.clock = u64::MAX;
    let mut table = forged.read().unwrap();
    assert_eq!(Expired, kind(table.keep_alive("full", 0, 0)));
    assert!(table.is_empty());
    table.register("full", "n", u64::MAX).unwrap();

    let mut forged = valid();
    forged.sessions[0].replies.truncate(1);
    forged.sessions[0].floor = u64::MAX - 2;
    let mut table = forged.read().unwrap();
    assert_eq!(b"ten bytes.", table.replay(&SessionRequest::new(b"full", 3, u64::MAX - 2)).data());
    table.lead(&SessionRequest::new(b"full", 3, u64::MAX - 1), b"last");
    SessionTable::restore(&table.bytes()).unwrap();

    // A snapshot whose registration counter could overflow is rejected.
    let mut forged = valid();
    forged.registrations = 1 << 63;
    assert_eq!(Format, kind(forged.read()));
    forged.registrations -= 1;
    assert_eq!(1 << 63, forged.read().unwrap().register("full", "n", 0).unwrap());
}
