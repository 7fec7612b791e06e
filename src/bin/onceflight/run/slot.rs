//! Derives a job's record key, and opens its store.

use std::fs::DirBuilder;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, io};

use onceflight::store::{self, RecordId, RecordKey, Store};
use onceflight::{Error, Fingerprinter};

use super::exit::Exit;
use super::options::Options;
use super::system;

/// The scope of all jobs.
pub const SCOPE: &str = "onceflight-run";

/// Returns `--key` verbatim, or else the program's name and a hash. The arguments are hashed
/// because they may contain passwords.
pub(super) fn key_of(options: &Options) -> Result<RecordKey, Exit> {
    let key = match &options.key {
        Some(key) => key.clone(),
        None => format!("{} {}", name_of(options), hash_of(options)?),
    };
    RecordKey::new(SCOPE, key).map_err(Exit::own)
}

/// Returns the program's file name. Only the first word is used, because a user may have quoted the
/// whole command line, and its arguments must not appear in the key.
fn name_of(options: &Options) -> String {
    let program = options.program().to_string_lossy();
    let word = program.split([' ', '\t', '\n', '=']).next().unwrap_or_default();
    word.rsplit('/').next().unwrap_or_default().into()
}

fn hash_of(options: &Options) -> Result<RecordId, Exit> {
    let directory = env::current_dir().map_err(|error| {
        Exit::own(format!("the working directory can't be found: {error}; change it, or add --key"))
    })?;
    // User names agree across machines more often than user IDs do.
    let user = whoami::username().unwrap_or_else(|_| system::user().to_string());
    let mut hash = Fingerprinter::keyed(&options.secret);
    hash.field(user).field(directory.as_os_str().as_bytes());
    Ok(finish_with_command(hash, options))
}

/// Hashes the job's command line for the record of one run. The run's ID is the salt.
pub(super) fn command_hash(options: &Options, run_id: &str) -> String {
    let mut hash = Fingerprinter::keyed(&options.secret);
    hash.field(run_id);
    finish_with_command(hash, options).to_string()
}

fn finish_with_command(mut hash: Fingerprinter, options: &Options) -> RecordId {
    for word in &options.command {
        hash.field(word.as_bytes());
    }
    RecordId(*hash.finish().as_bytes())
}

/// Returns the user's state directory for `run`.
pub(super) fn state_directory() -> io::Result<PathBuf> {
    let named = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let default =
        || env::home_dir().filter(|it| it.is_absolute()).map(|it| it.join(".local/state"));
    let state = named.or_else(default).ok_or_else(|| {
        io::Error::other("this user has no home directory; set XDG_STATE_HOME, or add --store")
    })?;
    Ok(state.join("onceflight"))
}

/// Creates a directory that only its owner can read, since it holds the output of jobs.
pub(super) fn make_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Returns the URL of the store that is used when none is configured.
pub fn default_store() -> io::Result<String> {
    let file = state_directory()?.join("run.db");
    let text = file.to_str().ok_or_else(|| {
        io::Error::other(format!("{} is not valid UTF-8; set XDG_STATE_HOME", file.display()))
    })?;
    Ok(format!("sqlite:{text}"))
}

/// Opens the configured store, or else the default one, which is created if necessary.
pub(super) fn open_store(options: &Options) -> Result<Arc<dyn Store>, Error> {
    if let Some(url) = &options.store {
        return store::open(url);
    }
    let failed = |error: io::Error| Error::store(error.to_string());
    let directory = state_directory().map_err(failed)?;
    make_private(&directory).map_err(|error| {
        let remedy = "set XDG_STATE_HOME, or add --store";
        Error::store(format!("{} cannot be created: {error}; {remedy}", directory.display()))
    })?;
    store::open(&default_store().map_err(failed)?)
}
