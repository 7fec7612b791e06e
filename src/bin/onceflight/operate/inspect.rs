//! The `inspect` command, which prints or lists records.

use std::any::Any;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use onceflight::http::Problem;
use onceflight::store::{Record, RecordKey, RecordState, SqliteStore, Undecided};
use onceflight::{Error, Response};

use super::args::InspectArgs;
use super::selection::{Operation, Selection, deadline};
use super::{BATCH, DEFAULT_MAX, jobs, names, report_not_found, search, truncate_to_max};
use crate::command::{CommandError, require};
use crate::run::{self, Run, slot};
use crate::time_format;

/// Permanent results are stored with a TTL of 500 years, so any TTL above this one means "never".
const PERMANENT: Duration = Duration::from_hours(400 * 365 * 24);

/// The number of small responses that a listing reads in one request, and thus holds in memory.
const RESPONSES_PER_READ: usize = 250;

/// Prints the records of a key, or lists those of a scope.
pub fn inspect(args: InspectArgs) -> Result<ExitCode, CommandError> {
    let purpose = if args.unknown { Operation::ListUnknown } else { Operation::Inspect };
    let selection = Selection::new(args.records, purpose)?;
    let mut out = io::stdout().lock();
    if args.unknown {
        return list_unknown(&selection, &mut out);
    }
    if selection.is_job_scope && (args.json || selection.key.is_none()) {
        return jobs::list(&selection, args.json, &mut out);
    }
    require(!args.json, "--json lists only jobs; leave out --url, --path and --scope")?;
    let failure = |key: &RecordKey| selection.table(key.scope())?.last_failure(key.key());
    let exists = |key: &RecordKey| Ok(selection.read(key)?.is_some() || failure(key)?.is_some());
    let Some(keys) = selection.records(exists)? else { return list(&selection, &mut out) };
    for (number, key) in keys.iter().enumerate() {
        let record = selection.read(key)?;
        if let Some(stored) = record.as_ref().and_then(|record| record.response.as_ref())
            && selection.response
        {
            if key.scope() == slot::SCOPE.as_bytes() {
                return run::show_output(stored);
            }
            print_response(&selection, stored, &mut out)?;
            return Ok(ExitCode::SUCCESS);
        }
        if number > 0 {
            writeln!(out)?;
        }
        if let Some(record) = &record {
            describe(&selection, key, record, &mut out)?;
        }
        if let Some(text) = failure(key)? {
            writeln!(out, "last failure {}", text.escape_debug())?;
        }
    }
    Ok(if keys.is_empty() { report_not_found(&selection) } else { ExitCode::SUCCESS })
}

/// Prints a stored HTTP response as a message, and any other result as its raw bytes.
fn print_response(
    selection: &Selection,
    stored: &Response,
    out: &mut impl Write,
) -> Result<(), CommandError> {
    let response = selection.http()?.inspect(stored);
    if response.extensions().get() == Some(&Problem::RecordCorrupt) {
        if !stored.is_kept() {
            return Err(CommandError::Run(
                "the key is completed, but its result was not stored".into(),
            ));
        }
        out.write_all(stored.data())?;
        return Ok(out.flush()?);
    }
    write!(out, "HTTP/1.1 {}\r\n", response.status())?;
    for (name, value) in response.headers() {
        out.write_all(&[name.as_ref(), &b": "[..], value.as_bytes(), b"\r\n"].concat())?;
    }
    Ok(out.write_all(&[b"\r\n", &response.body()[..]].concat())?)
}

fn list(selection: &Selection, out: &mut impl Write) -> Result<ExitCode, CommandError> {
    let max = selection.max.unwrap_or(DEFAULT_MAX);
    let selector = selection.selector()?;
    let scopes = selector.scopes();
    let limit = max.saturating_add(1);
    let scopes: Vec<_> = scopes.iter().map(Vec::as_slice).collect();
    let mut records = search(|| selection.store.some(&scopes, limit, deadline()))?;
    // If the result includes keys of other hosts, each scope is listed again page by page, and
    // those keys are filtered out.
    if records.iter().any(|record| !selector.has(&record.key)) {
        records.clear();
        for scope in scopes {
            let mut after = None;
            let mut is_last = false;
            while !is_last && records.len() < limit {
                let page = search(|| selection.store.list(scope, after, BATCH, deadline()))?;
                (after, is_last) = (page.last().map(|last| last.key.id()), page.len() < BATCH);
                records.extend(page.into_iter().filter(|record| selector.has(&record.key)));
            }
        }
    }
    truncate_to_max(&mut records, max);
    for chunk in records.chunks(RESPONSES_PER_READ) {
        // The records are read in full, because a listing omits the response, and the response may
        // report an unknown outcome.
        let mut batch = read_small(selection, chunk).into_iter();
        for record in chunk {
            let whole = batch.next().flatten().map_or_else(|| selection.read(&record.key), Ok)?;
            let state = state(selection, whole.as_ref().unwrap_or(record))?;
            writeln!(out, "{}\t{state}", selector.display_key(&record.key))?;
        }
    }
    Ok(if records.is_empty() { report_not_found(selection) } else { ExitCode::SUCCESS })
}

