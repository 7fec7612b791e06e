//! `Save` in a Postgres transaction: sessions and application state commit or roll back together.
//! Run this under `scripts/servers.sh run`.

use std::{env, process};

use onceflight::session::{Save, SessionRequest};
use onceflight::{Error, SessionTable};
use postgres::{Client, NoTls, Transaction};

use crate::support::{A, Calls, add, table};

/// A connection with its own schema, which is dropped with it.
struct Server {
    client: Client,
    schema: String,
}

impl Server {
    fn new() -> Self {
        let url = env::var("ONCEFLIGHT_TEST_POSTGRES")
            .expect("no ONCEFLIGHT_TEST_POSTGRES: run this under `scripts/servers.sh run`");
        let mut client = Client::connect(&url, NoTls).expect("a server");
        let schema = format!("sessions_{}", process::id());
        let set_up = format!(
            "CREATE SCHEMA {schema}; SET search_path = {schema};
             CREATE TABLE sessions (client BYTEA PRIMARY KEY, row BYTEA NOT NULL);
             CREATE TABLE session_table (one BOOL PRIMARY KEY DEFAULT true, row BYTEA NOT NULL);
             CREATE TABLE sums (number BIGINT)"
        );
        client.batch_execute(&set_up).expect("a schema");
        Self { client, schema }
    }

    fn load(&mut self) -> SessionTable {
        let table: Vec<u8> =
            self.client.query_one("SELECT row FROM session_table", &[]).expect("a row").get(0);
        let rows = self.client.query("SELECT row FROM sessions", &[]).expect("rows");
        SessionTable::load(&table, rows.iter().map(|row| row.get::<_, &[u8]>(0))).expect("as saved")
    }

    fn sum(&mut self) -> i64 {
        self.client.query_one("SELECT count(*) FROM sums", &[]).expect("a row").get(0)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.client.batch_execute(&format!("DROP SCHEMA {} CASCADE", self.schema));
    }
}

struct Rows<'t, 'c>(&'t mut Transaction<'c>);

/// An error from either the table or the database.
#[derive(Debug)]
struct Failed(#[allow(dead_code)] String); // A failing test prints the message.

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self(error.to_string())
    }
}

impl From<postgres::Error> for Failed {
    fn from(error: postgres::Error) -> Self {
        Self(error.to_string())
    }
}

impl Save for Rows<'_, '_> {
    type Error = Failed;

    fn put_table(&mut self, row: &[u8]) -> Result<(), Failed> {
        let put = "INSERT INTO session_table (row) VALUES ($1)
            ON CONFLICT (one) DO UPDATE SET row = excluded.row";
        self.0.execute(put, &[&row])?;
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), Failed> {
        let put = "INSERT INTO sessions VALUES ($1, $2)
            ON CONFLICT (client) DO UPDATE SET row = excluded.row";
        self.0.execute(put, &[&client, &row])?;
        Ok(())
    }

    fn delete_session(&mut self, client: &[u8]) -> Result<(), Failed> {
        self.0.execute("DELETE FROM sessions WHERE client = $1", &[&client])?;
        Ok(())
    }
}

/// Applies a request in a transaction, which is committed only if `commit` is set.
fn apply(
    server: &mut Server,
    table: &mut SessionTable,
    seq: u64,
    commit: bool,
) -> Result<bool, Failed> {
    let mut transaction = server.client.transaction()?;
    let applied = table.apply(&SessionRequest::implicit(A, seq), seq, || {
        transaction.execute("INSERT INTO sums VALUES (1)", &[]).expect("a row");
        (0, seq.to_string())
    })?;
    table.save(&mut Rows(&mut transaction))?;
    if commit {
        transaction.commit()?;
    }
    Ok(applied.replayed)
}

#[test]
fn sessions_commit_atomically_with_state() {
    let (mut server, mut table) = (Server::new(), table());
    assert!(!apply(&mut server, &mut table, 1, true).unwrap());
    table.open_session(b"gone");
    assert!(!apply(&mut server, &mut table, 2, true).unwrap());
    table.unregister("gone").unwrap();
    assert!(!apply(&mut server, &mut table, 3, true).unwrap());
    assert_eq!(table.bytes(), server.load().bytes());
    let committed = table.bytes();

    // After a rollback, the table is ahead of the database and must be reloaded.
    assert!(!apply(&mut server, &mut table, 4, false).unwrap());
    assert!(add(&mut table, &SessionRequest::implicit(A, 4), 4, &mut 0).unwrap().replayed);
    assert_eq!((3, committed), (server.sum(), server.load().bytes()));
    let mut table = server.load();
    assert!(!apply(&mut server, &mut table, 4, true).unwrap());

    // Simulate a new process after a crash.
    let mut table = server.load();
    for seq in [2, 3, 4] {
        assert!(apply(&mut server, &mut table, seq, true).unwrap());
    }
    assert!(!apply(&mut server, &mut table, 5, true).unwrap());
    assert_eq!((5, table.bytes()), (server.sum(), server.load().bytes()));
}
