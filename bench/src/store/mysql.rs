//! The lower bound for MySQL: a prepared INSERT and UPDATE, each in its own transaction, on a table
//! with the store's columns and indexes.

use std::hint::black_box;

use mysql::prelude::Queryable;
use mysql::{Conn, Opts, Statement};

use super::{Client, Clients, FINGERPRINT, RESPONSE, STATUS};
use crate::keys::Short;

const TABLE: &str = "CREATE TABLE IF NOT EXISTS onceflight_baseline LIKE onceflight_records";
const CLAIM: &str = "INSERT INTO onceflight_baseline
    (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, expires_at, watched, created_at)
    VALUES (?, '', ?, ?, 1, ?, 1, false, 1, 9223372036854775807, false, utc_timestamp(6))";
const COMPLETE: &str =
    "UPDATE onceflight_baseline SET state = 2, status = ?, body = ?, expires_at = 9223372036854775806
    WHERE id = ? AND token = ? AND epoch = ? AND state = 1";
const READ: &str = "SELECT status, body FROM onceflight_baseline
    WHERE id = ? AND `key` = ? AND fingerprint = ? AND state = 2 AND expires_at > 1";

struct Baseline {
    client: Conn,
    claim: Statement,
    complete: Statement,
    read: Statement,
}

pub fn baseline(url: &str, clients: usize) -> Clients {
    drop(onceflight::store::open(url).expect("the store's tables"));
    // Use TCP, as the store does.
    let tcp = format!("{url}?prefer_socket=false");
    let connect = || Conn::new(Opts::from_url(&tcp).expect("a URL")).expect("MySQL");
    connect().query_drop(TABLE).expect("the baseline's table");
    let prepared = |_| -> Box<dyn Client> {
        let mut client = connect();
        client
            .query_drop("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            .expect("failed to set the isolation level");
        let mut prepare = |text| client.prep(text).expect("a statement");
        let (claim, complete, read) = (prepare(CLAIM), prepare(COMPLETE), prepare(READ));
        Box::new(Baseline { client, claim, complete, read })
    };
    (0..clients).map(prepared).collect()
}

impl Client for Baseline {
    fn flight(&mut self, key: &Short) {
        let (key, token) = (&key[..], &[1u8; 16][..]);
        let claim = (key, key, &FINGERPRINT[..], token);
        self.client.exec_drop(&self.claim, claim).expect("a new key");
        let epoch = self.client.last_insert_id();
        let row = (STATUS, &RESPONSE[..], key, token, epoch);
        self.client.exec_drop(&self.complete, row).expect("complete");
        assert_eq!(self.client.affected_rows(), 1);
    }

    fn replay(&mut self, key: &Short) {
        let found = self.client.exec_first(&self.read, (&key[..], &key[..], &FINGERPRINT[..]));
        let (_, body): (i32, Vec<u8>) =
            black_box(found).expect("the query failed").expect("a completed key");
        assert_eq!(body[0], RESPONSE[0]);
    }
}