/// Reads the small ones of these records in one round trip. The caller reads the others one at a
/// time, because together they could exhaust the memory.
#[allow(clippy::option_option, reason = "the store distinguishes an omitted record from none")]
fn read_small(selection: &Selection, records: &[Record]) -> Vec<Option<Option<Record>>> {
    // SQLite has no round trips to save, and omits no record from a batch.
    if (&*selection.store as &dyn Any).is::<SqliteStore>() {
        return Vec::new();
    }
    let keys: Vec<_> = records.iter().map(|record| &record.key).collect();
    selection.store.read_small(&keys, deadline()).unwrap_or_default()
}

/// Lists the keys whose outcome is unknown, as flags for `evict`.
fn list_unknown(selection: &Selection, out: &mut impl Write) -> Result<ExitCode, CommandError> {
    let max = selection.max.unwrap_or(DEFAULT_MAX);
    let mut found = selection.table(b"")?.undecided(max.saturating_add(1))?;
    if found.is_empty() {
        eprintln!("no key has an unknown outcome");
    }
    truncate_to_max(&mut found, max);
    for Undecided { key, attempt, since, last_failure, note, .. } in &found {
        let since = since.and_then(|since| SystemTime::now().checked_sub(since));
        let since = since.map(|since| format!("since {}, ", time_format::seconds(since)));
        let why = match (note, last_failure) {
            (Some(note), Some(failure)) if note != failure => format!("{note}: {failure}"),
            (Some(text), _) | (_, Some(text)) => text.clone(),
            (None, None) => "no failure was recorded".into(),
        };
        let key = names::options(key);
        let since = since.unwrap_or_default();
        writeln!(out, "{key}\t{since}attempt {attempt}\t{}", why.escape_debug())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a record with one property per line, and its key in the form that `--key` accepts.
fn describe(
    selection: &Selection,
    key: &RecordKey,
    record: &Record,
    out: &mut impl Write,
) -> Result<(), CommandError> {
    let state = state(selection, record)?;
    writeln!(out, "key          {}", selection.selector()?.display_key(key))?;
    writeln!(out, "state        {state}")?;
    writeln!(out, "attempt      {}", record.attempt)?;
    writeln!(out, "fence        {}", record.epoch)?;
    match record.expires_in {
        Some(left) if left > PERMANENT => writeln!(out, "expires      never")?,
        Some(left) => writeln!(out, "expires in   {}", seconds(left))?,
        None => {}
    }
    if let Some(run) = Run::from_record(record) {
        writeln!(out, "run on       {run}")?;
        if let Some(response) = &record.response {
            writeln!(out, "exit code    {}", response.status())?;
        }
        if let Some(ended) = run.ended {
            writeln!(out, "ended        {}", run::timestamp(ended))?;
        }
        return Ok(());
    }
    if let Some(bytes) = &record.fingerprint {
        writeln!(out, "fingerprint  {}", names::hex(bytes))?;
    }
    if let Some(bytes) = &record.checkpoint {
        writeln!(out, "checkpoint   {} bytes", bytes.len())?;
    }
    if let Some(response) = &record.response {
        let size = if response.is_kept() {
            &format!("{} bytes", response.data().len())
        } else {
            "not kept"
        };
        writeln!(out, "response     {}, {size}", response.status())?;
    }
    Ok(())
}

fn state(selection: &Selection, record: &Record) -> Result<String, Error> {
    if let Some(stored) = record.response.as_ref().filter(|stored| stored.status() == 409)
        && selection.http()?.inspect(stored).extensions().get() == Some(&Problem::OutcomeUnknown)
    {
        return Ok("unknown: it may have been executed".into());
    }
    Ok(match (record.state, record.lease_left) {
        (RecordState::InProgress, Some(Duration::ZERO)) => "lost: it may have been executed".into(),
        (RecordState::InProgress, Some(left)) => {
            format!("in progress, lease expires in {}", seconds(left))
        }
        (RecordState::InProgress, None) => "in progress".into(),
        (RecordState::Completed, _) => "completed".into(),
        (RecordState::Released, _) => "cancelled, with state kept for the next attempt".into(),
    })
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
