//! Describes what happens during a history. `keys` and `operations` have the conditions themselves.

use std::time::Duration;

use crate::checks::Check;
use crate::traffic::{Kind, Traffic};

/// The library's default for `store_timeout`, in seconds.
pub const DEFAULT_STORE_TIMEOUT: f64 = 5.0;

pub struct Condition {
    pub processes: Vec<Process>,
    /// Traffic of the first process, which leads before any other traffic begins.
    pub first_lead: Option<Traffic>,
    /// These happen in turn, with calls before and after each.
    pub disturbances: Vec<Disturbance>,
    pub end: End,
    pub has_slow_disk: bool,
    pub max_connections: usize,
    /// Whether the workers discard connections faster than a proxy on a loaded machine closes them.
    pub allows_extra_connections: bool,
    pub lease: f64,
    pub store_timeout: f64,
    /// Whether requests wait for longer than `store_timeout` by design.
    pub allows_store_errors: bool,
    /// The most requests that the first process may make per round trip, on average.
    pub max_requests_per_round_trip: Option<u32>,
    /// How long the test waits for the events of one phase.
    pub max_wait: Duration,
}

impl Condition {
    /// Returns a condition in which all processes have the same traffic.
    pub fn new(round_trips_ms: &[u64], traffic: &[Traffic], end: End) -> Self {
        Self::of(round_trips_ms.iter().map(|millis| Process::new(*millis, traffic)).collect(), end)
    }

    pub fn of(processes: Vec<Process>, end: End) -> Self {
        Self {
            processes,
            first_lead: None,
            disturbances: Vec::new(),
            end,
            has_slow_disk: false,
            max_connections: 8,
            allows_extra_connections: false,
            lease: 30.0,
            // A loaded machine could exceed the default, and most conditions don't depend on it.
            store_timeout: 30.0,
            allows_store_errors: false,
            max_requests_per_round_trip: None,
            max_wait: Duration::from_secs(600),
        }
    }

    /// Returns whether the condition would disturb other tests on the same server.
    pub fn needs_own_server(&self) -> bool {
        let is_script = |disturbance| matches!(disturbance, &Disturbance::Script(_));
        self.has_slow_disk || self.disturbances.iter().any(is_script)
    }
}

pub struct Process {
    /// The delay of each reply from a server. It does not apply to SQLite.
    pub round_trip: Duration,
    pub traffic: Vec<Traffic>,
    /// A suffix for the table's scope, with which a control separates the processes.
    pub scope: &'static str,
}

impl Process {
    pub fn new(round_trip_ms: u64, traffic: &[Traffic]) -> Self {
        let round_trip = Duration::from_millis(round_trip_ms);
        Self { round_trip, traffic: traffic.to_vec(), scope: "" }
    }
}

pub enum Disturbance {
    /// The replies to the next process that takes the lock are held back for this long.
    Stall(Duration),
    /// A shell script runs, with the server's `$PORT` or SQLite's `$FILE`.
    Script(String),
}

/// The events after which the traffic stops. A slow machine therefore tests as much as a fast one.
pub enum End {
    /// This many calls of the kind have happened one after another.
    Calls(Kind, usize),
    /// This many executions of the kind have happened one after another.
    Executions(Kind, usize),
    /// All these checks have failed.
    Faults(&'static [Check]),
}

/// Defines the tests `CONDITION::STORE::python` and `CONDITION::STORE::rust`. The condition is a
/// function that takes the store's name.
macro_rules! histories {
    ($condition:ident: $($store:ident),+) => {
        mod $condition {$(
            mod $store {
                use $crate::worker::Language;

                fn test(language: Language) {
                    let store = stringify!($store);
                    let condition = super::super::$condition(store);
                    $crate::history::test(stringify!($condition), &condition, store, language);
                }

                #[test]
                fn python() {
                    test(Language::Python);
                }

                #[test]
                fn rust() {
                    test(Language::Rust);
                }
            }
        )+}
    };
}
pub(crate) use histories;
