//! A corrupt record causes an error, and never a panic, a response or a lead.

use std::time::Duration;

use onceflight::{ErrorKind, IdempotencyTable};

use crate::harness::{BeginExt, Fixture, on_every_store, response};

on_every_store!(corrupt_records_are_detected);

/// The description of a corruption, and a function that applies it to a key's record.
type Corruption<'s> = (String, Box<dyn Fn(&str) + 's>);

/// Asserts that each corruption is detected, and that the key can be used again after an eviction.
fn assert_all_detected(fixture: &Fixture, corruptions: Corruptions<'_>) {
    let table = fixture.table(|table| table.heartbeat(false));
    let other = fixture.table(|table| table.store_timeout(Duration::from_secs(5)));
    for (description, corrupt) in corruptions.completed {
        let key = format!("completed, {description}");
        table.begin(&key).lead().complete(response("done")).unwrap();
        corrupt(&key);
        assert_detected(&other, &key);
        other.begin(&key).lead().complete(response("anew")).unwrap();
        assert_eq!(other.begin(&key).response(), response("anew"));
    }
    for (description, corrupt) in corruptions.in_progress {
        let key = format!("in progress, {description}");
        let lead = table.begin(&key).lead();
        corrupt(&key);
        assert_detected(&other, &key);
        let refused = lead.complete(response("done")).expect_err("its record was evicted");
        assert_eq!(refused.error.kind(), ErrorKind::Stale, "{key}: {}", refused.error);
        other.begin(&key).lead().cancel().unwrap();
    }
}

fn assert_detected(table: &IdempotencyTable, key: &str) {
    let error = match table.begin_timeout(key, Duration::ZERO) {
        Err(error) => error,
        Ok(begun) => panic!("{key}: {begun:?}"),
    };
    assert_eq!(error.kind(), ErrorKind::Store, "{key}: {error}");
    let error = table.look_up(key).expect_err(key);
    assert_eq!(error.kind(), ErrorKind::Store, "{key}: {error}");
    table.evict(key).unwrap_or_else(|error| panic!("{key}: {error}"));
}

/// The corruptions for one store's record format, by the state of the record.
struct Corruptions<'s> {
    completed: Vec<Corruption<'s>>,
    in_progress: Vec<Corruption<'s>>,
}

fn corrupt_records_are_detected(fixture: &Fixture) {
    let corruptions = match fixture.store {
        "sqlite" => in_sqlite::corruptions(fixture),
        #[cfg(feature = "redis")]
        "redis" | "redis_cluster" => in_redis::corruptions(fixture),
        #[cfg(feature = "postgres")]
        "postgres" => in_postgres::corruptions(fixture),
        #[cfg(feature = "mysql")]
        "mysql" => in_mysql::corruptions(fixture),
        #[cfg(feature = "memcached")]
        "memcached" => in_memcached::corruptions(fixture),
        other => unreachable!("{other}"),
    };
    assert_all_detected(fixture, corruptions);
}

mod in_sqlite {
    use std::rc::Rc;

    use onceflight::store::RecordKey;
    use rusqlite::{Connection, params};

    use super::{Corruption, Corruptions};
    use crate::harness::Fixture;

    const ANY_STATE: &[&str] = &[
        "state = 7",
        "token = x'00'",
        "token = zeroblob(17)",
        "boot = x''",
        "attempt = -1",
        "attempt = 1 << 40",
        "epoch = -5",
        "key = x'99'",
        "scope = x'99'",
    ];
    const COMPLETED: &[&str] = &["body = NULL", "status = NULL", "status = 1 << 40"];
    const IN_PROGRESS: &[&str] = &["state = 2"];

    pub fn corruptions(fixture: &Fixture) -> Corruptions<'_> {
        let file = Rc::new(Connection::open(fixture.file()).unwrap());
        // Disable the constraints, because a faulty disk can return values that they would reject.
        file.execute_batch("PRAGMA ignore_check_constraints = ON").unwrap();
        let all = |specific: &[&'static str]| {
            let changes = ANY_STATE.iter().chain(specific);
            changes.map(|change| corruption(fixture, &file, change)).collect()
        };
        Corruptions { completed: all(COMPLETED), in_progress: all(IN_PROGRESS) }
    }

    fn corruption<'s>(
        fixture: &'s Fixture,
        file: &Rc<Connection>,
        change: &'static str,
    ) -> Corruption<'s> {
        let file = Rc::clone(file);
        let corrupt = move |key: &str| {
            let update = format!("UPDATE onceflight_records SET {change} WHERE id = ?1");
            let id = RecordKey::new(&fixture.scope, key).unwrap().id();
            assert_eq!(file.execute(&update, params![id.0]).unwrap(), 1, "{change}");
        };
        (change.into(), Box::new(corrupt))
    }
}

