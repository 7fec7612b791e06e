//! Lists the jobs of `run`: as a table on a terminal, tab-separated in a pipe, or as JSON.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use onceflight::store::{Record, RecordState};
use serde_json::{Value, json};

use super::selection::{Selection, deadline};
use super::{DEFAULT_MAX, report_not_found, search, truncate_to_max};
use crate::command::CommandError;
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
    let mut keys =
        if let Some(keys) = selection.records(|key| Ok(selection.read(key)?.is_some()))? {
            keys
        } else {
            let max = selection.max.unwrap_or(DEFAULT_MAX);
            let scopes = [slot::SCOPE.as_bytes()];
            let mut records =
                search(|| selection.store.some(&scopes, max.saturating_add(1), deadline()))?;
            truncate_to_max(&mut records, max);
            records.into_iter().map(|record| record.key).collect()
        };
    keys.sort_by(|a, b| a.key().cmp(b.key()));
    let mut jobs = Vec::new();
    for key in &keys {
        // Each record is read separately, because a listing omits the response and the checkpoint,
        // which describe the run.
        if let Some(record) = selection.read(key)? {
            jobs.push(describe(&selection.selector()?.display_key(key), &record));
        }
    }
    if as_json {
        writeln!(out, "{:#}", Value::from(&jobs[..]))?;
    } else if !jobs.is_empty() {
        print_table(&jobs, io::stdout().is_terminal(), out)?;
    }
    Ok(if jobs.is_empty() { report_not_found(selection) } else { ExitCode::SUCCESS })
}

fn describe(key: &str, record: &Record) -> Value {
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
