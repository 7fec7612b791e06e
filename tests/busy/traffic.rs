//! The kinds of keys, and the callers that request them.
//!
//! The test draws all keys and pauses, so a seed gives every language the same calls.

use serde::Deserialize;
use test_support::random::Random;

use crate::protocol::{Caller, Method, Mode, ROUND, Step};

/// A time in seconds that outlasts every history.
pub const FOREVER: f64 = 3600.0;
/// The number of steps after which a caller repeats its pauses.
const STEPS: usize = 32;
const BATCH_LEN: usize = 5;
/// Each step draws from this many new keys per process, so that callers meet on some of them.
const NEW_KEYS_PER_PROCESS: usize = 5;

/// How a key is used. The first word of a key is its kind.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
pub enum Kind {
    Uncached,
    Failing,
    ShortTtl,
    /// The key has a short TTL and `stale_for`, so it is refreshed often.
    Stale,
    /// The key has `stale_for`, but never expires.
    FreshWithStaleFor,
    /// The key has `renew_before`, but never expires.
    FreshWithRenewBefore,
    /// The result is cached until a caller forgets it.
    Cached,
    Lock,
    /// Each call has a new key, which other callers may request too.
    New,
    /// Each call has a new key, which no other caller requests.
    Private,
}

impl Kind {
    pub fn of(key: &str) -> Self {
        serde_json::from_value(key.split(' ').next().into()).expect("a key begins with its kind")
    }

    pub fn ttl(self) -> f64 {
        match self {
            Self::Uncached | Self::Failing | Self::Lock => 0.0,
            Self::ShortTtl | Self::Stale => 0.3,
            _ => FOREVER,
        }
    }

    pub fn stale_for(self) -> f64 {
        match self {
            Self::Stale | Self::FreshWithStaleFor => 1.0,
            _ => 0.0,
        }
    }

    fn renew_before(self) -> f64 {
        if self == Self::FreshWithRenewBefore { 1.0 } else { 0.0 }
    }
}

/// The calls that one process makes for one kind of key. Durations are in seconds.
#[derive(Clone, Copy)]
pub struct Traffic {
    pub kind: Kind,
    pub method: Method,
    pub threads: usize,
    pub tasks: usize,
    /// The longest pause of a thread or task between two calls.
    pub max_pause: f64,
    /// The number of further calls per second, which arrive whether or not others have returned.
    pub arrivals: u32,
    /// The number of calls after which a caller stops.
    pub max_calls: Option<usize>,
    pub work: f64,
    /// The TTL that the callers pass. The checks expect that of the kind.
    pub ttl: f64,
}

impl Traffic {
    /// Returns the traffic of one thread and one task.
    pub fn of(kind: Kind) -> Self {
        let method = match kind {
            Kind::Failing => Method::RunFailing,
            Kind::Lock => Method::Lock,
            _ => Method::Run,
        };
        Self {
            kind,
            method,
            threads: 1,
            tasks: 1,
            max_pause: 0.04,
            arrivals: 0,
            max_calls: None,
            work: 0.02,
            ttl: kind.ttl(),
        }
    }

    pub fn forgetting(kind: Kind) -> Self {
        Self { method: Method::Forget, max_pause: 3.0, ..Self::of(kind) }
    }

    /// Returns traffic that uses every method.
    pub fn mixed() -> Vec<Self> {
        vec![
            Self::of(Kind::Uncached).arrivals(20),
            Self::forgetting(Kind::Uncached),
            Self::of(Kind::Failing).arrivals(20),
            Self::of(Kind::ShortTtl).arrivals(20),
            Self::of(Kind::Stale).arrivals(5),
            Self::of(Kind::Cached).arrivals(10),
            Self::forgetting(Kind::Cached),
            Self::of(Kind::New),
            Self { method: Method::RunMany, ..Self::of(Kind::New) },
            Self::of(Kind::Lock),
        ]
    }

    pub fn arrivals(self, arrivals: u32) -> Self {
        Self { arrivals, ..self }
    }

    pub fn work(self, work: f64) -> Self {
        Self { work, ..self }
    }

    pub fn max_pause(self, max_pause: f64) -> Self {
        Self { max_pause, ..self }
    }

    pub fn max_calls(self, calls: usize) -> Self {
        assert!(calls <= STEPS);
        Self { max_calls: Some(calls), ..self }
    }

    pub fn only_threads(self, threads: usize) -> Self {
        Self { threads, tasks: 0, ..self }
    }

    /// Draws the callers of one among this many processes.
    pub fn callers(&self, processes: usize, random: &mut Random) -> Vec<Caller> {
        let mut modes = [vec![Mode::Thread; self.threads], vec![Mode::Task; self.tasks]].concat();
        modes.extend((self.arrivals > 0).then_some(Mode::Arrivals));
        modes.into_iter().map(|mode| self.caller(mode, processes, random)).collect()
    }

    fn caller(&self, mode: Mode, processes: usize, random: &mut Random) -> Caller {
        let max_pause = match mode {
            Mode::Arrivals => 2.0 / f64::from(self.arrivals),
            Mode::Thread | Mode::Task => self.max_pause,
        };
        let step = |number| Step {
            keys: self.keys(number, processes, random),
            pause: if self.max_calls == Some(number + 1) {
                FOREVER
            } else {
                max_pause * fraction(random)
            },
        };
        Caller {
            mode,
            method: self.method,
            ttl: self.ttl,
            stale_for: self.kind.stale_for(),
            renew_before: self.kind.renew_before(),
            work: self.work,
            steps: (0..STEPS).map(step).collect(),
        }
    }

    fn keys(&self, step: usize, processes: usize, random: &mut Random) -> Vec<String> {
        let len = if self.method == Method::RunMany { BATCH_LEN } else { 1 };
        let choices = NEW_KEYS_PER_PROCESS * processes;
        let key = |_| match self.kind {
            Kind::New => format!("New {ROUND}.{step}.{}", random.index(choices)),
            Kind::Private => format!("Private {ROUND}.{:x}", random.next()),
            kind => format!("{kind:?}"),
        };
        (0..len).map(key).collect()
    }
}

/// Draws a number between 0 and 1.
fn fraction(random: &mut Random) -> f64 {
    let numerator = u32::try_from(random.below(u32::MAX.into())).unwrap();
    f64::from(numerator) / f64::from(u32::MAX)
}
