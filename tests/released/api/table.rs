//! Tables in memory, keys, fingerprints, errors.

use std::fmt::{Debug, Display};
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;
use onceflight::{
    Error, ErrorKind, Fingerprint, Fingerprinter, Key, KeyHasher, OnCancel, OnLeaseExpired,
    RandomState, RequestKey, Response, Role, Stats, Value,
};

use super::{Plain, Shared};

type DedupTable = onceflight::DedupTable<String, u32>;
type Builder = onceflight::Builder<String, u32>;
type Request = onceflight::Request<'static, 'static, String, u32, RandomState, str>;
type Begin = onceflight::Begin<'static, String, u32>;
type TryBegin = onceflight::TryBegin<'static, String, u32, RandomState>;
type Follower = onceflight::Follower<'static, String, u32, RandomState>;
type Lead = onceflight::Lead<'static, String, u32>;
type Refused = onceflight::Refused<'static, String, u32>;
type Outcome = onceflight::Outcome<u32>;

const _: [u8; 16] = Fingerprint::PUBLIC_KEY;

/// Every type that can be a key or a value still is.
fn keys_and_values<K: Eq + Send + Sync + 'static, V: Send + Sync + 'static>() {
    fn require_bounds<K: Key, V: Value>() {}
    require_bounds::<K, V>();
}

const _: fn(&Error) -> ErrorKind = Error::kind;
fn errorkind(it: ErrorKind) {
    match it {
        ErrorKind::Invalid => {}
        ErrorKind::Timeout => {}
        ErrorKind::Stale => {}
        ErrorKind::Cancelled => {}
        ErrorKind::Mismatch => {}
        ErrorKind::WouldDeadlock => {}
        ErrorKind::Overloaded => {}
        ErrorKind::TooLarge => {}
        ErrorKind::Closed => {}
        ErrorKind::Forked => {}
        ErrorKind::Store => {}
        ErrorKind::Unknown => {}
        ErrorKind::Unsupported => {}
        ErrorKind::Expired => {}
        ErrorKind::Fenced => {}
        ErrorKind::SeqStale => {}
        ErrorKind::WindowFull => {}
        ErrorKind::Conflict => {}
        ErrorKind::Malformed => {}
        ErrorKind::Format => {}
        _ => {}
    }
}

