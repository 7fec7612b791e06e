//! Cache misses per request with 100,000 cached keys. They are simulated rather than timed, so the
//! results do not depend on machine load.
//!
//! Callgrind simulates a 256 KiB last-level cache, which holds the data that every request touches
//! but almost none of the keys.

use std::process::Command;

use crate::contestant::response;
use crate::growth::{self, FIRST_UNCACHED_KEY};
use crate::keys::{Short, uniform};
use crate::plan::Plan;
use crate::replay;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

const CACHED_KEYS: u64 = 100_000;
const REQUESTS: u64 = 1 << 14;

pub fn run(_: &Plan, report: &mut Report) {
    let mut names: Vec<_> = growth::entries(CACHED_KEYS).iter().map(|entry| entry.name).collect();
    names.retain(|name| *name == "quick_cache" || name.starts_with("onceflight"));
    let rounds = rounds::take(1, 1, names.clone(), |contestant| Sample {
        figures: simulate(names[contestant]).unwrap_or(vec![f64::NAN; 4]),
        noise: 0.0,
    });
    let rows = [
        ("misses-cycle", "cycle of a new key", "cache misses"),
        ("misses-cycle-instructions", "cycle of a new key", "instructions"),
        ("misses-any", "replay of any key", "cache misses"),
        ("misses-any-instructions", "replay of any key", "instructions"),
    ];
    for (figure, (benchmark, title, unit)) in rows.into_iter().enumerate() {
        let title = &format!("{title}, {CACHED_KEYS} cached keys");
        let table = Table {
            benchmark,
            title,
            unit,
            threads: 1,
            n: CACHED_KEYS,
            figure,
            against: &["quick_cache"],
        };
        report.table(&rounds, &table);
    }
}

/// Returns the misses and instructions for a new key, then for a replay. Returns `None` if valgrind
/// is not installed.
fn simulate(name: &str) -> Option<Vec<f64>> {
    let file = std::env::temp_dir().join(format!("onceflight-misses-{}", std::process::id()));
    Command::new("valgrind")
        .args(["--tool=callgrind", "--cache-sim=yes", "--collect-atstart=no"])
        .args(["--I1=32768,8,64", "--D1=32768,8,64", "--LL=262144,8,64"])
        .args(["--toggle-collect=onceflight_counted", "--dump-after=onceflight_counted"])
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(std::env::current_exe().ok()?)
        .args(["touch", name])
        .output()
        .ok()?;
    let _ = std::fs::remove_file(&file);
    let mut figures = Vec::new();
    for dump in ["1", "2"].map(|number| file.with_extension(number)) {
        let text = std::fs::read_to_string(&dump).ok()?;
        let _ = std::fs::remove_file(dump);
        let line = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let events = line("events:")?.split_whitespace().zip(line("totals:")?.split_whitespace());
        for wanted in [&["DLmr", "DLmw"][..], &["Ir"]] {
            let counts = events.clone().filter(|(event, _)| wanted.contains(event));
            let sum: f64 = counts.flat_map(|(_, count)| count.parse::<f64>()).sum();
            figures.push(sum / REQUESTS as f64);
        }
    }
    Some(figures)
}

/// The entry point under callgrind.
pub fn run_requests(name: &str) -> Result<(), String> {
    let mut entries = growth::entries(CACHED_KEYS);
    entries.retain(|entry| entry.name == name);
    let (_, contestant) = replay::filled(entries, CACHED_KEYS).pop().ok_or("unknown contestant")?;
    let (value, any) = (response(), uniform::<Short>(CACHED_KEYS, REQUESTS as usize, 6));
    // Warm up, so that work the table deferred while growing is not counted.
    contestant.uncached_cycles(FIRST_UNCACHED_KEY, CACHED_KEYS, &value);
    onceflight_counted(&|| {
        contestant.uncached_cycles(FIRST_UNCACHED_KEY + CACHED_KEYS, REQUESTS, &value)
    });
    onceflight_counted(&|| contestant.replays(&any));
    Ok(())
}

#[unsafe(no_mangle)] // Callgrind looks this function up by name.
#[inline(never)]
fn onceflight_counted(requests: &dyn Fn()) {
    std::hint::black_box(requests)();
    std::hint::black_box(());
}
