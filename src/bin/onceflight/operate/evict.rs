//! The `evict` command, which deletes the records of a key or a scope.

use std::io::{self, Write};
use std::process::ExitCode;

use onceflight::Error;
use onceflight::store::RecordKey;

use super::args::EvictArgs;
use super::report_not_found;
use super::selection::{Operation, Selection};
use crate::command::CommandError;
use crate::run::{last_run, slot};

/// Deletes the records of a key. If a proxy and its backend share the store, each has a record for
/// the key, and both records are deleted.
pub fn evict(args: EvictArgs) -> Result<ExitCode, CommandError> {
    let selection = Selection::new(
        args.records,
        if args.all { Operation::EvictScope } else { Operation::Evict },
    )?;
    if args.all {
        let table = selection.table(b"")?;
        let mut count = 0;
        for (number, scope) in selection.selector()?.scopes().iter().enumerate() {
            // Any scope after the first is the result of decoding the escapes in `--scope`. This
            // program prints a scope with escapes only if the scope is binary. If the decoded scope
            // is plain text, the flag was therefore not copied from the program's output. Such a
            // scope could belong to another tenant, and is skipped.
            if number > 0 && str::from_utf8(scope).is_ok_and(|it| !it.contains(char::is_control)) {
                continue;
            }
            count += table.evict_scope(scope)?;
        }
        if selection.is_job_scope {
            let listed = table.evict_scope(last_run::SCOPE)?;
            if listed > 0 {
                eprintln!("the last runs of {listed} jobs were also removed from the job list");
            }
        }
        writeln!(io::stdout(), "{count} evicted")?;
        return Ok(ExitCode::SUCCESS);
    }
    // A corrupt record cannot be read, but must be evictable. A read error therefore counts as an
    // existing record. If the store is unavailable, the eviction below reports the error.
    let exists = |key: &RecordKey| {
        let mut records = with_last_run(key)?.into_iter();
        Ok(records.any(|record| !matches!(selection.read(&record), Ok(None))))
    };
    let Some(keys) = selection.records(exists)? else {
        return Err(CommandError::Usage(
            "--key is required, or --all to evict a whole scope".into(),
        ));
    };
    let mut is_dropped = false;
    for key in &keys {
        for record in with_last_run(key)? {
            is_dropped |= selection.table(record.scope())?.evict(record.key())?;
        }
    }
    if !is_dropped {
        return Ok(report_not_found(&selection));
    }
    writeln!(io::stdout(), "evicted")?;
    Ok(ExitCode::SUCCESS)
}

/// Returns `key`, followed by the key of its last run if it names a job.
fn with_last_run(key: &RecordKey) -> Result<Vec<RecordKey>, Error> {
    let mut keys = vec![key.clone()];
    if key.scope() == slot::SCOPE.as_bytes() {
        keys.push(last_run::key_of(key)?);
    }
    Ok(keys)
}
