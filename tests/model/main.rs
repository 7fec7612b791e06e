//! Checks random concurrent use of the whole table API against a model.
//!
//! | file | responsibility |
//! |-|-|
//! | `workload.rs` | draws operations and options from a seed, and runs them on several threads |
//! | `tables.rs` | gives the in-memory table and the store-backed table one interface |
//! | `history.rs` | the record of all calls and all work, on one logical clock |
//! | `rules.rs` | the model: which replies a history allows |
//! | `faults.rs` | planted faults, each of which the model must find |
//!
//! A seed fixes each thread's operations, but not their interleaving. No rule depends on elapsed
//! time. `ONCEFLIGHT_HISTORIES` sets the number of seeds, and `ONCEFLIGHT_SEED` the first one.

mod faults;
mod history;
mod rules;
mod tables;
mod workload;

use tables::Subject;

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |number| number.parse().expect("a number"))
}

fn check_histories(subject: fn(u64) -> Subject) {
    let first = number("ONCEFLIGHT_SEED", 0);
    for seed in first..first + number("ONCEFLIGHT_HISTORIES", 40) {
        if let Some(violation) = rules::check(&workload::run(subject(seed), seed)).first() {
            panic!("ONCEFLIGHT_SEED={seed}: {violation}");
        }
    }
}

#[test]
fn in_memory_table_conforms() {
    check_histories(Subject::in_memory);
}

#[cfg(feature = "store")]
#[test]
fn tables_over_memory_store_conform() {
    check_histories(Subject::over_memory_store);
}

/// Unlike `MemoryStore`, SQLite implements the batch operations and is called on worker threads.
#[cfg(feature = "sqlite")]
#[test]
fn tables_over_sqlite_conform() {
    let directory = std::env::temp_dir().join(format!("onceflight-model-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let first = number("ONCEFLIGHT_SEED", 0);
    for seed in first..first + number("ONCEFLIGHT_HISTORIES", 40).div_ceil(10) {
        let url = format!("sqlite:{}/{seed}.db", directory.display());
        let subject = Subject::over(&onceflight::store::open(&url).unwrap(), seed);
        if let Some(violation) = rules::check(&workload::run(subject, seed)).first() {
            panic!("ONCEFLIGHT_SEED={seed}: {violation}");
        }
    }
    std::fs::remove_dir_all(directory).unwrap();
}
