//! Benchmarks onceflight against its peers. See `--help` for usage and README.md for the method.

mod baselines;
mod bursts;
mod calls;
mod contestant;
mod cycle;
mod delay;
mod equal_terms;
mod eviction;
mod executor;
mod full_table;
mod growth;
mod guard;
mod heap;
mod hit_ratio;
mod idle;
mod indirect;
mod keys;
mod library;
mod load;
mod machine;
mod memory;
mod peers;
mod plan;
mod replay;
mod report;
mod rounds;
mod stampede;
#[cfg(feature = "store")]
mod store;
mod threads;
mod workers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lexopt::{Arg, ValueExt};

use plan::Plan;
use report::Report;

#[global_allocator]
static HEAP: heap::Counting = heap::Counting;

const HELP: &str = "\
bench [--rounds N] [--quick] [--json FILE] [--traces FOLDER] BENCHMARK...

Measures onceflight and its peers in interleaved rounds. The benchmarks are:
  stampede      backend calls and latency when up to 512 threads request one key
  cycle         begin and complete without caching, on one thread, with 16- and 64-byte keys
  threads       begin and complete on 1, 2 and 4 threads
  replay        replays of 1,000 cached results
  calls         hits and misses of run, run_async and run_async_scoped, and hits of get
  hit-ratio     the hit ratio of a full table, with Zipf-distributed keys
  revisits      the hit ratio of recent results in a small table that also has popular ones
  traces        the hit ratio of a full table, on the traces of --traces
  full-miss     misses in a full table, each of which evicts a result
  stale-hit     replays of fresh results, with and without stale_for
  hot-key       replays of a single key on two threads
  bursts        the slowest bursts of hits on a single key while the cores are busy
  delay         the time from the end of the work until a follower returns, on idle and busy cores
  memory        heap bytes per cached result and per key in flight
  growth        new keys and replays with a thousand to a million cached results
  idle          CPU time of an idle table with 10 million keys and one expiry per second
  eviction      the slowest insertion while a 16 MiB result enters a full table
  all           all of the above, and the store benchmarks if they are built
  guard         the ratios to peers that guard.sh compares with the previous release

With --features stores:
  leader        latency of new keys and replays in each store, against bare statements
  follower      latency until a follower in another process receives the result

Options:
  --rounds N    the number of quiet rounds per benchmark (default: 9)
  --quick       shorter measurements with fewer keys; noisy rounds are reported too
  --json FILE   appends one JSON line per measurement
  --traces FOLDER  reads traces from the folder's *.u32 files, arrays of little-endian keys
";

type Benchmark = fn(&Plan, &mut Report);

const BENCHMARKS: &[(&str, Benchmark)] = &[
    ("stampede", stampede::run),
    ("cycle", cycle::run),
    ("threads", threads::run),
    ("replay", replay::hot),
    ("calls", calls::run),
    ("hit-ratio", hit_ratio::zipf),
    ("revisits", hit_ratio::revisits),
    ("traces", hit_ratio::traces),
    ("full-miss", full_table::run),
    ("stale-hit", replay::with_stale_for),
    ("hot-key", replay::single_key),
    ("bursts", bursts::run),
    ("delay", delay::run),
    ("memory", memory::run),
    ("growth", growth::run),
    ("idle", idle::run),
    ("eviction", eviction::run),
    #[cfg(feature = "store")]
    ("leader", store::leader),
    #[cfg(feature = "store")]
    ("follower", store::follower),
];

fn main() -> ExitCode {
    match parse().and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("onceflight-bench: {error}");
            ExitCode::from(2)
        }
    }
}

struct Options {
    plan: Plan,
    json: Option<String>,
    benchmarks: Vec<Benchmark>,
    guard: bool,
}

fn parse() -> Result<Options, lexopt::Error> {
    let mut options = Options {
        plan: Plan { rounds: 0, quick: false, traces: Vec::new() },
        json: None,
        benchmarks: Vec::new(),
        guard: false,
    };
    let mut parser = lexopt::Parser::from_env();
    while let Some(arg) = parser.next()? {
        match arg {
            Arg::Long("rounds") => options.plan.rounds = parser.value()?.parse()?,
            Arg::Long("quick") => options.plan.quick = true,
            Arg::Long("json") => options.json = Some(parser.value()?.string()?),
            Arg::Long("traces") => {
                let folder = PathBuf::from(parser.value()?);
                options.plan.traces = hit_ratio::read_traces(&folder)
                    .map_err(|error| format!("{}: {error}", folder.display()))?;
            }
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                std::process::exit(0);
            }
            Arg::Value(name) if name == "guard" => options.guard = true,
            // Internal: the child process of `follower`.
            #[cfg(feature = "store")]
            Arg::Value(name) if name == "follow" => {
                store::follow(&parser.value()?.string()?);
                std::process::exit(0);
            }
            Arg::Value(name) if name == "all" => {
                options.benchmarks.extend(BENCHMARKS.iter().map(|(_, benchmark)| benchmark))
            }
            Arg::Value(name) => {
                let known = BENCHMARKS.iter().find(|(known, _)| name == *known);
                let (_, benchmark) = known.ok_or_else(|| format!("unknown benchmark: {name:?}"))?;
                options.benchmarks.push(*benchmark);
            }
            _ => return Err(arg.unexpected()),
        }
    }
    if options.benchmarks.is_empty() && !options.guard {
        return Err("no benchmark was named; see --help".into());
    }
    if options.plan.rounds == 0 {
        options.plan.rounds = if options.plan.quick { 3 } else { 9 };
    }
    Ok(options)
}

fn run(options: Options) -> Result<(), lexopt::Error> {
    let mut report = Report::new(options.json.as_deref(), options.plan.quick)
        .map_err(|error| format!("{}: {error}", options.json.unwrap_or_default()))?;
    machine::cores();
    start_timers();
    for benchmark in options.benchmarks {
        benchmark(&options.plan, &mut report);
    }
    if options.guard {
        guard::run(&options.plan);
    }
    Ok(())
}

/// The library's background threads start with its first timer and inherit the CPU affinity of the
/// thread that sets it. Start them here, before any thread is pinned.
fn start_timers() {
    let table: onceflight::DedupTable<u8, u8> =
        onceflight::DedupTable::builder().completed_ttl(Duration::from_secs(1)).build();
    table.run(&1, || 1).expect("run");
}
