//! `DurableSessions`: a request's effects and its response are committed atomically.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use onceflight::ErrorKind::{self, Expired, Invalid, SeqStale, Store, TooLarge, WindowFull};
use onceflight::session::{Applied, Builder, DurableSessions, SessionRequest};
use onceflight::{Error, SessionTable};
use rusqlite::{Connection, Transaction};
use test_support::{TempDir, temp_dir};

use crate::support::{A, B, Calls, Random, kind, seed};

/// A temporary directory for a database and its auxiliary files.
pub struct TempDatabase(TempDir);

impl TempDatabase {
    pub fn new() -> Self {
        Self(temp_dir())
    }

    pub fn directory(&self) -> &Path {
        self.0.path()
    }

    pub fn file(&self) -> PathBuf {
        self.directory().join("sessions.db")
    }

    pub fn open(&self) -> DurableSessions {
        let sessions = DurableSessions::open(self.file(), limits()).expect("a file");
        let sums = "CREATE TABLE IF NOT EXISTS sums (number INTEGER)";
        sessions.connection().execute_batch(sums).expect("a table");
        sessions
    }

    pub fn error(&self) -> Error {
        DurableSessions::open(self.file(), limits()).expect_err("expected an error")
    }

    /// Opens an independent connection, as another program would.
    pub fn other(&self) -> Connection {
        Connection::open(self.file()).expect("a file")
    }
}

pub fn limits() -> Builder {
    SessionTable::builder().window(4).max_response_len(20)
}

pub fn request(seq: u64) -> SessionRequest<'static> {
    SessionRequest::implicit(A, seq)
}

type Execute = fn(&Transaction<'_>) -> Result<(i32, String), Failed>;

/// The application's error type.
#[derive(Debug)]
pub enum Failed {
    Mine,
    Sessions(ErrorKind),
    Database,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self::Sessions(error.kind())
    }
}

impl From<rusqlite::Error> for Failed {
    fn from(_: rusqlite::Error) -> Self {
        Self::Database
    }
}

/// Inserts a row and responds with the row count.
fn insert_row(transaction: &Transaction<'_>) -> Result<(i32, String), Failed> {
    transaction.execute("INSERT INTO sums VALUES (1)", [])?;
    let count = "SELECT count(*) FROM sums";
    let sum = transaction.query_row(count, [], |row| row.get::<_, i64>(0))?;
    Ok((0, sum.to_string()))
}

pub trait Sums {
    fn sum(&self) -> i64;
    fn add(&mut self, seq: u64) -> Result<Applied, Failed>;
    fn snapshot(&mut self) -> Vec<u8>;
}

impl Sums for DurableSessions {
    fn sum(&self) -> i64 {
        let count = "SELECT count(*) FROM sums";
        self.connection().query_row(count, [], |row| row.get(0)).expect("a table")
    }

    fn add(&mut self, seq: u64) -> Result<Applied, Failed> {
        self.apply(&request(seq), 0, insert_row)
    }

    fn snapshot(&mut self) -> Vec<u8> {
        self.sessions().expect("the file").bytes()
    }
}

/// Asserts that the in-memory table matches the file.
#[track_caller]
pub fn assert_matches_file(database: &TempDatabase, sessions: &mut DurableSessions) {
    assert_eq!(database.open().snapshot(), sessions.snapshot());
}

#[test]
fn retry_after_restart_is_replayed() {
    let database = TempDatabase::new();
    assert_eq!(b"1", database.open().add(1).unwrap().response.data());
    let mut sessions = database.open();
    for _ in 0..2 {
        let again = sessions.add(1).unwrap();
        assert_eq!((true, &b"1"[..]), (again.replayed, again.response.data()));
    }
    assert_eq!(b"2", sessions.add(2).unwrap().response.data());
    assert_eq!(2, database.open().sum());
}

#[test]
fn session_changes_survive_restart() {
    let database = TempDatabase::new();
    let incarnation = database.open().register(A, "n", 5).unwrap();
    let gone = database.open().register(B, "n", 6).unwrap();
    assert_eq!(incarnation, database.open().register(A, "n", 7).unwrap());
    database.open().keep_alive(A, incarnation, 8).unwrap();
    database.open().unregister(B).unwrap();
    assert_eq!(Expired, kind(database.open().keep_alive(B, gone, 9)));
    let mut sessions = database.open();
    assert!(gone < sessions.register("c", "n", 10).unwrap());
    let used: Vec<_> = sessions.sessions().unwrap().sessions().map(|it| it.last_used_ms).collect();
    assert_eq!([8, 10], *used);
    assert_eq!(2, database.open().expire(u64::MAX).unwrap());
    assert!(database.open().sessions().unwrap().is_empty());
}

