//! Locates and builds the examples that tests run as programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::{ROOT, profile_dir};

/// Returns the path of an example's program, as [`build`] does. The example has the features of the
/// calling test, so that no dependency is built twice.
#[macro_export]
macro_rules! example {
    ($name:expr) => {
        $crate::example!($name, [
            "capi", "cli", "http", "memcached", "mysql", "postgres", "rayon", "redis", "sqlite",
            "stores", "telemetry", "tower", "ureq"
        ])
    };
    ($name:expr, [$($feature:literal),*]) => {
        $crate::example::build($name, &[$(#[cfg(feature = $feature)] $feature),*])
    };
}

/// Returns the path of an example's program. A full `cargo test` has already built it; a program
/// that is missing or older than its sources is built now.
pub fn build(name: &str, features: &[&str]) -> PathBuf {
    let examples = profile_dir().join("examples");
    let program = examples.join(name).with_extension(env::consts::EXE_EXTENSION);
    if !is_current(&program) {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--quiet", "--example", name, "--features", &features.join(",")]);
        if !cfg!(debug_assertions) {
            cargo.arg("--release");
        }
        let built = cargo.current_dir(ROOT).status().expect("cargo runs");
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
    let manifest = Path::new(ROOT).join("Cargo.toml");
    let built = changed(program);
    built.is_some()
        && sources.chain([manifest]).all(|path| changed(&path).is_some_and(|at| Some(at) < built))
}
