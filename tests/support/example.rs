//! Locates and builds the examples that tests run as programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The features of this build. Examples use the same ones, so that no dependency is built twice.
const FEATURES: [(&str, bool); 13] = [
    ("capi", cfg!(feature = "capi")),
    ("cli", cfg!(feature = "cli")),
    ("http", cfg!(feature = "http")),
    ("memcached", cfg!(feature = "memcached")),
    ("mysql", cfg!(feature = "mysql")),
    ("postgres", cfg!(feature = "postgres")),
    ("rayon", cfg!(feature = "rayon")),
    ("redis", cfg!(feature = "redis")),
    ("sqlite", cfg!(feature = "sqlite")),
    ("stores", cfg!(feature = "stores")),
    ("telemetry", cfg!(feature = "telemetry")),
    ("tower", cfg!(feature = "tower")),
    ("ureq", cfg!(feature = "ureq")),
];

/// Returns the path of an example's program. A full `cargo test` has already built it; a program
/// that is missing or older than its sources is built now.
pub fn build(name: &str) -> PathBuf {
    let tests = env::current_exe().expect("this program");
    let profile = tests.ancestors().nth(2).expect("target/PROFILE/deps/TESTS");
    let program = profile.join("examples").join(name);
    if !is_current(&program) {
        let features: Vec<_> = FEATURES.iter().filter(|it| it.1).map(|it| it.0).collect();
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--quiet", "--example", name, "--features", &features.join(",")]);
        if !cfg!(debug_assertions) {
            cargo.arg("--release");
        }
        let built = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).status().expect("cargo runs");
        assert!(built.success(), "the example {name} can't be built");
    }
    program
}

/// Returns whether a program is newer than the manifest and all sources in its dep-info file.
fn is_current(program: &Path) -> bool {
    let changed = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    let sources = fs::read_to_string(program.with_extension("d")).unwrap_or_default();
    let Some((_, sources)) = sources.split_once(": ") else { return false };
    // A space within a path is written as "\ ".
    let sources = sources.trim_end().replace("\\ ", "\0");
    let sources = sources.split(' ').map(|path| PathBuf::from(path.replace('\0', " ")));
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let built = changed(program);
    built.is_some()
        && sources.chain([manifest]).all(|path| changed(&path).is_some_and(|at| Some(at) < built))
}
