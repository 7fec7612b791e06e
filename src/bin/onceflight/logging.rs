//! Logs to stderr, one timestamped line per entry, as text or JSON.

use std::collections::HashSet;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::panic;
use std::time::SystemTime;

use env_logger::fmt::Formatter;
use log::kv::{Error, Key, Value, VisitSource};
use log::{Level, LevelFilter, Record};
use parking_lot::Mutex;
use serde_json::Map;

use crate::time_format;

/// Installs the logger. `RUST_LOG` overrides `verbose`. With `explains`, the log also shows why
/// requests were not coalesced.
pub fn start(verbose: bool, explains: bool, json: bool) {
    let default_level = if verbose { "debug" } else { "info" };
    let env = env_logger::Env::default().default_filter_or(default_level);
    let mut log = env_logger::Builder::from_env(env);
    if explains {
        log.filter_module("onceflight::apart", LevelFilter::Debug);
    }
    log.format(if json { write_json } else { write_text }).init();
    if json {
        panic::set_hook(Box::new(|panic| log::error!("{panic}")));
    }
}

/// Prints the library's warnings on stderr, for the commands that have no log. Each warning appears
/// once, however often a connection is retried. `RUST_LOG` is ignored, because the user may have
/// set the variable for the job that `run` starts.
pub fn start_warnings(command: &str) {
    let prefix = format!("onceflight {command}: warning:");
    let seen = Mutex::new(HashSet::new());
    let write = move |line: &mut Formatter, record: &Record<'_>| {
        let message = record.args().to_string();
        // If a user can act on a warning, the library gives it the target `onceflight`, without a
        // module path.
        if record.target() == "onceflight" && seen.lock().insert(message.clone()) {
            writeln!(line, "{prefix} {message}")?;
        }
        Ok(())
    };
    env_logger::Builder::new().filter_level(LevelFilter::Warn).format(write).init();
}

/// Prints the proxy's settings on stdout, one per line or as one JSON object.
pub fn print_settings(lines: Vec<String>, json: bool) -> io::Result<()> {
    if !json {
        return lines.iter().try_for_each(|line| writeln!(io::stdout(), "{line}"));
    }
    let mut object = entry(Level::Info, "settings".into());
    object.insert("settings".into(), lines.into());
    writeln!(io::stdout(), "{}", serde_json::Value::Object(object))
}

/// Prints a listening address on stdout regardless of the log level, because scripts parse it.
pub fn announce(label: &str, address: SocketAddr, json: bool) -> io::Result<()> {
    let mut line = format!("{label} {address}");
    if json {
        let mut object = entry(Level::Info, line);
        object.insert("address".into(), address.to_string().into());
        line = serde_json::Value::Object(object).to_string();
    }
    writeln!(io::stdout(), "{line}")
}

/// Prints a fatal error as JSON, even if the logger is not installed.
pub fn fail(why: String) {
    let _ = writeln!(io::stderr(), "{}", serde_json::Value::Object(entry(Level::Error, why)));
}

fn write_text(line: &mut Formatter, record: &Record<'_>) -> io::Result<()> {
    let time = time_format::milliseconds(SystemTime::now());
    write!(line, "{time} {}: {}", record.level(), record.args())?;
    for (name, value) in &fields(record) {
        match value {
            serde_json::Value::String(text) => write!(line, " {name}={text}")?,
            other => write!(line, " {name}={other}")?,
        }
    }
    writeln!(line)
}

fn write_json(line: &mut Formatter, record: &Record<'_>) -> io::Result<()> {
    let mut object = entry(record.level(), record.args().to_string());
    object.append(&mut fields(record));
    writeln!(line, "{}", serde_json::Value::Object(object))
}

fn entry(level: Level, message: String) -> Map<String, serde_json::Value> {
    let time = time_format::milliseconds(SystemTime::now());
    let all = [("time", time), ("level", level.as_str().to_lowercase()), ("message", message)];
    all.into_iter().map(|(name, text)| (name.into(), text.into())).collect()
}

fn fields(record: &Record<'_>) -> Map<String, serde_json::Value> {
    let mut fields = Fields(Map::new());
    // The visitor never fails.
    let _ = record.key_values().visit(&mut fields);
    fields.0
}

struct Fields(Map<String, serde_json::Value>);

impl<'kvs> VisitSource<'kvs> for Fields {
    fn visit_pair(&mut self, name: Key<'kvs>, value: Value<'kvs>) -> Result<(), Error> {
        let number = value.to_u64().map(serde_json::Value::from);
        let number = number.or_else(|| value.to_f64().map(serde_json::Value::from));
        let value = number.unwrap_or_else(|| value.to_string().into());
        self.0.insert(name.as_str().to_owned(), value);
        Ok(())
    }
}
