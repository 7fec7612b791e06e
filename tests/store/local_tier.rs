//! A race for the guarantee of `local_bytes`: a call that begins after an invalidation has returned
//! gets no older value.
//!
//! Reader processes have a tier, and ask for two prices in a loop. Two writers without one each change
//! a price, invalidate it, and then publish it as the lowest that a call may get. All these numbers
//! are in files.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, process, thread};

use onceflight::{Error, IdempotencyTable, Response, Role};
use test_support::servers::accepting_volatile;
use test_support::temp_dir;

use crate::harness::*;

suite!(@sqlite, SQLITE, "sqlite": alone: no_process_gets_an_old_value);
suite!(@redis_cluster, REDIS_CLUSTER, "redis": alone: no_process_gets_an_old_value);
suite!(proxied: alone: no_process_gets_an_old_value);

const READERS: usize = 2;
const KEYS: [&str; 2] = ["tea", "coffee"];
const CHANGES: u64 = 4;

/// The replays of a price after which a reader certainly has a copy, unless a writer has intervened.
const REPLAYS_UNTIL_READY: u32 = 3;

fn no_process_gets_an_old_value(world: &World) {
    let scope = String::from_utf8_lossy(&world.scope);
    race(&accepting_volatile(&world.url), &scope, world.backend.lists, CHANGES, || {});
}

/// A graceful failover of every shard loses no write, and so needs no `replicas`.
#[cfg(feature = "redis")]
#[test]
fn no_process_gets_an_old_value_across_a_cluster_failover() {
    use crate::redis_servers::{cluster, reply_contains};

    let (members, url) = cluster(3, 3);
    let has = |port, text| reply_contains(port, text, &["info", "replication"]);
    race(&url, "shop", true, 4 * CHANGES, || {
        let replicas: Vec<_> = members.iter().filter(|node| has(node.port, "role:slave")).collect();
        assert_eq!(replicas.len(), 3);
        for replica in replicas {
            eventually_slow("a promotion", || {
                if has(replica.port, "master_link_status:up") {
                    reply_contains(replica.port, "OK", &["cluster", "failover"]);
                    thread::sleep(10 * SHORT);
                }
                has(replica.port, "role:master").then_some(())
            });
        }
    });
}

/// Changes each price `changes` times. `disturb` runs beside the second half of the changes, and the
/// last change follows it.
pub fn race(url: &str, scope: &str, lists: bool, changes: u64, disturb: impl FnOnce()) {
    let directory = temp_dir();
    let numbers = Numbers(directory.path().into());
    let tables = KEYS.map(|_| open(url, scope, 0));
    let readers: Vec<_> = (0..READERS).map(|_| Reader::start(url, scope, &numbers)).collect();
    let wait_for_readers = |key: &str, price: u64| {
        eventually_slow("readers with a copy", || {
            assert_eq!(numbers.get("old"), 0, "a reader has got an old price");
            let is_ready = |reader: &Reader| numbers.get(&ready_name(reader.0.id(), key)) > price;
            readers.iter().all(is_ready).then_some(())
        });
    };
    let change = |writer: usize, price: u64| {
        let (table, key) = (&tables[writer], KEYS[writer]);
        wait_for_readers(key, price - 1);
        numbers.set(key, price);
        let invalidate = || match price % 4 {
            0 => table.forget(key).map(drop),
            1 => table.forget_many(["sugar", key]).map(drop),
            2 if lists => table.evict_scope(scope).map(drop),
            _ => table.evict(key).map(drop),
        };
        eventually_slow("an invalidation", || invalidate().ok());
        numbers.set(&lowest_name(key), price);
    };
    thread::scope(|threads| {
        for writer in 0..KEYS.len() {
            threads.spawn(move || (1..changes).for_each(|price| change(writer, price)));
        }
        eventually_slow("half of the changes", || {
            assert_eq!(numbers.get("old"), 0, "a reader has got an old price");
            (numbers.get(KEYS[0]) >= changes / 2).then_some(())
        });
        disturb();
    });
    for (writer, key) in KEYS.into_iter().enumerate() {
        change(writer, changes);
        wait_for_readers(key, changes);
    }
    assert_eq!(numbers.get("old"), 0, "a reader has got an old price");
}

#[test]
#[ignore = "the race runs it as a child process"]
fn reader() {
    let variable = |name| env::var(format!("ONCEFLIGHT_TEST_READER_{name}")).expect("a race");
    let numbers = Numbers(variable("DIRECTORY").into());
    let table = open(&variable("URL"), &variable("SCOPE"), 1 << 20);
    let mut replays = [(0, 0); KEYS.len()];
    while numbers.0.exists() {
        for (key, (latest, count)) in KEYS.into_iter().zip(&mut replays) {
            let lowest = numbers.get(&lowest_name(key));
            // Calls fail during a failover.
            let Ok((price, role)) = get_price(&table, key, &numbers) else { continue };
            if price < lowest {
                numbers.set("old", 1);
            }
            if price != *latest {
                (*latest, *count) = (price, 0);
            }
            *count += u32::from(role == Role::Replayed);
            if *count == REPLAYS_UNTIL_READY {
                numbers.set(&ready_name(process::id(), key), price + 1);
            }
        }
        thread::sleep(Duration::from_millis(2));
    }
}

fn get_price(table: &IdempotencyTable, key: &str, numbers: &Numbers) -> Result<(u64, Role), Error> {
    let outcome = table.run(key, || Response::new(0, &numbers.get(key).to_le_bytes()))?;
    Ok((u64::from_le_bytes(outcome.value.data().try_into().expect("a price")), outcome.role))
}

/// The lease is short, because a failover can leave a lead behind.
fn open(url: &str, scope: &str, local_bytes: usize) -> IdempotencyTable {
    let table = IdempotencyTable::builder().scope(scope).lease(Duration::from_secs(4));
    table.local_bytes(local_bytes).open_timeout(MAX_WAIT).open(url).expect("a table")
}

fn lowest_name(key: &str) -> String {
    format!("lowest {key}")
}

/// Names the number that exceeds by one the latest price of which a reader has a copy.
fn ready_name(reader: u32, key: &str) -> String {
    format!("ready {reader} {key}")
}

/// A reader process that is killed on drop.
struct Reader(Child);

impl Reader {
    fn start(url: &str, scope: &str, numbers: &Numbers) -> Self {
        let child = Command::new(env::current_exe().expect("this program"))
            .args(["local_tier::reader", "--exact", "--ignored"])
            .env("ONCEFLIGHT_TEST_READER_URL", url)
            .env("ONCEFLIGHT_TEST_READER_SCOPE", scope)
            .env("ONCEFLIGHT_TEST_READER_DIRECTORY", &numbers.0)
            .stdout(Stdio::null())
            .spawn();
        Self(child.expect("a process"))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A directory of named numbers, which start at zero. A number is the length of its file, which
/// changes atomically.
struct Numbers(PathBuf);

impl Numbers {
    fn get(&self, name: &str) -> u64 {
        fs::metadata(self.path(name)).map_or(0, |file| file.len())
    }

    fn set(&self, name: &str, number: u64) {
        let file =
            fs::File::options().create(true).write(true).truncate(false).open(self.path(name));
        file.and_then(|file| file.set_len(number)).expect("a file");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}
