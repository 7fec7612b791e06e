//! The job list shows the last run of a job whose result is not cached.

use std::time::{Duration, Instant};

use onceflight::store::{self, RecordKey};
use serde_json::json;

use crate::harness::{GATED, Site, wait_until};
use crate::inspect::{last_run_of, store_record};

const SCOPE: &str = "onceflight-run: last";
const DAY: Duration = Duration::from_hours(24);

fn read(site: &Site, scope: &str, key: &str) -> Option<store::Record> {
    let store = store::open(site.store.as_ref().unwrap()).unwrap();
    store.read(&RecordKey::new(scope, key).unwrap(), Instant::now() + DAY).unwrap()
}

#[test]
fn every_outcome_is_listed() {
    let site = Site::new();
    for (flags, job, state, code) in [
        ("--ttl 0", "true", "completed", 0),
        ("--retry-failed", "exit 3", "completed", 3),
        ("--time-limit 100ms", "gate", "completed", 124),
        ("", "kill -KILL $$", "completed", 137),
        ("", "kill -TERM $PPID; gate", "cancelled", 143),
    ] {
        site.run(&format!("--key k {flags}"), job);
        assert_eq!(last_run_of(&site, "k"), Some((state.into(), Some(code))), "{flags} {job}");
    }
    site.shell("$PROGRAM run --key k ./missing").assert_exit(127, "");
    assert_eq!(last_run_of(&site, "k"), Some(("cancelled".into(), Some(127))));

    let running = site.leader("a", "--key k", GATED);
    assert_eq!(last_run_of(&site, "k"), Some(("in progress".into(), None)));
    running.kill();
}

#[test]
fn last_run_is_kept_for_a_week_without_output_until_it_is_evicted() {
    for name in ["POSTGRES", "MYSQL", "REDIS", "REDIS_CLUSTER"] {
        let site = Site::over_server(name);
        let key = site.dir.display().to_string();
        for code in [1, 2] {
            site.run(&format!("--key {key} --ttl 0"), &format!("echo sesame; exit {code}"));
            assert_eq!(last_run_of(&site, &key), Some(("completed".into(), Some(code))), "{name}");
        }
        let record = read(&site, SCOPE, &key).unwrap();
        assert!((DAY * 6..=DAY * 7).contains(&record.expires_in.unwrap()), "{name}");
        assert!(!String::from_utf8_lossy(record.response.unwrap().data()).contains("sesame"));

        site.shell(&format!("$PROGRAM inspect --key {key}")).assert_exit(1, "");
        site.shell(&format!("$PROGRAM inspect --key {key} --json")).assert_exit(1, "[]\n");
        site.shell(&format!("$PROGRAM evict --key {key}")).assert_exit(0, "evicted\n");
        assert_eq!(last_run_of(&site, &key), None, "{name}");
    }
}

#[test]
fn lost_run_is_kept_for_a_week_and_hides_the_earlier_success() {
    let site = Site::over_server("POSTGRES");
    let key = site.dir.display().to_string();
    let flags = format!("--key {key} --ttl 0 --lease 1s");
    site.run(&flags, "true").assert_exit(0, "");
    site.leader("a", &flags, GATED).kill();
    wait_until("the lease", || last_run_of(&site, &key) == Some(("lost".into(), None)));
    assert!(read(&site, "onceflight-run", &key).unwrap().expires_in.unwrap() > DAY * 6);
}

#[test]
fn each_keyed_job_is_listed_once_and_max_counts_jobs() {
    let site = Site::shared();
    for flags in ["--key a", "--key b", "--key c --ttl 0", ""] {
        site.run(flags, "true").assert_exit(0, "");
    }
    site.shell("$PROGRAM inspect --max 3 | cut -f1").assert_exit(0, "a\nb\nc\n").assert_no_stderr();
    site.shell("$PROGRAM inspect --max 2 | cut -f1")
        .assert_exit(0, "a\nb\n")
        .assert_stderr("--max");
    site.shell("$PROGRAM evict --scope onceflight-run --all").assert_exit(0, "2 evicted\n");
    site.shell("$PROGRAM inspect").assert_exit(1, "");
}

#[test]
fn failure_to_record_the_last_run_does_not_affect_the_job() {
    let site = Site::shared();
    site.run("--key other", "true").assert_exit(0, "");
    let database = rusqlite::Connection::open(site.dir.join("jobs.db")).unwrap();
    let trigger = format!(
        "CREATE TRIGGER reject BEFORE INSERT ON onceflight_records
         WHEN NEW.scope = CAST('{SCOPE}' AS BLOB) BEGIN SELECT RAISE(ABORT, 'rejected'); END"
    );
    database.execute_batch(&trigger).unwrap();
    site.run("--key k", "echo $run").assert_exit(0, "2\n").assert_no_stderr();
    site.run("--key k", "echo $run").assert_exit(0, "2\n");
    site.run("--key k --anew --verbose", "echo $run")
        .assert_exit(0, "3\n")
        .assert_stderr("could not be added to the job list");
}

#[test]
fn memcached_records_no_last_run() {
    let site = Site::over_server("MEMCACHED");
    let key = site.dir.display().to_string();
    site.run(&format!("--key {key}"), "true").assert_exit(0, "").assert_no_stderr();
    assert!(read(&site, "onceflight-run", &key).is_some());
    assert!(read(&site, SCOPE, &key).is_none());
    site.shell(&format!("$PROGRAM evict --key {key}")).assert_exit(0, "evicted\n");
}

#[test]
fn stored_format_is_stable_and_may_gain_members() {
    let site = Site::shared();
    let object = json!({
        "last_run": 1, "cancelled": true, "host": "anna", "since": 1_767_225_600,
        "ended": 1_767_225_660, "later_member": 7,
    });
    store_record(&site, SCOPE, "sync", |_| object.to_string().into());
    let row = "sync\tcancelled\t0\tanna\t2026-01-01T00:00:00Z\t2026-01-01T00:01:00Z\n";
    site.shell("$PROGRAM inspect").assert_exit(0, row);
}
