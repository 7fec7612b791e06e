//! Opening a mistyped URL shows no password. `src/store/common/redact/tests.rs` has the property test.

use onceflight::store::{self, PostgresStore};

use crate::harness::*;

#[test]
fn error_names_the_mistake_instead_of_the_password() {
    let postgres = World::new(&POSTGRES).url;
    let mysql = World::new(&MYSQL).url;
    let redis = World::new(&REDIS).url.replace("redis:", "rediss:");
    let sqlite = World::new(&SQLITE);
    let with_password = postgres.replace('@', ":sesame@");
    for (url, mistake) in [
        (format!("{postgres},{with_password}"), "second URL"),
        (format!("{},{with_password}", sqlite.url), "second URL"),
        (format!("{postgres}&password=sesame"), "misplaced separator"),
        (format!("{mysql};password=sesame"), "misplaced separator"),
        (format!("{redis}?sslrootcert=ca.pem;password=sesame"), "misplaced separator"),
        // With `hostaddr`, the mistyped host name is not resolved.
        (postgres.replace('@', ":open@sesame@") + "_missing?hostaddr=127.0.0.1", "%40"),
    ] {
        let error = store::open(&url).map(drop).expect_err("the URL should be unusable");
        let shown = format!("{error:?}");
        assert!(shown.contains(mistake) && !shown.contains("sesame"), "{url}: {shown}");
    }
}

/// Later errors and logs have the same name for the server as the `Debug` output.
#[test]
fn store_that_opens_nevertheless_does_not_name_its_host() {
    let url = World::new(&POSTGRES).url.replace('@', ":open@sesame@");
    let store = PostgresStore::open(&format!("{url}?hostaddr=127.0.0.1&sslmode=disable")).unwrap();
    assert!(!format!("{store:?}").contains("sesame"), "{store:?}");
}

#[test]
fn other_mistakes_keep_their_messages() {
    let error = store::open("sqlite:///C:/data/keys.db").map(drop).unwrap_err();
    assert!(error.to_string().contains("the slashes"), "{error}");
    for (parameters, name) in [
        ("password=x sslmod=require", "sslmod"),
        ("password=x dbname=shop schema=public", "schema"),
        ("password=open sesame=1", "a parameter"),
        ("password = open sesame=1", "a parameter"),
    ] {
        let error = PostgresStore::open(&format!("host=127.0.0.1 {parameters}")).unwrap_err();
        assert!(error.to_string().contains(&format!("{name} isn't known")), "{error}");
    }
}
