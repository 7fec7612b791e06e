//! Derives a job's record key, and opens its store.

use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::{env, io};

use onceflight::store::{self, RecordId, RecordKey, Store};
use onceflight::{Error, Fingerprinter};

use super::exit::Exit;
use super::options::Options;
use super::system;
use crate::state_directory;

/// The scope of all jobs.
pub const SCOPE: &str = "onceflight-run";

/// The name of the default store's file.
const DEFAULT_FILE: &str = "run.db";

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

/// Returns the URL of the store that is used when none is configured.
pub fn default_store() -> io::Result<String> {
    state_directory::store_url(DEFAULT_FILE)
}

/// Opens the configured store, or else the default one, which is created if necessary.
pub(super) fn open_store(options: &Options) -> Result<Arc<dyn Store>, Error> {
    match &options.store {
        Some(url) => store::open(url),
        None => store::open(&state_directory::prepare_store(DEFAULT_FILE)?),
    }
}
