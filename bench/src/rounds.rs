//! Interleaved rounds, each of which measures every contestant.
//!
//! Figures are only compared within a round, because the machine's speed changes. A round that other
//! processes disturbed is repeated for all contestants.

use std::time::{Duration, Instant};

use crate::machine::{self, NoiseMonitor};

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

impl Round {
    pub fn is_quiet(&self) -> bool {
        self.noise <= NOISE_THRESHOLD
    }
}

pub struct Rounds {
    pub names: Vec<&'static str>,
    /// The requested number of rounds, which are the quietest of those taken.
    pub quietest: Vec<Round>,
    /// Number of rounds that were run, including the repeated ones.
    pub taken: usize,
}

/// Measures `count` rounds, in each of which the contestants take short turns for `time`. They thus
/// share the speed of a virtual core, which can halve for seconds without any sign in the noise.
///
/// `turn` receives the index of a contestant. `figure` combines one contestant's turns of a round.
pub fn take_turns<T>(
    count: usize,
    time: Duration,
    names: Vec<&'static str>,
    mut turn: impl FnMut(usize) -> T,
    figure: impl Fn(&[T]) -> f64,
) -> Rounds {
    let contestants = names.len();
    repeat(count, names, |_| {
        let mut turns: Vec<Vec<T>> = (0..contestants).map(|_| Vec::new()).collect();
        let monitor = NoiseMonitor::start();
        let start = Instant::now();
        while turns[0].is_empty() || start.elapsed() < time {
            for (contestant, taken) in turns.iter_mut().enumerate() {
                taken.push(turn(contestant));
            }
        }
        let noise = monitor.noise();
        let figures = turns.iter().map(|taken| vec![figure(taken)]).collect();
        Round { figures, noise, core_latency: None }
    })
}

/// Measures `count` rounds, each of which runs every contestant once in rotated order. `measure`
/// receives the index of a contestant.
pub fn take(
    count: usize,
    threads: usize,
    names: Vec<&'static str>,
    mut measure: impl FnMut(usize) -> Sample,
) -> Rounds {
    let (cores, contestants) = (machine::cores(), names.len());
    let core_latency = || {
        (threads > 1 && cores.len() > 1).then(|| machine::core_to_core_latency(cores[0], cores[1]))
    };
    repeat(count, names, |number| {
        let before = core_latency();
        let mut figures = vec![Vec::new(); contestants];
        let mut noise: f64 = 0.0;
        for step in 0..contestants {
            let contestant = (step + number) % contestants;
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
        Round { figures, noise, core_latency }
    })
}

/// Runs rounds until `count` are quiet. After `count * MAX_ROUNDS_FACTOR` rounds, it returns the
/// quietest ones instead. `round` receives the number of the round.
pub fn repeat(count: usize, names: Vec<&'static str>, round: impl FnMut(usize) -> Round) -> Rounds {
    let mut rounds: Vec<Round> = Vec::new();
    for round in (0..count * MAX_ROUNDS_FACTOR).map(round) {
        rounds.push(round);
        if rounds.iter().filter(|round| round.is_quiet()).count() == count {
            break;
        }
    }
    let taken = rounds.len();
    rounds.sort_by(|a, b| a.noise.total_cmp(&b.noise));
    rounds.truncate(count);
    Rounds { names, quietest: rounds, taken }
}

impl Rounds {
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| *other == name)
    }

    /// Returns the median of the per-round ratios between two contestants.
    pub fn ratio(&self, contestant: usize, to: usize, figure: usize) -> f64 {
        median(
            self.quietest
                .iter()
                .map(|round| round.figures[contestant][figure] / round.figures[to][figure])
                .collect(),
        )
    }

    /// Returns the minimum and maximum core-to-core latency.
    pub fn core_latency(&self) -> Option<(f64, f64)> {
        let latencies = || {
            let both = self.quietest.iter().filter_map(|round| round.core_latency);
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

/// Returns the smallest value that at least `fraction` of the sorted values do not exceed.
pub fn percentile<T: Copy>(sorted: &[T], fraction: f64) -> T {
    let rank = (sorted.len() as f64 * fraction).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}