const _: fn([&'static [u8]; 2]) -> Fingerprint = Fingerprint::of;
const _: fn(&[u8; 16], [&'static [u8]; 2]) -> Fingerprint = Fingerprint::keyed;
const _: fn(&Fingerprint) -> &[u8; 16] = Fingerprint::as_bytes;

const _: fn() -> Fingerprinter = Fingerprinter::new;
const _: fn(&[u8; 16]) -> Fingerprinter = Fingerprinter::keyed;
const _: for<'a> fn(&'a mut Fingerprinter, &'static [u8]) -> &'a mut Fingerprinter =
    Fingerprinter::field;
const _: fn(&Fingerprinter) -> Fingerprint = Fingerprinter::finish;

const _: fn(&'static [u8; 3], &'static [u8; 3]) -> RequestKey<'static> = RequestKey::new;
const _: for<'a> fn(
    &'a mut RequestKey<'static>,
    &[u8; 3],
    &'static [u8; 3],
) -> &'a mut RequestKey<'static> = RequestKey::header;
const _: for<'a> fn(
    &'a mut RequestKey<'static>,
    &'static [u8; 3],
) -> Option<&'a mut RequestKey<'static>> = RequestKey::header_line;
const _: for<'a> fn(&'a mut RequestKey<'static>, &'static [u8; 3]) -> &'a mut RequestKey<'static> =
    RequestKey::body;
const _: fn(&RequestKey<'static>) -> Fingerprint = RequestKey::finish;
const _: fn(&RequestKey<'static>, &[u8; 16]) -> Fingerprint = RequestKey::finish_with;
const _: fn(&RequestKey<'static>) -> Vec<u8> = RequestKey::to_bytes;

const _: fn() -> RandomState = RandomState::new;

const _: fn(i32, &[u8]) -> Response = Response::new;
const _: fn(&Response) -> i32 = Response::status;
const _: fn(&Response) -> &[u8] = Response::data;

fn begin(it: Begin) {
    match it {
        Begin::Lead(it) => {
            let _: Lead = it;
        }
        Begin::Shared(it) => {
            let _: u32 = it;
        }
        Begin::Replayed(it) => {
            let _: u32 = it;
        }
        Begin::Bypass => {}
    }
}

const _: fn(Builder, Duration) -> Builder = Builder::completed_ttl;
const _: fn(Builder, Duration) -> Builder = Builder::lease;
const _: fn(Builder, bool) -> Builder = Builder::heartbeat;
const _: fn(Builder, Duration) -> Builder = Builder::max_lead;
const _: fn(Builder, Duration) -> Builder = Builder::offer;
const _: fn(Builder, usize) -> Builder = Builder::max_in_flight;
const _: fn(Builder, usize) -> Builder = Builder::max_waiters;
const _: fn(Builder, usize) -> Builder = Builder::max_completed;
const _: fn(Builder, usize) -> Builder = Builder::max_bytes;
const _: fn(Builder, usize) -> Builder = Builder::max_weight;
const _: fn(Builder, fn(&String, &u32) -> usize) -> Builder = Builder::weigher;
const _: fn(Builder, fn(&u32) -> bool) -> Builder = Builder::retain;
const _: fn(Builder, OnCancel) -> Builder = Builder::on_cancel;
const _: fn(Builder, OnLeaseExpired) -> Builder = Builder::on_lease_expired;
type Hashed = onceflight::Builder<String, u32, std::hash::RandomState>;
const _: fn(Builder, std::hash::RandomState) -> Hashed = Builder::hasher;
const _: fn(Hashed) -> onceflight::DedupTable<String, u32, std::hash::RandomState> = Hashed::build;
const _: fn(Builder) -> DedupTable = Builder::build;

const _: fn() -> DedupTable = DedupTable::new;
const _: fn() -> Builder = DedupTable::builder;
const _: fn(&DedupTable, &str, fn() -> u32) -> Result<Outcome, Error> = DedupTable::run;
const _: fn(&'static DedupTable, &str) -> Result<Begin, Error> = DedupTable::begin;
const _: fn(&'static DedupTable, &str, Duration) -> Result<Begin, Error> =
    DedupTable::begin_timeout;
const _: fn(&'static DedupTable, &str) -> Result<TryBegin, Error> = DedupTable::try_begin;
const _: fn(&'static DedupTable, &'static str) -> Request = DedupTable::request;
const _: fn(&DedupTable, &str) -> Result<bool, Error> = DedupTable::forget;
const _: fn(&DedupTable) = DedupTable::close;
const _: fn(&DedupTable) -> Stats = DedupTable::stats;

const _: fn(Follower) -> Result<Begin, Error> = Follower::wait;
const _: fn(&mut Follower, Duration) -> Result<Begin, Error> = Follower::wait_timeout;
const _: fn(&mut Follower) -> &Receiver<()> = Follower::receiver;

const _: fn(Lead, u32) -> Result<(), Refused> = Lead::complete;
const _: fn(Lead, u32, Duration) -> Result<(), Refused> = Lead::complete_for;
const _: fn(Lead) -> Result<(), Error> = Lead::cancel;
const _: fn(Lead, u32) -> Result<(), Error> = Lead::cancel_with;
const _: fn(Lead) -> Result<(), Error> = Lead::abandon;
const _: fn(Lead, u32) -> Result<(), Error> = Lead::abandon_with;
const _: fn(Lead) -> Result<(), Error> = Lead::decline;
const _: fn(&Lead, Duration) -> Result<(), Error> = Lead::renew;
const _: fn(&Lead) -> u64 = Lead::fence;
const _: fn(&Lead) -> u32 = Lead::attempt;
const _: fn(&Lead) -> usize = Lead::followers;
const _: fn(&Lead) -> Result<Option<Arc<[u8]>>, Error> = Lead::checkpoint;
const _: fn(&Lead, &[u8]) -> Result<(), Error> = Lead::set_checkpoint;
fn oncancel(it: OnCancel) {
    match it {
        OnCancel::Promote => {}
        OnCancel::FailAll => {}
    }
}
fn onleaseexpired(it: OnLeaseExpired) {
    match it {
        OnLeaseExpired::TakeOver => {}
        OnLeaseExpired::Hold => {}
    }
}
fn outcome(value: u32, role: Role) -> Outcome {
    Outcome { value, role }
}
fn refused(error: Error, value: u32, lead: Option<Lead>) -> Refused {
    Refused { error, value, lead }
}

const _: fn(Request, Duration) -> Request = Request::timeout;
const _: fn(Request, Duration) -> Request = Request::lease;
const _: fn(Request, Duration) -> Request = Request::ttl;
const _: fn(Request, &'static [u8]) -> Request = Request::fingerprint;
const _: fn(Request) -> Request = Request::recover;
const _: fn(Request) -> Request = Request::same_thread;
const _: fn(Request) -> Result<Begin, Error> = Request::begin;
const _: fn(Request) -> Result<TryBegin, Error> = Request::try_begin;
const _: fn(Request, fn() -> u32) -> Result<Outcome, Error> = Request::run;
fn role(it: Role) {
    match it {
        Role::Led => {}
        Role::Shared => {}
        Role::Replayed => {}
        Role::Bypassed => {}
        Role::Overtaken => {}
        Role::Unrecorded => {}
        _ => {}
    }
}
fn stats(it: &Stats) {
    let _: (&u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64, &u64) = (
        &it.leads,
        &it.shared,
        &it.replayed,
        &it.bypassed,
        &it.timeouts,
        &it.cancels,
        &it.promotions,
        &it.takeovers,
        &it.stale,
        &it.evictions,
        &it.in_flight,
        &it.waiting,
        &it.completed,
        &it.completed_bytes,
    );
}
fn trybegin(it: TryBegin) {
    match it {
        TryBegin::Lead(it) => {
            let _: Lead = it;
        }
        TryBegin::Follower(it) => {
            let _: Follower = it;
        }
        TryBegin::Replayed(it) => {
            let _: u32 = it;
        }
    }
}
fn implemented()
where
    onceflight::Error: Plain
        + Clone
        + Debug
        + PartialEq
        + Eq
        + From<ErrorKind>
        + Display
        + std::error::Error
        + From<Refused>,
    ErrorKind: Plain + Clone + Copy + Debug + PartialEq + Eq + Hash + Display,
    Fingerprint: Plain
        + Clone
        + Copy
        + PartialEq
        + Eq
        + Hash
        + From<[u8; 16]>
        + AsRef<[u8]>
        + Display
        + Debug,
    Fingerprinter: Plain + Clone + Default + Debug,
    RequestKey<'static>: Plain + Clone + Debug,
    KeyHasher: Plain + Clone + Hasher + Debug,
    RandomState: Plain + Clone + Default + Debug + BuildHasher,
    Response: Plain + Clone + PartialEq + Eq + Debug,
    Begin: Shared + Debug,
    Builder: Shared + Debug,
    DedupTable: Shared + Default + Debug,
    Follower: Shared + Debug,
    Lead: Shared + Debug,
    OnCancel: Plain + Clone + Copy + Debug + Default + PartialEq + Eq,
    OnLeaseExpired: Plain + Clone + Copy + Debug + Default + PartialEq + Eq,
    Outcome: Plain + Clone + Copy + Debug + PartialEq + Eq,
    Refused: Shared + Debug + Display,
    Request: Shared + Debug,
    Role: Plain + Clone + Copy + Debug + PartialEq + Eq + Hash,
    Stats: Plain + Clone + Copy + Debug + Default + PartialEq + Eq,
    TryBegin: Shared + Debug,
{
}
