//! Durable sessions execute each request once and always replay the same response, wherever a
//! process is killed.

use std::collections::BTreeMap;
use std::path::Path;

use onceflight::session::{Applied, DurableSessions, SessionRequest};
use onceflight::{Error, ErrorKind, SessionTable};
use serde::{Deserialize, Serialize};

use crate::harness::{Fixture, Random, on_sqlite, seed};
use crate::kills::{Task, kill_many};
use crate::ledger::{self, Entry, Ledger, Receipt};
use crate::worker;

on_sqlite!(requests_execute_once_under_kills);

/// The points at which a worker can kill itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Point {
    Begun,
    RowWritten,
    AfterCommit,
}

const POINTS: [Point; 3] = [Point::Begun, Point::RowWritten, Point::AfterCommit];

fn open(fixture: &Fixture) -> DurableSessions {
    // The large window lets a worker that lags behind the others still get its replies.
    let limits = SessionTable::builder().window(64);
    DurableSessions::open(fixture.file(), limits).expect("a file")
}

fn ledger(fixture: &Fixture) -> std::path::PathBuf {
    fixture.dir.join("ledger")
}

fn requests_execute_once_under_kills(fixture: &Fixture) {
    if let Some(task) = worker::task() {
        return work(fixture, &task);
    }
    let mut sessions = open(fixture);
    sessions.register("client", "nonce", 0).expect("a session");
    let set_up = "CREATE TABLE counters (sum INTEGER); INSERT INTO counters VALUES (0);
        CREATE TABLE increments (seq INTEGER, sum INTEGER)";
    sessions.connection().execute_batch(set_up).expect("tables");
    let kills = kill_many(fixture, seed(), &POINTS);

    let done = increments_of(fixture.file());
    let requests: BTreeMap<_, _> = done.iter().copied().collect();
    assert_eq!(done.len(), requests.len(), "a request was executed twice");
    assert_eq!(done.len() as u64, sum(fixture.file()), "the sum isn't that of the requests");
    let replies = ledger::read(&ledger(fixture));
    assert!(!replies.is_empty(), "no request got a response");
    for (seq, history) in &replies {
        let reply = requests.get(seq).expect("only executed requests have a response");
        assert!(
            history.receipts.iter().all(|receipt| receipt.value == *reply),
            "{seq}: {history:?}"
        );
    }
    println!("{kills} kills, {} requests, of which {} were answered", done.len(), replies.len());
}

fn increments_of(file: &Path) -> Vec<(u64, u64)> {
    let reader = rusqlite::Connection::open(file).expect("a file");
    let mut all = reader.prepare("SELECT seq, sum FROM increments").expect("a table");
    let rows = all.query_map([], |row| Ok((number(row, 0)?, number(row, 1)?))).expect("rows");
    rows.collect::<Result<_, _>>().expect("numbers")
}

fn sum(file: &Path) -> u64 {
    let reader = rusqlite::Connection::open(file).expect("a file");
    reader.query_row("SELECT sum FROM counters", [], |row| number(row, 0)).expect("a number")
}

fn number(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get::<_, i64>(column).map(i64::cast_unsigned)
}

/// Retries the requests that earlier workers may have sent, and then continues. Several workers run
/// concurrently.
fn work(fixture: &Fixture, task: &Task<Point>) {
    let (mut sessions, crash_plan, ledger) =
        (open(fixture), task.crash_plan(), Ledger::open(&ledger(fixture)));
    let incarnation = sessions
        .sessions()
        .expect("the file")
        .sessions()
        .next()
        .expect("it registered")
        .incarnation;
    let mut now = 0;
    task.request_keys(&mut Random(task.seed), |key, random| {
        let seq = key + 1;
        let request =
            SessionRequest::new(b"client", incarnation, seq).ack(seq.saturating_sub(40).max(1));
        now += random.within(0..3);
        let applied = sessions.apply(&request, now, |transaction| {
            crash_plan.pass(Point::Begun);
            let add = "UPDATE counters SET sum = sum + 1 RETURNING sum";
            let sum = transaction
                .query_row(add, [], |row| number(row, 0))
                .map_err(|error| failed(&error))?;
            let record = "INSERT INTO increments VALUES (?1, ?2)";
            transaction
                .execute(record, [seq, sum].map(u64::cast_signed))
                .map_err(|error| failed(&error))?;
            crash_plan.pass(Point::RowWritten);
            Ok::<_, Error>((0, sum.to_string()))
        });
        match applied {
            Ok(Applied { response, .. }) => {
                crash_plan.pass(Point::AfterCommit);
                let text = String::from_utf8(response.data().to_vec()).expect("a number");
                let value = text.parse().expect("a number");
                let receipt = Receipt { value, pid: std::process::id(), could_wait: true };
                ledger.record(&Entry::Received { key: seq, receipt });
                true
            }
            // Other workers have already acknowledged this request.
            Err(error) if error.kind() == ErrorKind::SeqStale => true,
            // On a busy machine, the wait for another worker's lock can time out.
            Err(error) if error.kind() == ErrorKind::Store => false,
            Err(error) => panic!("{error}"),
        }
    })
}

fn failed(error: &rusqlite::Error) -> Error {
    Error::store(error.to_string())
}
