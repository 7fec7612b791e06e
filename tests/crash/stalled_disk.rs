//! A server's disk stalls. No call confirms a write until the disk resumes, even if the pool resends
//! the write or the caller repeats it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use onceflight::Error;
use onceflight::store::{
    self, Claim, Claimed, Completion, Held, RecordKey, Release, Settled, Store, Token,
};
use test_support::servers::Servers;
use test_support::{TempDir, temp_dir};

use crate::harness::{Fixture, MAX_WAIT, on_every_store, response};

const LONG: Duration = Duration::from_secs(3600);
/// The timeout of a first call, during which the pool resends its statement. MySQL does so after
/// 2.5 seconds.
const FIRST_TIMEOUT: Duration = Duration::from_millis(4500);
const REPEAT_TIMEOUT: Duration = Duration::from_millis(700);

on_every_store!(@postgres, "postgres": no_write_is_confirmed);
on_every_store!(@mysql, "mysql": no_write_is_confirmed);

/// Controls the log writes of servers that preload `stalled_disk.c`.
pub struct Disk(TempDir);

impl Disk {
    pub fn new() -> Self {
        let disk = Self(temp_dir());
        let mut gcc = Command::new("gcc");
        gcc.args(["-O1", "-shared", "-fPIC", "-o"]).arg(disk.library());
        gcc.arg(format!("-DSTALLED=\"{}\"", disk.flag().display()));
        gcc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/crash/stalled_disk.c"));
        assert!(gcc.status().expect("gcc").success());
        disk
    }

    /// Returns the path to put in `LD_PRELOAD`.
    pub fn library(&self) -> PathBuf {
        self.0.path().join("stalled_disk.so")
    }

    pub fn stall(&self) {
        fs::write(self.flag(), "").expect("a file");
    }

    pub fn resume(&self) {
        fs::remove_file(self.flag()).expect("a stalled disk");
    }

    fn flag(&self) -> PathBuf {
        self.0.path().join("stalled")
    }
}

/// Makes a call for a key, and returns whether the store has confirmed it.
type Call = fn(&Subject, Instant) -> Result<bool, Error>;

/// The state of a key before the disk stalls.
#[derive(Clone, Copy, PartialEq)]
enum Before {
    Vacant,
    Led,
    Abandoned,
}

const CASES: &[(&str, Before, Call)] = &[
    ("claim", Before::Vacant, Subject::claim),
    ("takeover", Before::Abandoned, Subject::claim),
    ("renew", Before::Led, |Subject { store, key, held, .. }, deadline| {
        Ok(store.renew(key, *held, Some(LONG), deadline)? == Settled::Done)
    }),
    ("checkpoint", Before::Led, |Subject { store, key, held, .. }, deadline| {
        Ok(store.checkpoint(key, *held, b"step", deadline)? == Settled::Done)
    }),
    ("complete", Before::Led, |Subject { store, key, held, .. }, deadline| {
        Ok(store.complete(key, *held, &response("paid"), LONG, deadline)? == Settled::Done)
    }),
    ("cancel", Before::Led, |Subject { store, key, held, .. }, deadline| {
        let cancel = Release::Cancel { successor: false, keep: LONG };
        Ok(store.release(key, *held, cancel, deadline)? == Settled::Done)
    }),
    ("abandon", Before::Led, |Subject { store, key, held, .. }, deadline| {
        Ok(store.release(key, *held, Release::Abandon, deadline)? == Settled::Done)
    }),
    ("claim_many", Before::Vacant, |Subject { store, key, claim, .. }, deadline| {
        let claimed = store.claim_many(&[(key, *claim)], deadline)?;
        Ok(matches!(claimed[..], [Some(Claimed::Lead(_))]))
    }),
    ("complete_many", Before::Led, |Subject { store, key, held, .. }, deadline| {
        let completion = Completion { key, held: *held, response: &response("paid"), ttl: LONG };
        Ok(store.complete_many(&[completion], deadline)? == [true])
    }),
    ("release_many", Before::Led, |Subject { store, key, held, .. }, deadline| {
        Ok(store.release_many(&[(key, *held, Release::Abandon)], deadline)? == [true])
    }),
    ("evict_many", Before::Led, |Subject { store, key, .. }, deadline| {
        Ok(store.evict_many(&[key], deadline)? == [true])
    }),
];

/// A key with a store of its own. The store's connection has been used, so a statement that gets no
/// reply is resent.
struct Subject {
    store: Arc<dyn Store>,
    key: RecordKey,
    claim: Claim<'static>,
    held: Held,
}

impl Subject {
    fn new(url: &str, name: &str, before: Before) -> Self {
        let store = store::open(url).expect("a store");
        let key = RecordKey::new("scope", name).expect("a short scope");
        let deadline = Instant::now() + MAX_WAIT;
        let first = new_claim();
        let mut held = Held { token: first.token, epoch: 0 };
        assert!(store.read(&key, deadline).expect("a reply").is_none());
        if before != Before::Vacant {
            let claimed = store.claim(&key, &first, deadline).expect("a reply");
            let Claimed::Lead(grant) = claimed else { panic!("the key is new") };
            held.epoch = grant.epoch;
        }
        if before == Before::Abandoned {
            let released = store.release(&key, held, Release::Abandon, deadline);
            assert_eq!(released.expect("a reply"), Settled::Done);
        }
        Self { store, key, claim: new_claim(), held }
    }

    fn claim(&self, deadline: Instant) -> Result<bool, Error> {
        Ok(matches!(self.store.claim(&self.key, &self.claim, deadline)?, Claimed::Lead(_)))
    }
}

fn new_claim() -> Claim<'static> {
    Claim {
        token: Token::draw().expect("randomness"),
        fingerprint: None,
        lease: Some(LONG),
        keep: None,
        take_over: true,
        watch: false,
        following: None,
    }
}

fn no_write_is_confirmed(fixture: &Fixture) {
    let disk = Disk::new();
    let servers = Servers::start(fixture.store, &[("LD_PRELOAD", disk.library().as_os_str())]);
    let subjects = CASES.iter().map(|(name, before, _)| Subject::new(&servers.url, name, *before));
    let subjects: Vec<_> = subjects.collect();
    let confirmed_within = |timeout: Duration| {
        thread::scope(|scope| {
            let calls = CASES.iter().zip(&subjects).map(|((name, _, call), subject)| {
                scope.spawn(move || {
                    matches!(call(subject, Instant::now() + timeout), Ok(true)).then_some(*name)
                })
            });
            let calls: Vec<_> = calls.collect();
            calls.into_iter().filter_map(|call| call.join().expect("no panic")).collect::<Vec<_>>()
        })
    };

    disk.stall();
    let resent = confirmed_within(FIRST_TIMEOUT);
    let repeated = confirmed_within(REPEAT_TIMEOUT);
    disk.resume();
    assert!(resent.is_empty() && repeated.is_empty(), "resent {resent:?}, repeated {repeated:?}");

    // Postgres may leave a repeated batch to the single calls.
    let confirmed = confirmed_within(MAX_WAIT);
    for (name, ..) in CASES.iter().filter(|(name, ..)| !name.ends_with("_many")) {
        assert!(confirmed.contains(name), "{name} has failed after the stall");
    }
}
