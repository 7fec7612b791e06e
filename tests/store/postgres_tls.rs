//! TLS to Postgres: how each `sslmode` treats the server's certificate.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use onceflight::store::PostgresStore;
use onceflight::{Error, ErrorKind};
use postgres::{Client as Sql, NoTls};
use test_support::authority::Authority;
use test_support::proxy::listen;
use test_support::servers::Servers;

use crate::harness::*;

/// A dedicated Postgres server.
struct Server(Servers);

impl Server {
    fn start() -> Self {
        Self(Servers::start("postgres", &[]))
    }

    /// Runs SQL over a local connection without TLS.
    fn run(&self, text: &str) {
        let mut sql = Sql::connect(&self.0.url, NoTls).expect("a connection");
        // ALTER SYSTEM cannot run inside a transaction, so send each statement separately.
        text.split(";;").for_each(|text| sql.batch_execute(text).expect("no error"));
    }

    /// Writes a file, readable only by the server, into its data directory.
    fn write_private_file(&self, name: &str, content: &Path) {
        let text = fs::read_to_string(content).expect("a file");
        let program = format!("umask 077; cat >{name}");
        self.run(&format!(
            "COPY (SELECT unnest(string_to_array('{}', '\n'))) TO PROGRAM '{program}'",
            text.trim_end()
        ));
    }

    /// Makes the server present this certificate and trust client certificates from `authority`.
    fn present(&self, (certificate, key): &(PathBuf, PathBuf), authority: &Authority) {
        self.write_private_file("server.crt", certificate);
        self.write_private_file("server.key", key);
        self.write_private_file("clients.crt", &authority.certificate());
        self.run(
            "ALTER SYSTEM SET ssl_ca_file TO 'clients.crt';; ALTER SYSTEM SET ssl TO on;; SELECT pg_reload_conf()",
        );
    }

    /// Opens a store with these parameters, once the server has reloaded its settings.
    fn open(&self, mode: &str) -> Result<PostgresStore, Error> {
        PostgresStore::open(&format!("{}?sslmode={mode}", self.0.url))
    }

    #[track_caller]
    fn assert_accepted(&self, mode: &str) {
        eventually_slow(mode, || self.open(mode).ok());
    }

    #[track_caller]
    fn assert_rejected(&self, mode: &str, why: &str) {
        self.assert_fails(mode, why, ErrorKind::Store);
    }

    #[track_caller]
    fn assert_untrusted(&self, mode: &str, why: &str) {
        self.assert_fails(mode, why, ErrorKind::Invalid);
    }

    #[track_caller]
    fn assert_fails(&self, mode: &str, why: &str, kind: ErrorKind) {
        let error = eventually_slow(mode, || {
            self.open(mode).err().filter(|error| error.to_string().contains(why))
        });
        assert_eq!(error.kind(), kind, "{error}");
    }
}

fn trusting(mode: &str, authority: &Authority) -> String {
    format!("{mode}&sslrootcert={}", authority.certificate().display())
}

/// All steps share one server. The order matters, because each makes it stricter.
#[test]
fn tls_options_match_libpq() {
    let (server, ours) = (Server::start(), Authority::new());
    password_file_supplies_missing_password(&server);
    each_mode_verifies_as_in_libpq(&server, &ours);
    self_signed_certificate_has_two_remedies(&server, &ours);
    changed_certificate_is_a_store_failure(&server, &ours);
    scram_is_bound_to_the_server_certificate(&server, &ours);
    server_can_require_client_certificate(&server, &ours);
}

fn self_signed_certificate_has_two_remedies(server: &Server, ours: &Authority) {
    server.present(&(ours.certificate(), ours.certificate().with_extension("key")), ours);
    server.assert_untrusted("verify-full", "is self-signed; set sslrootcert");
    server.assert_untrusted(&trusting("", ours), "no subjectAltName");
    server.assert_accepted(&trusting("verify-ca", ours));
    server.assert_accepted("require");
}

/// After any other kind of error, a table would stop retrying the writes of its leaders.
fn changed_certificate_is_a_store_failure(server: &Server, ours: &Authority) {
    server.present(&ours.issue("IP:127.0.0.1"), ours);
    let store = eventually_slow("a store", || server.open(&trusting("verify-full", ours)).ok());
    server.present(&Authority::new().issue("IP:127.0.0.1"), ours);
    let error = eventually_slow("the new certificate", || {
        onceflight::store::Store::listen(&store, soon()).err()
    });
    assert_eq!(error.kind(), ErrorKind::Store, "{error}");
}

/// The role `ada` must log in with SCRAM since the first step.
fn scram_is_bound_to_the_server_certificate(server: &Server, ours: &Authority) {
    server.present(&ours.issue("IP:127.0.0.1"), ours);
    let login = "user=ada&password=a%3Ab&channel_binding=require";
    server.assert_accepted(&format!("require&{login}"));
    assert!(server.open(&format!("disable&{login}")).is_err());
}

