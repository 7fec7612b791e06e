//! Lists the jobs of `run`: as a table on a terminal, tab-separated in a pipe, or as JSON.
//!
//! A job's own record describes a run that is in progress, lost or cached. For any other job, the
//! list shows the record of its [last run](last_run).

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use onceflight::Error;
use onceflight::store::{Record, RecordKey, RecordState};
use serde_json::{Value, json};

use super::selection::{Selection, deadline};
use super::{DEFAULT_MAX, report_not_found, search, truncate_to_max};
use crate::command::CommandError;
use crate::run::last_run::{self, LastRun};
use crate::run::{Run, slot, timestamp};

/// The heading and the JSON member of each column.
const COLUMNS: [(&str, &str); 6] = [
    ("KEY", "key"),
    ("STATE", "state"),
    ("EXIT", "exit_code"),
    ("HOST", "host"),
    ("STARTED", "started"),
    ("ENDED", "ended"),
];

pub fn list(
    selection: &Selection,
    as_json: bool,
    out: &mut impl Write,
) -> Result<ExitCode, CommandError> {
    let selected = selection.records(|key| Ok(selection.read(key)?.is_some()))?;
    let mut keys = selected.map_or_else(|| all_keys(selection), Ok)?;
    keys.sort_by(|a, b| a.key().cmp(b.key()));
    let mut jobs = Vec::new();
    for key in &keys {
        jobs.extend(describe_job(selection, key)?);
    }
    if as_json {
        writeln!(out, "{:#}", Value::from(&jobs[..]))?;
    } else if !jobs.is_empty() {
        print_table(&jobs, io::stdout().is_terminal(), out)?;
    }
    Ok(if jobs.is_empty() { report_not_found(selection) } else { ExitCode::SUCCESS })
}

/// Returns the keys of the jobs that have a record in either scope, up to `--max`.
fn all_keys(selection: &Selection) -> Result<Vec<RecordKey>, Error> {
    let max = selection.max.unwrap_or(DEFAULT_MAX);
    let scopes = [slot::SCOPE.as_bytes(), last_run::SCOPE.as_bytes()];
    // One more job shows that the list is truncated, and each job may be in both scopes.
    let limit = max.saturating_add(1).saturating_mul(scopes.len());
    let records = search(|| selection.store.some(&scopes, limit, deadline()))?;
    let names: BTreeSet<_> = records.iter().map(|record| record.key.key()).collect();
    let mut names = Vec::from_iter(names);
    truncate_to_max(&mut names, max);
    names.into_iter().map(|name| RecordKey::new(slot::SCOPE, name)).collect()
}

/// Describes the latest run of a job. Its records are read separately, because a listing omits the
/// response and the checkpoint, which describe the run.
fn describe_job(selection: &Selection, key: &RecordKey) -> Result<Option<Value>, CommandError> {
    let name = selection.selector()?.display_key(key);
    let record = selection.read(key)?;
    let has_run = record.as_ref().is_some_and(|record| record.state != RecordState::Released);
    // `--key` selects the job's own record, which tells a script whether a result is cached.
    if !has_run
        && selection.key.is_none()
        && let Some(last) = selection.read(&last_run::key_of(key)?)?
        && let Some(last) = LastRun::decode(&last)
    {
        return Ok(Some(describe_last_run(&name, &last)));
    }
    Ok(record.map(|record| describe_record(&name, &record)))
}

fn describe_last_run(key: &str, run: &LastRun) -> Value {
    json!({
        "key": key,
        "state": if run.is_cancelled { "cancelled" } else { "completed" },
        "exit_code": run.code,
        "host": run.host.escape_debug().to_string(),
        "started": timestamp(run.since),
        "ended": timestamp(run.ended),
    })
}

fn describe_record(key: &str, record: &Record) -> Value {
    let state = match (record.state, record.lease_left) {
        (RecordState::InProgress, Some(Duration::ZERO)) => "lost",
        (RecordState::InProgress, _) => "in progress",
        (RecordState::Completed, _) => "completed",
        (RecordState::Released, _) => "cancelled",
    };
    let run = Run::from_record(record);
    let run = run.as_ref();
    json!({
        "key": key,
        "state": state,
        "exit_code": record.response.as_ref().map(onceflight::Response::status),
        "host": run.map(|run| run.host.escape_debug().to_string()),
        "started": run.map(|run| timestamp(run.since)),
        "ended": run.and_then(|run| run.ended).map(timestamp),
    })
}

fn print_table(jobs: &[Value], is_aligned: bool, out: &mut impl Write) -> io::Result<()> {
    let cell = |value: &Value| match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    };
    let mut rows: Vec<_> = jobs.iter().map(|job| COLUMNS.map(|(_, it)| cell(&job[it]))).collect();
    if !is_aligned {
        return rows.iter().try_for_each(|row| writeln!(out, "{}", row.join("\t")));
    }
    rows.insert(0, COLUMNS.map(|(heading, _)| heading.into()));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<_> = (0..COLUMNS.len()).filter_map(width).collect();
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(it, w)| format!("{it:w$}")).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}
