//! Allocations and instructions per cycle, which, unlike times, are exactly reproducible.
//!
//! To count instructions, the program runs itself under callgrind with two different numbers of
//! cycles and takes the difference.

use std::process::Command;

use crate::contestant::{Entry, response};
use crate::heap;
use crate::keys::{Key, Long, Short};
use crate::peers::SingleFlight;
use crate::plan::Plan;
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

pub fn run(_: &Plan, report: &mut Report) {
    measure_key_size::<Short>(report, "16", short());
    measure_key_size::<Long>(report, "64", long());
}

fn short() -> Vec<Entry<Short>> {
    let mut entries = crate::cycle::entries();
    entries.push(Entry::new("singleflight", SingleFlight::new));
    entries
}

fn long() -> Vec<Entry<Long>> {
    let mut entries = crate::cycle::entries();
    entries.push(Entry::new("singleflight", SingleFlight::new));
    entries
}

fn measure_key_size<K: Key>(report: &mut Report, size: &str, entries: Vec<Entry<K>>) {
    let names = entries.iter().map(|entry| entry.name).collect();
    let rounds = rounds::take(1, 1, names, |contestant| {
        let entry = &entries[contestant];
        let figures = vec![allocations(entry), instructions(entry.name, size)];
        Sample { figures, noise: 0.0 }
    });
    let table = Table {
        benchmark: &format!("count-allocations{size}"),
        title: &format!("a cycle, {size}-byte keys"),
        unit: "allocations",
        threads: 1,
        n: size_of::<K>() as u64,
        figure: 0,
        against: &[],
    };
    report.table(&rounds, &table);
    let benchmark = &format!("count-instructions{size}");
    let (unit, against) = ("instructions", &["quick_cache"]);
    report.table(&rounds, &Table { benchmark, unit, figure: 1, against, ..table });
}

fn allocations<K: Key>(entry: &Entry<K>) -> f64 {
    const CYCLES: u64 = 10_000;
    let contestant = (entry.make)();
    let value = response();
    contestant.cycles(0, CYCLES, &value);
    heap::count();
    contestant.cycles(CYCLES, CYCLES, &value);
    let (_, calls) = heap::counted();
    heap::stop();
    calls as f64 / CYCLES as f64
}

/// Returns NaN if valgrind is not installed.
fn instructions(name: &str, size: &str) -> f64 {
    const FEW: u64 = 5_000;
    const MANY: u64 = 25_000;
    let counts = total(name, size, FEW).zip(total(name, size, MANY));
    counts.map_or(f64::NAN, |(few, many)| (many - few) / (MANY - FEW) as f64)
}

fn total(name: &str, size: &str, cycles: u64) -> Option<f64> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(std::env::current_exe().ok()?)
        .args(["spin", name, size, &cycles.to_string()])
        .output()
        .ok()?;
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    let line = stderr_text.lines().find_map(|line| line.split_once("Collected :"))?;
    line.1.trim().parse().ok()
}

/// The entry point under callgrind, which runs only the given number of cycles.
pub fn run_cycles(name: &str, size: &str, cycles: u64) -> Result<(), String> {
    fn go<K: Key>(entries: Vec<Entry<K>>, name: &str, cycles: u64) -> Result<(), String> {
        let entry = entries.into_iter().find(|entry| entry.name == name);
        let contestant = (entry.ok_or("unknown contestant")?.make)();
        contestant.cycles(0, cycles, &response());
        Ok(())
    }
    match size {
        "16" => go(short(), name, cycles),
        "64" => go(long(), name, cycles),
        _ => Err("the key size must be 16 or 64".to_owned()),
    }
}
