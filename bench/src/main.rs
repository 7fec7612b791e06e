//! Benchmarks onceflight against its peers. See `--help` for usage and README.md for the method.

mod contestant;
mod count;
mod cycle;
mod expiry;
mod floors;
mod growth;
mod guard;
mod heap;
mod indirect;
mod keys;
mod load;
mod machine;
mod memory;
mod misses;
mod ours;
mod peers;
mod plan;
mod replay;
mod report;
mod rounds;
mod session;
#[cfg(feature = "store")]
mod store;
mod threads;
mod wake;
mod workers;

use std::process::ExitCode;
use std::time::Duration;

use lexopt::{Arg, ValueExt};

use plan::Plan;
use report::Report;

#[global_allocator]
static HEAP: heap::Counting = heap::Counting;

const HELP: &str = "\
onceflight-bench [--rounds N] [--quick] [--huge] [--record] [--json FILE] WORK...

Measures onceflight and its peers in interleaved rounds. WORK is any of
  cycle    begin and complete without caching: one thread, 16- and 64-byte keys
  threads  the same on 1, 2 and 4 threads
  replay   cached results: 1,000 hot keys; zipf over 10^6; by size through C
  wake     from complete to the last of 64, 512 and 4096 followers
  load     64 threads, zipf over 10,000 keys, 50 us of work
  memory   bytes per completed entry and per key in flight
  growth   10^3 to 10^6 keys held
  misses   cache misses per request with 10^5 cached keys (with valgrind)
  expiry   the longest begin while 10^6 expire
  count    allocations and instructions per cycle (with valgrind)
  session  a write with and without sessions; their memory; snapshots
  store    flights, replays and followers over stores (built with --features stores)
  leader   a flight over each store against the bare statements, in under a minute (--features stores)
  all      all of them
  guard    a few ratios against ratios.txt; fails if one is 15 % worse on three tries

  --rounds N   number of undisturbed rounds per benchmark (9)
  --quick      short measurements of fewer keys
  --huge       growth to 10^7 keys: some 10 GB of memory
  --record     with guard, rewrites ratios.txt
  --json FILE  appends one line per measurement, for plot.py
";

type Work = fn(&Plan, &mut Report);

const WORKS: &[(&str, Work)] = &[
    ("cycle", cycle::run),
    ("threads", threads::run),
    ("replay", replay::run),
    ("wake", wake::run),
    ("load", load::run),
    ("memory", memory::run),
    ("growth", growth::run),
    ("misses", misses::run),
    ("expiry", expiry::run),
    ("count", count::run),
    ("session", session::run),
    #[cfg(feature = "store")]
    ("store", store::run),
    #[cfg(feature = "store")]
    ("leader", store::leader),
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
    works: Vec<Work>,
    guard: bool,
    record: bool,
}

fn parse() -> Result<Options, lexopt::Error> {
    let mut options = Options {
        plan: Plan { rounds: 0, quick: false, huge: false },
        json: None,
        works: Vec::new(),
        guard: false,
        record: false,
    };
    let mut parser = lexopt::Parser::from_env();
    while let Some(arg) = parser.next()? {
        match arg {
            Arg::Long("rounds") => options.plan.rounds = parser.value()?.parse()?,
            Arg::Long("quick") => options.plan.quick = true,
            Arg::Long("huge") => options.plan.huge = true,
            Arg::Long("json") => options.json = Some(parser.value()?.string()?),
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                std::process::exit(0);
            }
            Arg::Value(name) if name == "guard" => options.guard = true,
            Arg::Long("record") => options.record = true,
            // Internal: the child process that `count` runs under callgrind.
            Arg::Value(name) if name == "spin" => {
                let (name, size) = (parser.value()?.string()?, parser.value()?.string()?);
                count::spin(&name, &size, parser.value()?.parse()?)?;
                std::process::exit(0);
            }
            // Internal: the child process that `misses` runs under callgrind.
            Arg::Value(name) if name == "touch" => {
                misses::touch(&parser.value()?.string()?)?;
                std::process::exit(0);
            }
            // Internal: the child process of `memory`.
            Arg::Value(name) if name == "resident" => {
                let name = parser.value()?.string()?;
                memory::resident(&name, parser.value()?.parse()?)?;
                std::process::exit(0);
            }
            // Internal: the child process of `store`.
            #[cfg(feature = "store")]
            Arg::Value(name) if name == "follow" => {
                store::follow(&parser.value()?.string()?);
                std::process::exit(0);
            }
            Arg::Value(name) if name == "all" => {
                options.works.extend(WORKS.iter().map(|(_, work)| work))
            }
            Arg::Value(name) => {
                let known = WORKS.iter().find(|(known, _)| name == *known);
                let (_, work) = known.ok_or_else(|| format!("no such work: {name:?}"))?;
                options.works.push(*work);
            }
            _ => return Err(arg.unexpected()),
        }
    }
    if options.works.is_empty() && !options.guard {
        return Err("no benchmark was named; see --help".into());
    }
    if options.plan.rounds == 0 {
        options.plan.rounds = if options.plan.quick { 3 } else { 9 };
    }
    Ok(options)
}

fn run(options: Options) -> Result<(), lexopt::Error> {
    let mut report = Report::new(options.json.as_deref())
        .map_err(|error| format!("{}: {error}", options.json.unwrap_or_default()))?;
    machine::cores();
    start_timers();
    report.fact("machine", &machine::name());
    for work in options.works {
        work(&options.plan, &mut report);
    }
    if options.guard {
        guard::run(&options.plan, options.record)?;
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
