//! `inspect` lists the jobs of a store, including those whose records lack the optional members.

use std::time::{Duration, Instant};

use onceflight::Response;
use onceflight::store::{self, Claim, Claimed, Held, RecordKey, Settled, Token};
use serde_json::{Value, json};

use crate::harness::{GATED, Site, wait_until};

/// Returns the state and the exit code with which a job is listed.
pub fn last_run_of(site: &Site, key: &str) -> Option<(String, Option<i64>)> {
    // The servers also hold the jobs of other tests.
    let listed = site.shell("$PROGRAM inspect --json --max 10000");
    let jobs: Vec<Value> = serde_json::from_str(&listed.out).expect(&listed.err);
    let job = jobs.iter().find(|job| job["key"] == key)?;
    Some((job["state"].as_str().unwrap().into(), job["exit_code"].as_i64()))
}

fn jobs(site: &Site) -> Value {
    serde_json::from_str(&site.shell("$PROGRAM inspect --json").out).unwrap()
}

#[test]
fn jobs_are_listed_with_state_exit_code_host_and_times() {
    let site = Site::shared();
    site.run("--key report", "true").assert_exit(0, "");
    site.run("--key backup --no-capture", "exit 77").assert_exit(77, "");
    let _running = site.leader("a", "--key sync", GATED);
    wait_until("the checkpoint", || jobs(&site)[2]["host"].is_string());

    let (jobs, host) = (jobs(&site), site.shell("uname -n").out);
    let time = |job: usize, name: &str| jobs[job][name].as_str().unwrap();
    assert!(time(0, "started").starts_with("20") && time(0, "started") <= time(0, "ended"));
    assert_eq!((&jobs[0]["exit_code"], &jobs[2]["exit_code"]), (&json!(77), &Value::Null));
    let expected = [
        ["backup", "completed", "77", host.trim(), time(0, "started"), time(0, "ended")],
        ["report", "completed", "0", host.trim(), time(1, "started"), time(1, "ended")],
        ["sync", "in progress", "-", host.trim(), time(2, "started"), "-"],
    ];
    let expected = expected.map(|row| row.join("\t") + "\n").concat();
    site.shell("env -u ONCEFLIGHT_STORE $PROGRAM inspect --store sqlite:jobs.db")
        .assert_exit(0, &expected);

    let terminal = site.in_terminal("$PROGRAM inspect").end().out;
    assert!(terminal.starts_with("KEY     STATE        EXIT  HOST"), "{terminal}");
    let one = site.shell("$PROGRAM inspect --key report --json").out;
    assert_eq!(serde_json::from_str::<Value>(&one).unwrap(), json!([jobs[1]]));
    site.shell("$PROGRAM inspect --key other --json").assert_exit(1, "[]\n");
    site.shell("$PROGRAM inspect --scope shop --json")
        .assert_exit(2, "")
        .assert_stderr("only jobs");
}

/// Stores a successful response in the site's `jobs.db`. `data` receives the record's epoch.
pub fn store_record(site: &Site, scope: &str, key: &str, data: impl FnOnce(u64) -> Vec<u8>) {
    let store = store::open(&format!("sqlite:{}", site.dir.join("jobs.db").display())).unwrap();
    let key = RecordKey::new(scope, key).unwrap();
    let hour = Duration::from_secs(3600);
    let claim = Claim {
        token: Token::draw().unwrap(),
        fingerprint: None,
        lease: Some(hour),
        keep: Some(hour),
        take_over: false,
        watch: false,
        following: None,
    };
    let deadline = Instant::now() + hour;
    let Ok(Claimed::Lead(grant)) = store.claim(&key, &claim, deadline) else { panic!("no lead") };
    let held = Held { token: claim.token, epoch: grant.epoch };
    let response = Response::new(0, &data(grant.epoch));
    assert_eq!(store.complete(&key, held, &response, hour, deadline).unwrap(), Settled::Done);
}

/// Stores a successful result without an end time, output length, capture flag, command hash or
/// record of the last run. Each chunk of stdout is given with its offset.
fn store_minimal_result(site: &Site, key: &str, chunks: &[(u64, &str)]) {
    store_record(site, "onceflight-run", key, |epoch| {
        let run = json!({
            "asked": 1_767_225_600, "at_most_once": false, "epoch": epoch, "host": "anna",
            "id": format!("{epoch:032x}"), "process": 7, "run": 1, "since": 1_767_225_600,
        });
        let mut data = format!("{run}\n").into_bytes();
        for (offset, text) in chunks {
            let len = u32::try_from(text.len()).unwrap();
            data.extend(
                [&[1][..], &offset.to_le_bytes(), &len.to_le_bytes(), text.as_bytes()].concat(),
            );
        }
        data
    });
}

#[test]
fn results_of_the_previous_release_are_listed_and_replayed() {
    let site = Site::shared();
    store_minimal_result(&site, "whole", &[(0, "report\n")]);
    let row = "whole\tcompleted\t0\tanna\t2026-01-01T00:00:00Z\t-\n";
    site.shell("$PROGRAM inspect").assert_exit(0, row);
    site.run("--key whole --ttl 1d", "echo again").assert_exit(0, "report\n").assert_no_stderr();
    // The age of this result is unknown, so a shorter TTL does not replace it.
    site.run("--key whole --ttl 0", "echo again").assert_exit(0, "report\n");
    site.run("--key whole --ttl 0 --anew", "exit 3").assert_exit(3, "");
    assert_eq!(last_run_of(&site, "whole"), Some(("completed".into(), Some(3))));

    store_minimal_result(&site, "shortened", &[(0, "first\n"), (100, "last\n")]);
    site.run("--key shortened --ttl 1d", "echo again")
        .assert_exit(125, "first\nlast\n")
        .assert_stderr("truncated");
}
