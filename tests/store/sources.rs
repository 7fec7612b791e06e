//! Store errors keep the driver's error as their `source`.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;

use onceflight::{Error, IdempotencyTable, Response};
use socket2::{Domain, Socket, Type};

#[track_caller]
fn failure(url: &str) -> Error {
    let run = |table: IdempotencyTable| table.run("key", || Response::new(200, b"")).map(drop);
    IdempotencyTable::builder().open(url).and_then(run).expect_err(url)
}

#[track_caller]
fn source<T: std::error::Error + 'static>(error: &Error) -> &T {
    error.source().and_then(|source| source.downcast_ref()).unwrap_or_else(|| panic!("{error:?}"))
}

/// Returns the test server's URL with a database that does not exist.
fn with_database(variable: &str, database: &str) -> String {
    let url = std::env::var(variable).expect("run under scripts/servers.sh");
    let (scheme, rest) = url.split_once("://").unwrap();
    format!("{scheme}://{}/{database}", rest.split(['/', '?']).next().unwrap())
}

#[test]
fn rejected_request_has_the_drivers_error() {
    let error = failure(&with_database("ONCEFLIGHT_TEST_POSTGRES", "missing"));
    let code = source::<postgres::Error>(&error).code();
    assert_eq!(code, Some(&postgres::error::SqlState::INVALID_CATALOG_NAME));

    let error = failure(&with_database("ONCEFLIGHT_TEST_MYSQL", "missing"));
    assert!(matches!(source(&error), mysql::Error::MySqlError(_)));

    let error = failure(&with_database("ONCEFLIGHT_TEST_REDIS", "9999"));
    assert_eq!(source::<redis::RedisError>(&error).code(), Some("ERR"));

    let path = format!("{}/not-a-database-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    std::fs::write(&path, [b'x'; 4096]).unwrap();
    let error = failure(&format!("sqlite:{path}"));
    std::fs::remove_file(path).unwrap();
    let code = source::<rusqlite::Error>(&error).sqlite_error_code();
    assert_eq!(code, Some(rusqlite::ErrorCode::NotADatabase));
}

#[test]
fn refused_connection_has_the_io_error() {
    // A bound socket that does not listen reserves a port that refuses connections.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();
    for url in
        ["postgres://user@HOST/db", "mysql://user@HOST/db", "redis://HOST", "memcached://HOST"]
    {
        let error = failure(&url.replace("HOST", &address));
        assert_eq!(source::<io::Error>(&error).kind(), io::ErrorKind::ConnectionRefused, "{url}");
    }
}
