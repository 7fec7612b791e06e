//! Interleaved rounds, each of which runs every contestant once in rotated order.
//!
//! Figures are only compared within a round, because the machine's speed drifts over minutes. A
//! round that other processes disturbed is repeated.

use crate::machine;

/// A round is noisy if more than this fraction of a measurement went to other processes.
const NOISE_THRESHOLD: f64 = 0.03;

/// A round is also noisy if the core-to-core latency changed by this factor, which means that the
/// hypervisor has migrated the cores.
const LATENCY_CHANGE_THRESHOLD: f64 = 1.4;

/// Noisy rounds are repeated up to this multiple of the requested number of rounds.
const MAX_ROUNDS_FACTOR: usize = 3;

/// One contestant's figures in one round.
pub struct Sample {
    pub figures: Vec<f64>,
    /// The fraction of the time that went to other processes.
    pub noise: f64,
}

pub struct Round {
    /// Indexed by contestant, then by figure.
    pub figures: Vec<Vec<f64>>,
    pub noise: f64,
    /// The core-to-core latency in ns before and after a multithreaded round.
    pub core_latency: Option<(f64, f64)>,
}

pub struct Rounds {
    pub names: Vec<&'static str>,
    pub kept: Vec<Round>,
    /// Number of retained rounds that were noisy.
    pub noisy: usize,
    pub taken: usize,
}

/// Runs rounds until `count` are quiet. After `count * MAX_ROUNDS_FACTOR` rounds, it returns the
/// quietest ones instead.
pub fn take(
    count: usize,
    threads: usize,
    names: Vec<&'static str>,
    mut measure: impl FnMut(usize) -> Sample,
) -> Rounds {
    let cores = machine::cores();
    let mut rounds: Vec<Round> = Vec::new();
    let mut quiet = 0;
    while quiet < count && rounds.len() < count * MAX_ROUNDS_FACTOR {
        let core_latency =
            || (threads > 1 && cores.len() > 1).then(|| machine::line_latency(cores[0], cores[1]));
        let before = core_latency();
        let mut figures = vec![Vec::new(); names.len()];
        let mut noise: f64 = 0.0;
        for step in 0..names.len() {
            let contestant = (step + rounds.len()) % names.len();
            let sample = measure(contestant);
            noise = noise.max(sample.noise);
            figures[contestant] = sample.figures;
        }
        let core_latency = before.zip(core_latency());
        if core_latency.is_some_and(|(before, after)| {
            before.max(after) > LATENCY_CHANGE_THRESHOLD * before.min(after)
        }) {
            noise = 1.0;
        }
        quiet += usize::from(noise <= NOISE_THRESHOLD);
        rounds.push(Round { figures, noise, core_latency });
    }
    let taken = rounds.len();
    rounds.sort_by(|a, b| a.noise.total_cmp(&b.noise));
    rounds.truncate(count);
    let noisy = rounds.iter().filter(|round| round.noise > NOISE_THRESHOLD).count();
    Rounds { names, kept: rounds, noisy, taken }
}

impl Rounds {
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| *other == name)
    }

    /// Returns the median of a figure over the rounds.
    pub fn figure(&self, contestant: usize, figure: usize) -> f64 {
        median(self.kept.iter().map(|round| round.figures[contestant][figure]).collect())
    }

    /// Returns the median of the per-round ratios between two contestants.
    pub fn ratio(&self, contestant: usize, to: usize, figure: usize) -> f64 {
        median(
            self.kept
                .iter()
                .map(|round| round.figures[contestant][figure] / round.figures[to][figure])
                .collect(),
        )
    }

    /// Returns the minimum and maximum core-to-core latency.
    pub fn core_latency(&self) -> Option<(f64, f64)> {
        let latencies = || {
            let both = self.kept.iter().filter_map(|round| round.core_latency);
            both.flat_map(|(before, after)| [before, after])
        };
        Some((latencies().min_by(f64::total_cmp)?, latencies().max_by(f64::total_cmp)?))
    }
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        odd if odd % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}
