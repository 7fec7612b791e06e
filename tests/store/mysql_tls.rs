//! TLS to MySQL: how each mode treats the server's certificate, and a server without TLS.

use mysql::prelude::Queryable;
use mysql::{Conn, Opts};
use onceflight::ErrorKind;
use onceflight::store::MysqlStore;

use test_support::authority::Authority;
use test_support::servers::Servers;

#[track_caller]
fn assert_untrusted(url: &str, why: &str) {
    let error = MysqlStore::open(url).expect_err(why);
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert!(error.to_string().contains(why), "{error}");
}

#[test]
fn certificate_is_verified_according_to_mode() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let (certificate, key) = ours.issue("IP:127.0.0.1");
    let options = format!("--ssl-cert={} --ssl-key={}", certificate.display(), key.display());
    let server = Servers::start("mysql", &[("MARIADB_OPTIONS", options.as_ref())]);
    let mut sql = Conn::new(Opts::from_url(&server.url).expect("a URL")).expect("a connection");
    sql.query_drop("CREATE USER shop IDENTIFIED BY 'tea' REQUIRE SSL").expect("a user");
    sql.query_drop("GRANT ALL ON onceflight.* TO shop").expect("rights");
    let url = server.url.replace("root@", "shop:tea@");
    let trusting = |authority: &Authority| authority.certificate().display().to_string();

    MysqlStore::open(&url).expect("TLS, since the server has it");
    MysqlStore::open(&format!("{url}?sslmode=require")).expect("TLS");
    let error = MysqlStore::open(&format!("{url}?sslmode=disable")).expect_err("no TLS");
    assert!(error.to_string().contains("check user and password"), "{error}");
    for flag in ["ssl=true", "useSSL=false", "sslaccept=accept_invalid_certs"] {
        assert_untrusted(&format!("{url}?sslmode=verify-full&{flag}"), "sslrootcert");
    }
    MysqlStore::open(&format!("{url}?sslmode=verify-full&sslrootcert={}", trusting(&ours)))
        .expect("a good certificate");
    MysqlStore::open(&format!("{url}?ssl-ca={}", trusting(&ours))).expect("a good certificate");
    assert_untrusted(&format!("{url}?ssl-ca={}", trusting(&theirs)), "sslrootcert");
    assert_untrusted(
        &format!(
            "{}?sslmode=verify-full&sslrootcert={}",
            url.replace("127.0.0.1", "localhost"),
            trusting(&ours)
        ),
        "not for localhost",
    );
}

#[test]
fn server_without_tls_is_rejected_only_if_required() {
    // Since version 11.4, MariaDB generates a certificate if it is given none.
    let server = Servers::start("mysql", &[("MARIADB_OPTIONS", "--skip-ssl".as_ref())]);
    let url = &server.url;
    assert_untrusted(&format!("{url}?sslmode=require"), "has no TLS");
    MysqlStore::open(&format!("{url}?sslmode=prefer")).expect("a store");
}
