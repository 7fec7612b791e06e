//! A temporary certificate authority for tests, which uses the `openssl` program.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{TempDir, temp_dir};

const FAKETIME: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/faketime.sh");

/// A certificate authority whose files are deleted when it is dropped.
pub struct Authority {
    directory: TempDir,
}

impl Authority {
    pub fn new() -> Self {
        let this = Self { directory: temp_dir() };
        this.run("openssl", "ca", &["-subj", "/CN=Authority", "-addext", "keyUsage=keyCertSign"]);
        this
    }

    /// Returns the path of the CA certificate.
    pub fn certificate(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    /// Issues a certificate for `names`, such as `DNS:localhost,IP:127.0.0.1`. Returns the paths of
    /// the certificate and its key.
    pub fn issue(&self, names: &str) -> (PathBuf, PathBuf) {
        self.sign("openssl", names)
    }

    /// Like [`Self::issue`], but the certificate has expired.
    pub fn issue_expired(&self, names: &str) -> (PathBuf, PathBuf) {
        self.sign(FAKETIME, names)
    }

    fn sign(&self, program: &str, names: &str) -> (PathBuf, PathBuf) {
        let ca = self.certificate();
        let key = ca.with_extension("key");
        let names = format!("subjectAltName={names}");
        let args = ["-subj", "/CN=test", "-addext", &names, "-addext", "basicConstraints=CA:FALSE"];
        let by = ["-CA", path(&ca), "-CAkey", path(&key)];
        let name = format!("{:x}", RandomState::new().hash_one(0));
        self.run(program, &name, &[&args[..], &by].concat())
    }

    /// Generates a key and a certificate that is valid for two days.
    fn run(&self, program: &str, name: &str, args: &[&str]) -> (PathBuf, PathBuf) {
        let certificate = self.directory.path().join(format!("{name}.crt"));
        let key = certificate.with_extension("key");
        let mut command = Command::new(program);
        if program == FAKETIME {
            command.args(["9 days ago", "openssl"]);
        }
        command.args(
            "req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' '),
        );
        command.args(["-out", path(&certificate), "-keyout", path(&key)]).args(args);
        let output = command.output().expect(program);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        // The key is world-readable because servers may run as another user.
        let all_may_read = fs::Permissions::from_mode(0o644);
        fs::set_permissions(&key, all_may_read).expect("a file of ours");
        (certificate, key)
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

fn path(path: &Path) -> &str {
    path.to_str().expect("text")
}