#[cfg(feature = "redis")]
mod in_redis {
    use std::cell::RefCell;
    use std::rc::Rc;

    use onceflight::store::RecordKey;

    use super::{Corruption, Corruptions};
    use crate::harness::Fixture;

    /// `$` stands for the record's key.
    const ANY_STATE: &[&str] = &[
        "SETRANGE $ 0 3",         // the format
        "SETRANGE $ 1 X",         // the state
        "SETRANGE $ 2 7",         // the watched flag
        "SETRANGE $ 7 ~~~~",      // the field lengths
        "SETRANGE $ 11 ~~~~",     //
        "SETRANGE $ 15 ~~~~",     //
        "SETRANGE $ 19 ~~~~~~~~", // the epoch
        "SETRANGE $ 63 ~~~~",     // the scope
        "SETRANGE $ 67 ~~~~",     //
        "APPEND $ x",
        "SET $ text",
    ];
    const COMPLETED: &[&str] = &["SETRANGE $ 15 \u{0}"];
    const IN_PROGRESS: &[&str] = &["SETRANGE $ 1 C"];

    /// One connection to each server.
    type Connections = Rc<RefCell<Vec<redis::Connection>>>;

    pub fn corruptions(fixture: &Fixture) -> Corruptions<'_> {
        let (_, servers) = fixture.url.split_once("://").unwrap();
        let connect = |server: &str| {
            let client = redis::Client::open(format!("redis://{server}")).unwrap();
            client.get_connection().unwrap()
        };
        let servers = Rc::new(RefCell::new(servers.split(',').map(connect).collect()));
        let all = |specific: &[&'static str]| {
            let commands = ANY_STATE.iter().chain(specific);
            commands.map(|command| corruption(fixture, &servers, command)).collect()
        };
        Corruptions { completed: all(COMPLETED), in_progress: all(IN_PROGRESS) }
    }

    fn corruption<'s>(
        fixture: &'s Fixture,
        to: &Connections,
        command: &'static str,
    ) -> Corruption<'s> {
        let servers = Rc::clone(to);
        let corrupt = move |key: &str| {
            let id = RecordKey::new(&fixture.scope, key).unwrap().id().to_string();
            let record = format!("onceflight:{{{}}}:{id}", &id[..2]);
            let mut request = redis::Cmd::new();
            for word in command.split(' ') {
                request.arg(if word == "$" { &record } else { word });
            }
            // In a cluster, only the record's owner accepts the command.
            let done = |server: &mut redis::Connection| request.exec(server).is_ok();
            assert!(servers.borrow_mut().iter_mut().any(done), "no server accepts {command}");
        };
        (command.into(), Box::new(corrupt))
    }
}

#[cfg(feature = "postgres")]
mod in_postgres {
    use std::cell::RefCell;
    use std::rc::Rc;

    use onceflight::store::RecordKey;
    use postgres::{Client, NoTls};

    use super::{Corruption, Corruptions};
    use crate::harness::Fixture;

    const ANY_STATE: &[&str] = &["state = 7", "key = '\\x99'", "scope = '\\x99'"];
    const COMPLETED: &[&str] = &["body = NULL", "status = NULL"];
    const IN_PROGRESS: &[&str] = &["state = 2", "epoch = -5"];

    pub fn corruptions(fixture: &Fixture) -> Corruptions<'_> {
        let client = Rc::new(RefCell::new(Client::connect(&fixture.url, NoTls).unwrap()));
        let all = |specific: &[&'static str]| {
            let changes = ANY_STATE.iter().chain(specific);
            changes.map(|change| corruption(fixture, &client, change)).collect()
        };
        Corruptions { completed: all(COMPLETED), in_progress: all(IN_PROGRESS) }
    }

    fn corruption<'s>(
        fixture: &'s Fixture,
        client: &Rc<RefCell<Client>>,
        change: &'static str,
    ) -> Corruption<'s> {
        let client = Rc::clone(client);
        let corrupt = move |key: &str| {
            let update = format!("UPDATE onceflight_records SET {change} WHERE id = $1");
            let id = RecordKey::new(&fixture.scope, key).unwrap().id();
            let changed = client.borrow_mut().execute(&update, &[&id.0.as_slice()]).unwrap();
            assert_eq!(changed, 1, "{change}");
        };
        (change.into(), Box::new(corrupt))
    }
}

