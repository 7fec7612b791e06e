//! Leader election across processes, which are created by re-executing this test program.
//!
//! Only SQLite needs this, because the stores of one process share its connections. A server cannot
//! distinguish a handle from a process.

use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

use onceflight::store::{Claimed, Settled};

use crate::harness::*;

suite!(@sqlite, SQLITE, "sqlite": alone: one_of_many_processes_leads, killed_leader_is_taken_over);

const KEYS: usize = 40;

/// Runs this case in a child process with the role `child_role`. The child reports after `report:`.
fn start(world: &World, case: &str, child_role: &str) -> Child {
    let case = format!("processes::{}::{case}", world.backend.name);
    Command::new(env::current_exe().expect("this program"))
        .args([&*case, "--exact", "--nocapture", "--test-threads=1"])
        .env("ONCEFLIGHT_TEST_PART", child_role)
        .env("ONCEFLIGHT_TEST_PART_URL", &world.url)
        .env("ONCEFLIGHT_TEST_PART_SCOPE", String::from_utf8_lossy(&world.scope).as_ref())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a process")
}

/// In a child process, returns its role and the parent's store.
fn child_role(world: &World) -> Option<(String, World)> {
    let variable = |name: &str| env::var(name).ok();
    let url = variable("ONCEFLIGHT_TEST_PART_URL")?;
    let scope = variable("ONCEFLIGHT_TEST_PART_SCOPE")?.into_bytes();
    Some((variable("ONCEFLIGHT_TEST_PART")?, World::of(world.backend, url, scope)))
}

fn send_report(what: &str) {
    // The test harness captures `println`.
    writeln!(std::io::stdout(), "\nreport: {what}").expect("a pipe");
}

/// Reads the next report of a child process.
fn read_report(from: &mut impl BufRead) -> String {
    let mut lines = from.lines().map(|line| line.expect("text"));
    let line = lines.find_map(|line| line.strip_prefix("report: ").map(String::from));
    line.expect("a report from the child")
}

/// Four processes with four threads each claim the same keys in the same order.
fn one_of_many_processes_leads(world: &World) {
    const CASE: &str = "one_of_many_processes_leads";
    if let Some((_, world)) = child_role(world) {
        let stores = world.others(2);
        send_report("ready");
        std::io::stdin().read_exact(&mut [0]).expect("the signal to start");
        let led = concurrently(4, |number| {
            let claims = (0..KEYS)
                .map(|key| stores[number % 2].claim(&world.key(&key.to_string()), &claim()));
            claims.map(|claimed| matches!(claimed, Claimed::Lead(_))).collect::<Vec<_>>()
        });
        let sum = |key| led.iter().filter(|leads| leads[key]).count().to_string();
        return send_report(&(0..KEYS).map(sum).collect::<Vec<_>>().join(" "));
    }
    let mut children: Vec<_> = (0..4).map(|_| start(world, CASE, "claim")).collect();
    let mut outputs: Vec<_> = children
        .iter_mut()
        .map(|child| BufReader::new(child.stdout.take().expect("a pipe")))
        .collect();
    for output in &mut outputs {
        assert_eq!(read_report(output), "ready");
    }
    for child in &mut children {
        child.stdin.take().expect("a pipe").write_all(b"!").expect("it listens");
    }
    let mut leads = vec![0; KEYS];
    for output in &mut outputs {
        for (sum, report) in leads.iter_mut().zip(read_report(output).split(' ')) {
            *sum += report.parse::<usize>().expect("a number");
        }
    }
    for mut child in children {
        assert!(child.wait().expect("its end").success());
    }
    assert_eq!(leads, vec![1; KEYS]);
}

/// The lease of a killed leader expires, so its key does not stay blocked.
fn killed_leader_is_taken_over(world: &World) {
    const CASE: &str = "killed_leader_is_taken_over";
    let lease = onceflight::store::Claim { lease: Some(4 * SHORT), ..claim() };
    if let Some((_, world)) = child_role(world) {
        let led = world.store().lead(&world.key("k"), &lease);
        assert_eq!(world.store().checkpoint(&world.key("k"), led.held, b"half"), Settled::Done);
        send_report(&led.held.epoch.to_string());
        let _ = std::io::stdin().read_exact(&mut [0]); // Block until the parent kills this process.
        return;
    }
    let mut child = start(world, CASE, "lead");
    let epoch: u64 = read_report(&mut BufReader::new(child.stdout.take().expect("a pipe")))
        .parse()
        .expect("an epoch");
    child.kill().expect("it lives");
    child.wait().expect("its end");
    let claim = claim();
    let second = led(&claim, world.store().claim_after_lease(&world.key("k"), &claim));
    assert_eq!((second.grant.attempt, second.grant.taken_over), (2, true));
    assert_eq!(second.grant.checkpoint.as_deref(), Some(&b"half"[..]));
    assert!(second.held.epoch > epoch);
}
