//! Logging of long waits. Tests identify their own log messages by thread name.
#![cfg(target_os = "linux")]

use std::sync::Barrier;
use std::thread;

use crate::logs::{self, lines_with, on_thread};
use crate::support::*;

fn table() -> Table {
    logs::start();
    Table::builder().log_wait_after(SHORT).build()
}

fn wait_for_lines(count: usize, text: &str) {
    wait_until(text, || lines_with(text).len() >= count);
}

#[test]
fn long_wait_is_logged_with_leader_thread() {
    let (table, leads) = (table(), Barrier::new(2));
    thread::scope(|scope| {
        scope.spawn(|| {
            leads.wait();
            assert_eq!(table.begin("a secret").shared(), 7);
        });
        on_thread("slow-run", || {
            let work = || {
                leads.wait();
                wait_for_lines(1, "slow-run");
                7
            };
            table.run("a secret", work).unwrap();
        });
    });
    let line = &lines_with("slow-run")[0];
    assert!(
        line.starts_with("onceflight: a caller has waited ") && !line.contains("secret"),
        "{line}"
    );
    assert!(line.contains("(attempt 1); callers that wait: 1; "), "{line}");
}

#[test]
fn each_lead_is_logged_once_though_no_thread_blocks() {
    let table = table();
    on_thread("slow-begin", || {
        let lead = table.begin("k").lead();
        let [first, _second] = [(); 2].map(|()| follower(table.try_begin("k")));
        wait_for_lines(1, "slow-begin");
        // The table has to check all waits again to find this one.
        on_thread("slow-other", || {
            let _waits = (table.begin("other").lead(), follower(table.try_begin("other")));
            wait_for_lines(1, "slow-other");
        });
        assert_eq!(lines_with("slow-begin").len(), 1);
        lead.cancel().unwrap();
        on_thread("slow-next", || {
            let _successor = first.wait().lead();
            wait_for_lines(1, "slow-next");
        });
        assert!(lines_with("slow-next")[0].contains("(attempt 2)"));
    });
}

#[test]
fn logging_resumes_after_idle_period() {
    let table = table();
    on_thread("slow-again", || {
        for count in 1..=3 {
            let lead = table.begin("k").lead();
            let waiting = follower(table.try_begin("k"));
            wait_for_lines(count, "slow-again");
            lead.complete(7).unwrap();
            drop(waiting);
            pass(SHORT * 3);
        }
    });
}

#[test]
fn lead_of_exited_thread_is_not_attributed_to_new_thread() {
    let (table, mut lead) = (table(), None);
    on_thread("gone", || lead = Some(table.begin("k").lead()));
    on_thread("innocent", || {
        let _waiting = follower(table.try_begin("k"));
        wait_for_lines(1, "is led from a thread that has ended");
    });
}

#[test]
fn short_wait_is_not_logged() {
    let (quick, patient) = (table(), Table::builder().log_wait_after(LONG).build());
    on_thread("in-time", || {
        let _waits = (patient.begin("k").lead(), follower(patient.try_begin("k")));
        let _nobody_follows = quick.begin("alone").lead();
        on_thread("slow-beside", || {
            let _waits = (quick.begin("k").lead(), follower(quick.try_begin("k")));
            wait_for_lines(1, "slow-beside");
        });
        assert_eq!(lines_with("in-time"), [""; 0]);
    });
}