fn each_mode_verifies_as_in_libpq(server: &Server, ours: &Authority) {
    let theirs = Authority::new();
    server.assert_untrusted("require", "has no TLS");
    server.assert_accepted("prefer");

    server.present(&ours.issue("IP:127.0.0.1"), ours);
    server.assert_accepted("require");
    server.assert_accepted(&trusting("verify-full", ours));
    server.assert_untrusted(&trusting("verify-full", &theirs), "sslrootcert");
    server.assert_untrusted(&trusting("verify-ca", &theirs), "sslrootcert");
    server.assert_untrusted(&trusting("require", &theirs), "sslrootcert");
    server.assert_untrusted(&trusting("prefer", &theirs), "sslrootcert");
    // An empty `sslmode` counts as none.
    server.assert_untrusted(&trusting("", &theirs), "sslrootcert");
    server.assert_accepted(&trusting("", ours));
    server.assert_untrusted("verify-full&ssl=true", "sslrootcert");
    server.assert_accepted("&ssl=true");
    for mode in ["disable", "allow"] {
        server.assert_accepted(&trusting(mode, &theirs));
    }

    server.present(&ours.issue("DNS:elsewhere"), ours);
    server.assert_untrusted(&trusting("verify-full", ours), "elsewhere");
    server.assert_untrusted(&trusting("", ours), "sslmode=verify-ca");
    server.assert_accepted(&trusting("verify-ca", ours));

    server.present(&ours.issue_expired("IP:127.0.0.1"), ours);
    server.assert_untrusted(&trusting("verify-ca", ours), "expired");
    server.assert_accepted("require");
}

fn server_can_require_client_certificate(server: &Server, ours: &Authority) {
    let rules = "local all all trust\nhostssl all all all trust clientcert=verify-ca";
    server.run(&format!(
        "COPY (SELECT unnest(string_to_array('{rules}', '\n'))) TO PROGRAM 'cat >pg_hba.conf';; SELECT pg_reload_conf()"
    ));
    server.assert_rejected("disable", "sslmode=require");
    server.assert_rejected("require", "certificate");
    let (certificate, key) = ours.issue("DNS:client");
    let ours = format!("&sslcert={}&sslkey={}", certificate.display(), key.display());
    for mode in ["allow", "prefer", "require"] {
        let store = server.open(&format!("{mode}{ours}")).expect("a store");
        let claim = claim();
        let key = onceflight::store::RecordKey::new("scope", mode).expect("a short scope");
        led(
            &claim,
            onceflight::store::Store::claim(&store, &key, &claim, soon()).expect("a claim"),
        );
        assert!(onceflight::store::Store::listen(&store, soon()).is_ok());
    }
}

fn password_file_supplies_missing_password(server: &Server) {
    let rules = "local all all trust\nhost all postgres all trust\nhost all all all scram-sha-256";
    server.run(&format!(
        "CREATE ROLE ada SUPERUSER LOGIN PASSWORD 'a:b';;
        COPY (SELECT unnest(string_to_array('{rules}', '\n'))) TO PROGRAM 'cat >pg_hba.conf';; SELECT pg_reload_conf()"
    ));
    let file = std::env::temp_dir().join(format!("onceflight-{}", unique()));
    fs::write(&file, "elsewhere:*:*:*:c\n127.0.0.1:*:*:ada:a\\:b\n").expect("a temporary file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("its rights");
    server.assert_rejected("disable&user=ada&passfile=/nowhere", "password");
    server.assert_accepted(&format!("disable&user=ada&passfile={}", file.display()));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("its rights");
    server.assert_rejected(&format!("disable&user=ada&passfile={}", file.display()), "password");
    fs::remove_file(file).expect("the file");
}

#[test]
fn invalid_tls_parameters_are_rejected() {
    let server = listen();
    let address = server.local_addr().expect("its address");
    for (wrong, why) in [
        ("sslmode=verify", "verify-full"),
        ("sslmode=require&sslrootcert=system", "verify-full"),
        ("sslmode=require&sslcert=/nowhere", "sslkey"),
        ("sslmode=require&sslrootcert=/nowhere", "/nowhere"),
        ("ssl_min_protocol_version=TLSv1.3&ssl_max_protocol_version=TLSv1.2", "ssl_min_protocol"),
    ] {
        let error =
            PostgresStore::open(&format!("postgres://{address}/?{wrong}")).expect_err(wrong);
        assert_eq!(error.kind(), ErrorKind::Invalid, "{wrong}: {error}");
        assert!(error.to_string().contains(why), "{wrong}: {error}");
    }
}

#[cfg(feature = "stores")]
#[test]
fn role_with_few_connections_serves_all() {
    let server = Server::start();
    let authority = Authority::new();
    server.present(&authority.issue("IP:127.0.0.1"), &authority);
    server.assert_accepted("require");
    server.run("CREATE ROLE shop LOGIN CONNECTION LIMIT 5; CREATE SCHEMA AUTHORIZATION shop");
    let (_, address) = server.0.url.split_once('@').expect("a user");
    let url = format!("postgres://shop@{address}?sslmode=require");
    crate::connection_limits::assert_all_served(&url);
}
