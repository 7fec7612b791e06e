//! `inspect`, `evict`, `purge`: looking into a store, whoever writes it.

mod chosen;
pub mod names;

use std::any::Any;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use onceflight::store::{Record, RecordKey, RecordState, SqliteStore, Store, Undecided};
use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::command::Failed;
use crate::run::{self, Run, place};
use chosen::{Chosen, Use, is_unknown, replay, soon};

/// Shows the records of a key, or those of a scope.
pub fn inspect(arguments: lexopt::Parser) -> Result<ExitCode, Failed> {
    let chosen = Chosen::parse(arguments, &Use::Inspect)?;
    let mut out = io::stdout().lock();
    if chosen.unknown {
        return list_unknown(&chosen, &mut out);
    }
    let failure = |key: &RecordKey| table(&chosen.store, key.scope())?.last_failure(key.key());
    let is_there =
        |key: &RecordKey| Ok(chosen.store.read(key, soon())?.is_some() || failure(key)?.is_some());
    let Some(keys) = chosen.records(is_there)? else { return list(&chosen, &mut out) };
    for (number, key) in keys.iter().enumerate() {
        let record = chosen.store.read(key, soon())?;
        if let Some(kept) = record.as_ref().and_then(|record| record.response.as_ref())
            && chosen.response
        {
            if key.scope() == place::SCOPE.as_bytes() {
                return run::show_output(kept);
            }
            let response = replay(&chosen.store, kept)?;
            write!(out, "HTTP/1.1 {}\r\n", response.status())?;
            for (name, value) in response.headers() {
                out.write_all(
                    &[name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat(),
                )?;
            }
            out.write_all(&[b"\r\n", &response.body()[..]].concat())?;
            return Ok(ExitCode::SUCCESS);
        }
        if number > 0 {
            writeln!(out)?;
        }
        if let Some(record) = &record {
            let state = state(&chosen.store, record)?;
            write!(out, "{}", Told { record, state, key: chosen.place()?.told(key) })?;
        }
        if let Some(text) = failure(key)? {
            writeln!(out, "last failure {}", text.escape_debug())?;
        }
    }
    Ok(if keys.is_empty() { none(&chosen) } else { ExitCode::SUCCESS })
}

fn table(store: &Arc<dyn Store>, scope: &[u8]) -> Result<IdempotencyTable, Error> {
    IdempotencyTable::builder().scope(scope).over(Arc::clone(store))
}

fn list(chosen: &Chosen, out: &mut impl Write) -> Result<ExitCode, Failed> {
    let max = chosen.max.unwrap_or(100);
    let place = chosen.place()?;
    let (scopes, most) = (place.scopes(), max.saturating_add(1));
    let mut records = some(&chosen.store, &scopes, most)?;
    if records.iter().any(|record| !place.has(&record.key)) {
        records.clear();
        for scope in &scopes {
            let left = most - records.len();
            records.extend(all(&chosen.store, scope, left, |key| place.has(key))?);
        }
    }
    if records.len() > max {
        records.truncate(max);
        eprintln!("there are more than these {max}: see --max");
    }
    for record in &records {
        // A list has no responses, and one may say that nobody knows what happened.
        let whole = match record.state {
            RecordState::Completed => chosen.store.read(&record.key, soon())?,
            _ => None,
        };
        let state = state(&chosen.store, whole.as_ref().unwrap_or(record))?;
        writeln!(out, "{}\t{state}", place.told(&record.key))?;
    }
    Ok(if records.is_empty() { none(chosen) } else { ExitCode::SUCCESS })
}

/// The keys that wait for a decision, as `evict` takes them.
fn list_unknown(chosen: &Chosen, out: &mut impl Write) -> Result<ExitCode, Failed> {
    let max = chosen.max.unwrap_or(100);
    let mut found = table(&chosen.store, b"")?.undecided(max.saturating_add(1))?;
    if found.is_empty() {
        eprintln!("nothing waits for a decision");
    }
    if found.len() > max {
        found.truncate(max);
        eprintln!("there are more than these {max}: see --max");
    }
    for Undecided { key, attempt, since, last_failure, note, .. } in &found {
        let since = since.and_then(|since| SystemTime::now().checked_sub(since));
        let since =
            since.map(|since| format!("since {}, ", humantime::format_rfc3339_seconds(since)));
        let why = match (note, last_failure) {
            (Some(note), Some(failure)) if note != failure => format!("{note}: {failure}"),
            (Some(text), _) | (_, Some(text)) => text.clone(),
            (None, None) => "its process said nothing".into(),
        };
        writeln!(
            out,
            "{}\t{}attempt {attempt}\t{}",
            names::options(key),
            since.unwrap_or_default(),
            why.escape_debug()
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

/// At most so many records of some scopes, however long it takes to find them.
fn some(store: &Arc<dyn Store>, scopes: &[Vec<u8>], max: usize) -> Result<Vec<Record>, Error> {
    let scopes: Vec<&[u8]> = scopes.iter().map(Vec::as_slice).collect();
    loop {
        match store.some(&scopes, max, soon()) {
            // It goes on where it stopped.
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            found => return found,
        }
    }
}

/// The same of one scope, and only those that are meant.
fn all(
    store: &Arc<dyn Store>,
    scope: &[u8],
    max: usize,
    is_meant: impl Fn(&RecordKey) -> bool,
) -> Result<Vec<Record>, Failed> {
    const PAGE: usize = 1000;
    let mut records: Vec<Record> = Vec::new();
    let mut after = None;
    while records.len() < max {
        match store.list(scope, after, PAGE, soon()) {
            // It goes on where it stopped.
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            found => {
                let found = found?;
                let is_last = found.len() < PAGE;
                after = found.last().map(|last| last.key.id());
                records.extend(found.into_iter().filter(|record| is_meant(&record.key)));
                if is_last {
                    break;
                }
            }
        }
    }
    records.truncate(max);
    Ok(records)
}

/// Drops the records of a key: a proxy's, and that of the server behind it if they share the store.
pub fn evict(arguments: lexopt::Parser) -> Result<ExitCode, Failed> {
    let chosen = Chosen::parse(arguments, &Use::Evict)?;
    if chosen.all {
        let (table, mut count) = (table(&chosen.store, b"")?, 0);
        for (number, scope) in chosen.place()?.scopes().iter().enumerate() {
            // Only a scope that isn't text is printed with escapes. Any other would be another tenant's.
            if number > 0 && str::from_utf8(scope).is_ok_and(|it| !it.contains(char::is_control)) {
                continue;
            }
            count += table.evict_scope(scope)?;
        }
        writeln!(io::stdout(), "{count} evicted")?;
        return Ok(ExitCode::SUCCESS);
    }
    let is_there = |key: &RecordKey| Ok(chosen.store.read(key, soon())?.is_some());
    let Some(keys) = chosen.records(is_there)? else {
        return Err(Failed::Usage("--key is missing, or --all for a whole scope".into()));
    };
    let mut is_dropped = false;
    for key in &keys {
        is_dropped |= table(&chosen.store, key.scope())?.evict(key.key())?;
    }
    if !is_dropped {
        return Ok(none(&chosen));
    }
    writeln!(io::stdout(), "evicted")?;
    Ok(ExitCode::SUCCESS)
}

/// Drops what has expired, in batches, so that nobody waits for long. A file's store makes its own.
pub fn purge(arguments: lexopt::Parser) -> Result<ExitCode, Failed> {
    const BATCH: usize = 1000;
    let chosen = Chosen::parse(arguments, &Use::Purge)?;
    let max = chosen.max.unwrap_or(usize::MAX);
    let store: &dyn Any = &*chosen.store;
    let most = if store.is::<SqliteStore>() { usize::MAX } else { BATCH };
    let mut dropped = 0;
    while dropped < max {
        let left = max - dropped;
        let count = chosen.store.purge(most.min(left), soon())?;
        dropped += count;
        if count < BATCH.min(left) {
            break;
        }
    }
    writeln!(io::stdout(), "{dropped} dropped")?;
    Ok(ExitCode::SUCCESS)
}

fn none(chosen: &Chosen) -> ExitCode {
    if chosen.is_of_jobs && chosen.key.is_some() {
        eprintln!("there is no such record of a job; other keys need --url, --path or --scope");
    } else {
        eprintln!("there is no such record");
    }
    ExitCode::FAILURE
}

/// A record as an operator reads it, a line each property, with its key as `--key` takes it.
struct Told<'r> {
    record: &'r Record,
    state: String,
    key: String,
}

impl std::fmt::Display for Told<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { record, state, key } = self;
        writeln!(f, "key          {key}")?;
        writeln!(f, "state        {state}")?;
        writeln!(f, "attempt      {}", record.attempt)?;
        writeln!(f, "fence        {}", record.epoch)?;
        if let Some(left) = record.expires_in {
            writeln!(f, "expires in   {}", seconds(left))?;
        }
        if let Some(run) = Run::of(record) {
            writeln!(f, "run on       {run}")?;
            let code = record.response.as_ref().map(onceflight::Response::status);
            return code.map_or(Ok(()), |code| writeln!(f, "exit code    {code}"));
        }
        if let Some(bytes) = &record.fingerprint {
            f.write_str("fingerprint  ")?;
            bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
            f.write_str("\n")?;
        }
        if let Some(bytes) = &record.checkpoint {
            writeln!(f, "checkpoint   {} bytes", bytes.len())?;
        }
        if let Some(response) = &record.response {
            if response.is_kept() {
                writeln!(f, "response     {}, {} bytes", response.status(), response.data().len())?;
            } else {
                writeln!(f, "response     {}, not kept", response.status())?;
            }
        }
        Ok(())
    }
}

fn state(store: &Arc<dyn Store>, record: &Record) -> Result<String, Error> {
    if let Some(kept) = &record.response
        && is_unknown(store, kept)?
    {
        return Ok("unknown: it may have been executed".into());
    }
    Ok(match (record.state, record.lease_left) {
        (RecordState::InProgress, Some(Duration::ZERO)) => "lost: it may have been executed".into(),
        (RecordState::InProgress, Some(left)) => {
            format!("in progress, safe for {} if nobody renews it", seconds(left))
        }
        (RecordState::InProgress, None) => "in progress".into(),
        (RecordState::Completed, _) => "completed".into(),
        (RecordState::Released, _) => "cancelled, with something left for the next attempt".into(),
    })
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
