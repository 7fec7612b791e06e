//! The Redis scripts of earlier releases share records with the current ones during a rolling
//! upgrade. Those of 0.1.4 don't know the flag that marks a completed record as forgotten.

use std::fs;
use std::ops::Range;

use onceflight::store::{Claim, Held, RecordKey, Settled};
use redis::{Commands, Connection, FromRedisValue, Script, Value};

use crate::harness::*;
use crate::redis_records::{counter, name, operator};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/stored");

const RELEASE_0_1_4: &str = "181e1ff";
const RELEASE_0_1_5: &str = "ccb6520";

/// The constants that the store defines before each script.
const CONSTANTS: &str = "local FORMAT, HEAD, GRACE, DONE, STALE = '2', 63, 10000, 'done', 'stale'
local REPLICATED = false
";

/// The bytes of a record that hold its epoch and token.
const LEAD: Range<usize> = 19..43;

const NO_DEADLINE: &str = "9000000000000000";

/// A process of an earlier release, and a lead that was forgotten while it ran.
struct OldProcess {
    release: &'static str,
    connection: Connection,
    key: RecordKey,
    held: Held,
    /// The lead's first record, which also serves as the argument of a claim.
    record: Vec<u8>,
}

impl OldProcess {
    fn with_forgotten_lead(world: &World, release: &'static str) -> Self {
        let mut connection = operator(world);
        let key = world.key("k");
        let held = world.store().lead(&key, &claim()).held;
        let record = connection.get(name(&key)).expect("a record");
        assert!(!world.store().forget(&key));
        Self { release, connection, key, held, record }
    }

    fn run<T: FromRedisValue>(&mut self, files: &[&str], arguments: &[&[u8]]) -> T {
        let mut text = CONSTANTS.to_owned();
        for file in ["record"].iter().chain(files) {
            let path = format!("{STORED}/{}/lua/{file}.lua", self.release);
            text += &fs::read_to_string(path).expect("a script");
        }
        let script = Script::new(&text);
        let mut call = script.key(name(&self.key));
        call.key(counter(&self.key)).arg(arguments).invoke(&mut self.connection).expect("a reply")
    }

    fn complete(&mut self, response: &[u8]) {
        let lead = self.record[LEAD].to_vec();
        let settled: String = self.run(&["complete"], &[&lead, b"2C0\0\0\0\0", response, b"60000"]);
        assert_eq!(settled, "done");
    }

    /// Returns the verdict of a claim. `following` is an epoch, or empty.
    fn claim(&mut self, following: &str) -> Value {
        let record = self.record.clone();
        let options = format!("10{following}{NO_DEADLINE}");
        let mut reply: Vec<Value> =
            self.run(&["fresh", "claim"], &[&record, b"60000", options.as_bytes()]);
        reply.remove(0)
    }
}

#[test]
fn old_scripts_give_a_forgotten_response_only_to_its_followers() {
    for release in [RELEASE_0_1_4, RELEASE_0_1_5] {
        let world = World::new(&REDIS);
        let mut old = OldProcess::with_forgotten_lead(&world, release);
        assert_eq!(world.store().complete(&old.key, old.held, b"outdated", LONG), Settled::Done);

        assert_eq!(old.run::<Value>(&["read"], &[b"1"]), Value::Nil);
        assert_eq!(old.claim(&old.held.epoch.to_string()), Value::BulkString(b"completed".into()));
        assert_eq!(old.claim(""), Value::BulkString(b"lead".into()));
    }
}

#[test]
fn forgotten_response_of_old_scripts_reaches_only_its_followers() {
    for release in [RELEASE_0_1_4, RELEASE_0_1_5] {
        let world = World::new(&REDIS);
        let mut old = OldProcess::with_forgotten_lead(&world, release);
        old.complete(b"outdated");

        let store = world.store();
        assert!(store.read(&old.key).is_none());
        let follower = Claim { following: Some(old.held.epoch), ..claim() };
        assert_eq!(completed(store.claim(&old.key, &follower)).data(), b"outdated");
        assert_eq!(store.lead(&old.key, &claim()).grant.attempt, 1);
    }
}

#[test]
fn forgotten_flag_of_old_scripts_outlasts_a_clock_that_is_set_back() {
    let world = World::new(&REDIS);
    let mut old = OldProcess::with_forgotten_lead(&world, RELEASE_0_1_5);
    old.complete(b"outdated");

    // Setting the server's clock back extends the time to live of every key.
    let extended: bool = old.connection.expire(name(&old.key), 3600).expect("a reply");
    assert!(extended);
    assert!(world.store().read(&old.key).is_none());
}
