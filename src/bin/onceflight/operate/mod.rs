//! `inspect`, `evict`, `purge`: looking into a store, whichever program writes it.
//!
//! | file | its one idea |
//! |-|-|
//! | `args.rs` | the flags |
//! | `chosen.rs` | the store and the records that the flags select |
//! | `jobs.rs` | the list of the jobs of `run` |
//! | `names.rs` | what a record may be called, and how its key is printed |
//! | `mod.rs` | what each command does with the records |

mod args;
mod chosen;
mod jobs;
pub mod names;

use std::any::Any;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use onceflight::http::Problem;
use onceflight::store::{Record, RecordKey, RecordState, SqliteStore, Undecided};
use onceflight::{Error, ErrorKind};

use crate::command::{Failed, require};
use crate::run::{self, Run, slot};
pub use args::commands;
use args::{EvictArgs, InspectArgs, PurgeArgs};
use chosen::{Chosen, Use, soon};

/// So many records are listed or purged at once.
const BATCH: usize = 1000;

/// Number of records that `inspect` lists without `--max`.
const DEFAULT_MAX: usize = 100;

/// Shows the records of a key, or those of a scope.
pub fn inspect(args: InspectArgs) -> Result<ExitCode, Failed> {
    let purpose = if args.unknown { Use::ListUnknown } else { Use::Inspect };
    let chosen = Chosen::new(args.records, purpose)?;
    let mut out = io::stdout().lock();
    if args.unknown {
        return list_unknown(&chosen, &mut out);
    }
    if chosen.is_of_jobs && (args.json || chosen.key.is_none()) {
        return jobs::list(&chosen, args.json, &mut out);
    }
    require(!args.json, "--json lists only jobs; leave out --url, --path and --scope")?;
    let failure = |key: &RecordKey| chosen.table(key.scope())?.last_failure(key.key());
    let is_there = |key: &RecordKey| Ok(chosen.read(key)?.is_some() || failure(key)?.is_some());
    let Some(keys) = chosen.records(is_there)? else { return list(&chosen, &mut out) };
    for (number, key) in keys.iter().enumerate() {
        let record = chosen.read(key)?;
        if let Some(kept) = record.as_ref().and_then(|record| record.response.as_ref())
            && chosen.response
        {
            if key.scope() == slot::SCOPE.as_bytes() {
                return run::show_output(kept);
            }
            let response = chosen.http()?.replay(kept);
            write!(out, "HTTP/1.1 {}\r\n", response.status())?;
            for (name, value) in response.headers() {
                out.write_all(&[name.as_ref(), &b": "[..], value.as_bytes(), b"\r\n"].concat())?;
            }
            out.write_all(&[b"\r\n", &response.body()[..]].concat())?;
            return Ok(ExitCode::SUCCESS);
        }
        if number > 0 {
            writeln!(out)?;
        }
        if let Some(record) = &record {
            describe(&chosen, key, record, &mut out)?;
        }
        if let Some(text) = failure(key)? {
            writeln!(out, "last failure {}", text.escape_debug())?;
        }
    }
    Ok(if keys.is_empty() { none(&chosen) } else { ExitCode::SUCCESS })
}

fn list(chosen: &Chosen, out: &mut impl Write) -> Result<ExitCode, Failed> {
    let max = chosen.max.unwrap_or(DEFAULT_MAX);
    let place = chosen.place()?;
    let (scopes, most) = (place.scopes(), max.saturating_add(1));
    let scopes: Vec<_> = scopes.iter().map(Vec::as_slice).collect();
    let mut records = search(|| chosen.store.some(&scopes, most, soon()))?;
    // The scopes have the keys of other hosts, too. So they are read page by page.
    if records.iter().any(|record| !place.has(&record.key)) {
        records.clear();
        for scope in scopes {
            let (mut after, mut is_last) = (None, false);
            while !is_last && records.len() < most {
                let page = search(|| chosen.store.list(scope, after, BATCH, soon()))?;
                (after, is_last) = (page.last().map(|last| last.key.id()), page.len() < BATCH);
                records.extend(page.into_iter().filter(|record| place.has(&record.key)));
            }
        }
    }
    shorten(&mut records, max);
    for record in &records {
        // A list has no responses, and one may say that nobody knows what happened.
        let whole = match record.state {
            RecordState::Completed => chosen.read(&record.key)?,
            _ => None,
        };
        let state = state(chosen, whole.as_ref().unwrap_or(record))?;
        writeln!(out, "{}\t{state}", place.told(&record.key))?;
    }
    Ok(if records.is_empty() { none(chosen) } else { ExitCode::SUCCESS })
}

