//! The `inspect`, `evict` and `purge` commands, which work on the store of any program.

mod args;
mod evict;
mod inspect;
mod jobs;
pub mod names;
mod purge;
mod selection;

use std::process::ExitCode;

use onceflight::store::Record;
use onceflight::{Error, ErrorKind};

pub use args::commands;
pub use evict::evict;
pub use inspect::inspect;
pub use purge::purge;
use selection::Selection;

/// The number of records that one request lists or purges.
const BATCH: usize = 1000;

/// Number of records that `inspect` lists without `--max`.
const DEFAULT_MAX: usize = 100;

/// Truncates a list to `max` entries, and reports if there were more.
fn truncate_to_max<T>(list: &mut Vec<T>, max: usize) {
    if list.len() > max {
        list.truncate(max);
        eprintln!("only the first {max} are shown; raise --max to see more");
    }
}

/// Retries a search until it completes. After a timeout, the store resumes where it stopped.
fn search(find: impl Fn() -> Result<Vec<Record>, Error>) -> Result<Vec<Record>, Error> {
    loop {
        match find() {
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            found => return found,
        }
    }
}

fn report_not_found(selection: &Selection) -> ExitCode {
    if selection.is_job_scope {
        eprintln!("there is no such record of a job; for other keys, add --url, --path or --scope");
    } else {
        eprintln!("there is no such record");
    }
    ExitCode::FAILURE
}