#[cfg(feature = "mysql")]
mod in_mysql {
    use std::cell::RefCell;
    use std::rc::Rc;

    use mysql::prelude::Queryable;
    use mysql::{Conn, Opts};
    use onceflight::store::RecordKey;

    use super::{Corruption, Corruptions};
    use crate::harness::Fixture;

    const ANY_STATE: &[&str] = &["state = 7", "`key` = x'99'", "scope = x'99'"];
    const COMPLETED: &[&str] = &["body = NULL", "status = NULL"];
    const IN_PROGRESS: &[&str] = &["state = 2", "epoch = -5"];

    pub fn corruptions(fixture: &Fixture) -> Corruptions<'_> {
        let client = Conn::new(Opts::from_url(&fixture.url).unwrap()).unwrap();
        let client = Rc::new(RefCell::new(client));
        let all = |specific: &[&'static str]| {
            let changes = ANY_STATE.iter().chain(specific);
            changes.map(|change| corruption(fixture, &client, change)).collect()
        };
        Corruptions { completed: all(COMPLETED), in_progress: all(IN_PROGRESS) }
    }

    fn corruption<'s>(
        fixture: &'s Fixture,
        client: &Rc<RefCell<Conn>>,
        change: &'static str,
    ) -> Corruption<'s> {
        let client = Rc::clone(client);
        let corrupt = move |key: &str| {
            let update = format!("UPDATE onceflight_records SET {change} WHERE id = ?");
            let id = RecordKey::new(&fixture.scope, key).unwrap().id();
            let mut client = client.borrow_mut();
            client.exec_drop(update, (&id.0[..],)).unwrap();
            assert_eq!(client.affected_rows(), 1, "{change}");
        };
        (change.into(), Box::new(corrupt))
    }
}

#[cfg(feature = "memcached")]
mod in_memcached {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpStream;

    use onceflight::store::RecordKey;

    use super::{Corruption, Corruptions};
    use crate::harness::Fixture;

    type Change = fn(&mut Vec<u8>);

    const CHANGES: &[(&str, Change)] = &[
        ("nothing left", Vec::clear),
        ("half of it", |item| item.truncate(item.len() / 2)),
        ("the last byte cut off", |item| item.truncate(item.len() - 1)),
        ("a byte more", |item| item.push(0)),
        ("text", |item| *item = b"hello".to_vec()),
        ("another version", |item| item[0] = 2),
        ("a bit of the state", |item| item[1] ^= 1),
        ("a bit of the token", |item| item[2] ^= 1),
        ("a bit of the middle", |item| {
            let middle = item.len() / 2;
            item[middle] ^= 1;
        }),
    ];

    pub fn corruptions(fixture: &Fixture) -> Corruptions<'_> {
        let all = || {
            CHANGES
                .iter()
                .map(|(description, change)| corruption(fixture, description, *change))
                .collect()
        };
        Corruptions { completed: all(), in_progress: all() }
    }

    fn corruption<'s>(fixture: &'s Fixture, description: &str, change: Change) -> Corruption<'s> {
        let corrupt = move |key: &str| {
            let id = RecordKey::new(&fixture.scope, key).unwrap().id();
            let (_, servers) = fixture.url.split_once("://").unwrap();
            let mut servers = servers.split(',').map(|server| TcpStream::connect(server).unwrap());
            let found = servers.find_map(|server| {
                let item = get(&server, &format!("onceflight:{id}"))?;
                Some((server, item))
            });
            let (mut server, mut item) = found.expect("one server has the item");
            change(&mut item);
            write!(server, "set onceflight:{id} 0 0 {}\r\n", item.len()).unwrap();
            server.write_all(&[&item[..], b"\r\n"].concat()).unwrap();
            assert_eq!(line(&mut BufReader::new(server)), "STORED");
        };
        (description.into(), Box::new(corrupt))
    }

    fn get(mut server: &TcpStream, name: &str) -> Option<Vec<u8>> {
        write!(server, "get {name}\r\n").unwrap();
        let mut reader = BufReader::new(server);
        let head = line(&mut reader);
        if head == "END" {
            return None;
        }
        let len = head.rsplit(' ').next().unwrap().parse().unwrap();
        let mut item = vec![0; len];
        reader.read_exact(&mut item).unwrap();
        while line(&mut reader) != "END" {}
        Some(item)
    }

    fn line(reader: &mut impl BufRead) -> String {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        line.trim_end().into()
    }
}