/// After any failure, the request is rolled back and a retry executes it.
#[test]
fn failed_request_is_rolled_back() {
    let fails: [Execute; 5] = [
        |transaction| insert_row(transaction).and(Err(Failed::Mine)),
        |transaction| {
            insert_row(transaction)?;
            transaction.execute_batch("no SQL")?;
            unreachable!()
        },
        // Saving the sessions fails.
        |transaction| {
            transaction.execute_batch("DROP TABLE onceflight_sessions")?;
            insert_row(transaction)
        },
        // The commit fails.
        |transaction| {
            transaction.execute("INSERT INTO strict VALUES (9)", [])?;
            insert_row(transaction)
        },
        // SQLite rolls the transaction back without the application noticing.
        |transaction| {
            insert_row(transaction)?;
            transaction.execute_batch("ROLLBACK")?;
            Ok((0, "done".into()))
        },
    ];
    for (at, fails) in fails.into_iter().enumerate() {
        let database = TempDatabase::new();
        let mut sessions = database.open();
        let strict = "PRAGMA foreign_keys = ON; CREATE TABLE whole (number INTEGER PRIMARY KEY);
            CREATE TABLE strict (number INTEGER REFERENCES whole DEFERRABLE INITIALLY DEFERRED)";
        sessions.connection().execute_batch(strict).unwrap();
        sessions.add(1).unwrap();
        let before = sessions.snapshot();

        let failed = sessions.apply(&request(2), 7, fails).unwrap_err();
        match at {
            0 => assert!(matches!(failed, Failed::Mine)),
            1 => assert!(matches!(failed, Failed::Database)),
            4 => assert!(matches!(failed, Failed::Sessions(Invalid))),
            _ => assert!(matches!(failed, Failed::Sessions(Store)), "{failed:?}"),
        }
        assert_eq!((1, &before), (sessions.sum(), &sessions.snapshot()), "failure {at}");
        assert_eq!(Ok(None), sessions.sessions().unwrap().peek(A, 0, 2));
        let done = sessions.add(2).unwrap();
        assert_eq!((false, &b"2"[..]), (done.replayed, done.response.data()));
        assert_matches_file(&database, &mut sessions);
    }
}

#[test]
fn panicking_request_is_rolled_back() {
    let database = TempDatabase::new();
    let mut sessions = database.open();
    let panics = |transaction: &Transaction<'_>| -> Result<(i32, String), Failed> {
        insert_row(transaction)?;
        panic!("in the application")
    };
    catch_unwind(AssertUnwindSafe(|| sessions.apply(&request(1), 0, panics))).unwrap_err();
    assert_eq!(0, sessions.sum());
    assert_eq!(b"1", sessions.add(1).unwrap().response.data());
    assert_matches_file(&database, &mut sessions);
}

/// The tombstone is committed together with the request's effects.
#[test]
fn oversized_response_commits_tombstone_and_effects() {
    let database = TempDatabase::new();
    let large = |transaction: &Transaction<'_>| {
        insert_row(transaction)?;
        Ok::<_, Failed>((0, [0; 21]))
    };
    for _ in 0..2 {
        let rejected = database.open().apply(&request(1), 0, large).unwrap_err();
        assert!(matches!(rejected, Failed::Sessions(TooLarge)));
    }
    assert_eq!(1, database.open().sum());
}

#[test]
fn replay_and_rejection_write_nothing() {
    let database = TempDatabase::new();
    let mut sessions = database.open();
    for seq in [1, 2, 3] {
        sessions.apply(&request(seq).ack(seq - 1), 0, insert_row).unwrap();
    }
    let other = database.other();
    let version =
        || other.query_row("PRAGMA data_version", [], |row| row.get::<_, i64>(0)).unwrap();
    let before = version();
    assert!(sessions.add(2).unwrap().replayed);
    let mut rejected =
        |seq, ack| sessions.apply(&request(seq).ack(ack), 50, insert_row).unwrap_err();
    assert!(matches!(rejected(1, 1), Failed::Sessions(SeqStale)));
    assert!(matches!(rejected(9, 3), Failed::Sessions(WindowFull)));
    assert_eq!(Expired, kind(sessions.unregister(B)));
    assert_eq!(before, version());
    // The next write also saves their side effects.
    let used = |database: &TempDatabase| {
        let mut sessions = database.open();
        sessions.sessions().unwrap().sessions().map(|it| (it.last_used_ms, it.floor)).next()
    };
    assert_eq!(Some((0, 2)), used(&database));
    sessions.expire(0).unwrap();
    assert_eq!(Some((50, 3)), used(&database));
    assert_ne!(before, version());
    assert_matches_file(&database, &mut sessions);
}

/// Each handle sees the other's changes and issues distinct incarnations.
#[test]
fn two_handles_share_one_file() {
    let database = TempDatabase::new();
    let (mut one, mut two) = (database.open(), database.open());
    for seq in 1..20 {
        let (first, second) =
            if seq % 3 == 0 { (&mut one, &mut two) } else { (&mut two, &mut one) };
        assert!(!first.add(seq).unwrap().replayed);
        let again = second.add(seq).unwrap();
        assert!(again.replayed);
        assert_eq!(seq.to_string().as_bytes(), again.response.data());
    }
    assert!(one.register(B, "n", 0).unwrap() < two.register(B, "m", 0).unwrap());
    assert_eq!(one.snapshot(), two.snapshot());
}

