//! Reports results as text tables and as JSON lines for the benchmark page.
//!
//! Only quiet rounds are reported. With too few of them, a measurement has no result.

use std::fs::File;
use std::io::Write as _;

use serde_json::json;

use crate::rounds::{Round, Rounds, median};

/// The minimum number of quiet rounds for a result, unless fewer rounds were requested.
const MIN_QUIET_ROUNDS: usize = 3;

pub struct Report {
    json: Option<File>,
    keep_noisy: bool,
}

/// Describes one table of results.
pub struct Table<'a> {
    /// The `benchmark` field in the JSON output.
    pub benchmark: &'a str,
    pub title: &'a str,
    pub unit: &'a str,
    pub threads: usize,
    /// The benchmark's parameter, such as the number of followers, keys or bytes.
    pub n: u64,
    /// The index of the figure to report from each round.
    pub figure: usize,
    /// The contestants that get a column of ratios in the text output.
    pub against: &'a [&'a str],
}

impl Report {
    /// Opens the JSON file for appending, so that several runs can be combined.
    pub fn new(path: Option<&str>, keep_noisy: bool) -> std::io::Result<Self> {
        let open = |path| File::options().create(true).append(true).open(path);
        Ok(Self { json: path.map(open).transpose()?, keep_noisy })
    }

    pub fn table(&mut self, rounds: &Rounds, table: &Table<'_>) {
        let mut used: Vec<&Round> =
            rounds.quietest.iter().filter(|round| self.keep_noisy || round.is_quiet()).collect();
        if used.len() < MIN_QUIET_ROUNDS.min(rounds.quietest.len()) {
            used.clear();
        }
        print_table(rounds, &used, table);
        let Some(file) = &mut self.json else { return };
        for (index, name) in rounds.names.iter().enumerate() {
            let line = json!({
                "benchmark": table.benchmark,
                "contestant": name,
                "threads": table.threads,
                "n": table.n,
                "unit": table.unit,
                "samples": samples(&used, index, table.figure),
                "discarded": rounds.taken - used.len(),
            });
            file.write_all(format!("{line}\n").as_bytes()).expect("failed to write the JSON file");
        }
    }
}

fn samples(rounds: &[&Round], contestant: usize, figure: usize) -> Vec<f64> {
    rounds.iter().map(|round| round.figures[contestant][figure]).collect()
}

/// Prints each contestant's median, and the medians of its ratios within the rounds.
fn print_table(rounds: &Rounds, used: &[&Round], table: &Table<'_>) {
    print!("\n{}, {} ({} of {} rounds", table.title, table.unit, used.len(), rounds.taken);
    if let Some((min, max)) = rounds.core_latency() {
        print!("; core-to-core latency {min:.0} to {max:.0} ns");
    }
    println!(")");
    if used.is_empty() {
        println!("  no result: the machine is too noisy");
        return;
    }
    let against: Vec<usize> = table.against.iter().filter_map(|it| rounds.index_of(it)).collect();
    print!("  {:28}{:>12}", "", "median");
    for other in &against {
        print!("{:>26}", format!("/ {}", rounds.names[*other]));
    }
    println!();
    for (index, name) in rounds.names.iter().enumerate() {
        let own = samples(used, index, table.figure);
        print!("  {name:28}{:>12}", format_value(median(own.clone())));
        for other in &against {
            let ratios = own.iter().zip(samples(used, *other, table.figure)).map(|(a, b)| a / b);
            print!("{:>26.3}", median(ratios.collect()));
        }
        println!();
    }
}

/// Formats a value with a precision that suits its magnitude.
fn format_value(value: f64) -> String {
    match value.abs() {
        1000.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}