/// The keys that wait for a decision, as `evict` takes them.
fn list_unknown(chosen: &Chosen, out: &mut impl Write) -> Result<ExitCode, Failed> {
    let max = chosen.max.unwrap_or(DEFAULT_MAX);
    let mut found = chosen.table(b"")?.undecided(max.saturating_add(1))?;
    if found.is_empty() {
        eprintln!("nothing waits for a decision");
    }
    shorten(&mut found, max);
    for Undecided { key, attempt, since, last_failure, note, .. } in &found {
        let since = since.and_then(|since| SystemTime::now().checked_sub(since));
        let since =
            since.map(|since| format!("since {}, ", humantime::format_rfc3339_seconds(since)));
        let why = match (note, last_failure) {
            (Some(note), Some(failure)) if note != failure => format!("{note}: {failure}"),
            (Some(text), _) | (_, Some(text)) => text.clone(),
            (None, None) => "its process said nothing".into(),
        };
        let (key, since) = (names::options(key), since.unwrap_or_default());
        writeln!(out, "{key}\t{since}attempt {attempt}\t{}", why.escape_debug())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Cuts a list of at most `max + 1` down to `max`, and says so.
fn shorten<T>(list: &mut Vec<T>, max: usize) {
    if list.len() > max {
        list.truncate(max);
        eprintln!("there are more than these {max}: see --max");
    }
}

/// Searches the store, however long that takes. After a timeout, the store goes on where it stopped.
fn search(find: impl Fn() -> Result<Vec<Record>, Error>) -> Result<Vec<Record>, Error> {
    loop {
        match find() {
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            found => return found,
        }
    }
}

/// Drops the records of a key: a proxy's, and that of the server behind it if they share the store.
pub fn evict(args: EvictArgs) -> Result<ExitCode, Failed> {
    let chosen = Chosen::new(args.records, if args.all { Use::EvictScope } else { Use::Evict })?;
    if args.all {
        let (table, mut count) = (chosen.table(b"")?, 0);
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
    // A damaged record can't be read, and this command is the way out. A store that is away fails below.
    let is_there = |key: &RecordKey| Ok(!matches!(chosen.read(key), Ok(None)));
    let Some(keys) = chosen.records(is_there)? else {
        return Err(Failed::Usage("--key is missing, or --all for a whole scope".into()));
    };
    let mut is_dropped = false;
    for key in &keys {
        is_dropped |= chosen.table(key.scope())?.evict(key.key())?;
    }
    if !is_dropped {
        return Ok(none(&chosen));
    }
    writeln!(io::stdout(), "evicted")?;
    Ok(ExitCode::SUCCESS)
}

/// Drops what has expired, in batches, so that nobody waits for long. A file's store makes its own.
pub fn purge(args: PurgeArgs) -> Result<ExitCode, Failed> {
    let chosen = Chosen::new(args.records, Use::Purge)?;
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
    if chosen.is_of_jobs {
        eprintln!("there is no such record of a job; other keys need --url, --path or --scope");
    } else {
        eprintln!("there is no such record");
    }
    ExitCode::FAILURE
}

/// A record as an operator reads it, a line each property, with its key as `--key` takes it.
fn describe(
    chosen: &Chosen,
    key: &RecordKey,
    record: &Record,
    out: &mut impl Write,
) -> Result<(), Failed> {
    let state = state(chosen, record)?;
    writeln!(out, "key          {}", chosen.place()?.told(key))?;
    writeln!(out, "state        {state}")?;
    writeln!(out, "attempt      {}", record.attempt)?;
    writeln!(out, "fence        {}", record.epoch)?;
    if let Some(left) = record.expires_in {
        writeln!(out, "expires in   {}", seconds(left))?;
    }
    if let Some(run) = Run::of(record) {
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

fn state(chosen: &Chosen, record: &Record) -> Result<String, Error> {
    if let Some(kept) = record.response.as_ref().filter(|kept| kept.status() == 409)
        && chosen.http()?.replay(kept).extensions().get() == Some(&Problem::OutcomeUnknown)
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