/// Under random failures and restarts, each request takes effect once and every retry gets the
/// original response.
#[test]
fn requests_execute_once_under_random_failures() {
    let (database, mut random) = (TempDatabase::new(), Random(seed()));
    let mut replies: Vec<Vec<u8>> = vec![];
    let mut open = [database.open(), database.open()];
    let (mut failures, mut replays) = (0, 0);
    while replies.len() < 150 {
        let done = replies.len() as u64;
        let oldest = done.saturating_sub(2).max(1);
        let seq = random.within(oldest..done + 2);
        let sessions = &mut open[usize::from(random.one_in(2))];
        if random.one_in(20) {
            *sessions = database.open();
        }
        let fails = random.one_in(4);
        let known = replies.get(usize::try_from(seq - 1).unwrap());
        let applied = sessions.apply(&request(seq).ack(oldest), done, |transaction| {
            assert_eq!(None, known, "executed twice");
            let response = insert_row(transaction)?;
            if fails { Err(Failed::Mine) } else { Ok(response) }
        });
        match applied {
            Ok(Applied { response, replayed: false }) => replies.push(response.data().to_vec()),
            Ok(Applied { response, .. }) => {
                replays += 1;
                assert_eq!(Some(response.data()), known.map(|reply| &**reply));
            }
            Err(Failed::Mine) => failures += 1,
            Err(other) => panic!("{other:?}"),
        }
    }
    assert_eq!(150, open[0].sum());
    let distinct: std::collections::BTreeSet<_> = replies.into_iter().collect();
    assert_eq!(150, distinct.len());
    assert!(failures > 20 && replays > 20, "{failures} failures, {replays} replays");
}

/// A rejection promises that the request will not be executed, even after a restart.
#[test]
fn rejection_survives_restart() {
    let rejected = |sessions: &mut DurableSessions, request: SessionRequest<'_>, now| match sessions
        .apply(&request, now, insert_row)
    {
        Err(Failed::Sessions(kind)) => kind,
        other => panic!("expected a rejection, got {other:?}"),
    };
    let database = TempDatabase::new();
    let mut sessions = database.open();
    let incarnation = sessions.register(A, "n", 0).unwrap();
    let request = |seq| SessionRequest::new(A, incarnation, seq);
    sessions.apply(&request(3), 0, insert_row).unwrap();
    // The retry acknowledges a request that was never executed.
    assert!(sessions.apply(&request(3).ack(3), 0, insert_row).unwrap().replayed);
    assert_eq!(SeqStale, rejected(&mut sessions, request(2), 0));
    drop(sessions);
    assert_eq!(SeqStale, rejected(&mut database.open(), request(2), 0));

    // The timestamp of a rejected request expires its session. After the restart, the clock is
    // behind.
    let an_hour = 3_600_000;
    assert_eq!(Expired, rejected(&mut database.open(), request(4), an_hour));
    assert_eq!(Expired, rejected(&mut database.open(), request(4), 1));
    assert_eq!(1, database.open().sum());
}

/// Another process's changes are read incrementally, and unsaved local changes are preserved.
#[test]
fn handles_catch_up_with_each_other() {
    let (database, mut random) = (TempDatabase::new(), Random(seed()));
    let limits = || limits().max_sessions(6).timeout_ms(40);
    let open = || {
        // Durability is irrelevant here, so skip the syncs.
        let connection = database.other();
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF").unwrap();
        DurableSessions::with_connection(connection, limits()).unwrap()
    };
    let mut all = [open(), open(), open()];
    let mut now = 0;
    for _ in 0..600 {
        now += random.within(0..6);
        let client = [b'a' + u8::try_from(random.within(0..9)).unwrap()];
        let sessions = &mut all[usize::try_from(random.within(0..3)).unwrap()];
        match random.within(0..8) {
            0 => _ = sessions.unregister(client),
            1 => _ = sessions.register(client, [u8::from(random.one_in(2))], now).unwrap(),
            2 => _ = sessions.expire(now).unwrap(),
            _ => {
                let seq = random.within(1..6);
                let request = SessionRequest::implicit(&client, seq).ack(random.within(0..seq + 1));
                _ = sessions.apply(&request, now, |_| Ok::<_, Error>((0, [0; 3])));
            }
        }
        if random.one_in(4) {
            // Once every handle has saved its changes, all must match a freshly loaded table.
            for it in &mut all {
                it.expire(now).unwrap();
            }
            let fresh = open().snapshot();
            for it in &mut all {
                assert_eq!(fresh, it.snapshot());
            }
        }
    }
}
