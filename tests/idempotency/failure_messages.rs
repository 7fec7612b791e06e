//! The failure message that an attempt leaves for the next one.

use std::time::Duration;

use onceflight::ErrorKind;
use onceflight::store::MemoryStore;

use crate::support::*;

const TEXT: &str = "no answer from the bank \u{20ac}";

#[test]
fn next_attempt_reads_the_last_failure() {
    for settle in ["abandon", "drop", "abandon_with", "cancel", "complete_for zero"] {
        let [one, two] = processes(default_options);
        let lead = one.begin("k").lead();
        assert_eq!(lead.last_failure().unwrap(), None);
        lead.set_failure(TEXT).unwrap();
        assert_eq!(lead.last_failure().unwrap(), None, "its own, and not settled yet");
        match settle {
            "abandon" => lead.abandon().unwrap(),
            "drop" => drop(lead),
            "abandon_with" => lead.abandon_with(response(500)).unwrap(),
            "cancel" => lead.cancel().unwrap(),
            _ => lead.complete_for(response(500), Duration::ZERO).unwrap(),
        }
        assert_eq!(two.last_failure("k").unwrap().unwrap(), TEXT, "{settle}");
        assert_eq!(two.begin("k").lead().last_failure().unwrap().unwrap(), TEXT, "{settle}");
        assert_eq!(two.last_failure("another").unwrap(), None);
        one.evict("k").unwrap();
        assert_eq!(two.last_failure("k").unwrap(), None);
    }
}

#[test]
fn message_is_retained_while_its_key_is_blocked() {
    let [one, two] = processes(|table| table.at_most_once().ttl(SHORT));
    let lead = one.begin("k").lead();
    lead.set_failure(TEXT).unwrap();
    lead.abandon().unwrap();
    let at_that_time = one.begin("another").lead();
    at_that_time.complete(response(1)).unwrap();
    wait_until("a day later", || two.look_up("another").unwrap().is_none());
    assert_eq!(two.last_failure("k").unwrap().as_deref(), Some(TEXT));
    // Once the outcome is decided, the message expires too.
    two.request("k").recover().begin().lead().complete(response(1)).unwrap();
    wait_until("another day later", || one.last_failure("k").unwrap().is_none());
}

#[test]
fn leader_of_an_evicted_key_leaves_no_message() {
    for settle in ["abandon", "drop", "complete_for zero"] {
        let [one, two] = processes(|table| table.lease(LONG));
        let lead = one.begin("k").lead();
        two.evict("k").unwrap();
        lead.set_failure(TEXT).unwrap();
        match settle {
            "abandon" => lead.abandon().unwrap(),
            "drop" => drop(lead),
            _ => {
                assert_eq!(
                    kind(lead.complete_for(response(500), Duration::ZERO)),
                    ErrorKind::Stale
                );
            }
        }
        assert_eq!(two.last_failure("k").unwrap(), None, "{settle}");
    }
}

#[test]
fn long_message_is_truncated_at_a_character_boundary() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    lead.set_failure(&"\u{20ac}".repeat(2000)).unwrap();
    lead.abandon().unwrap();
    assert_eq!(one.last_failure("k").unwrap().unwrap(), "\u{20ac}".repeat(1365));
}

#[test]
fn lead_settles_although_a_full_store_rejects_the_message() {
    let one = Process::new(&MemoryStore::bounded(16 << 10), default_options);
    let [completes, abandons, cancels] = ["a", "b", "c"].map(|key| one.begin(key).lead());
    let full = (0..).find_map(|key: u32| one.run(key.to_string(), || response(1)).err());
    assert_eq!(Some(ErrorKind::Overloaded), full.map(|error| error.kind()));
    for lead in [&completes, &abandons, &cancels] {
        lead.set_failure(TEXT).unwrap();
    }
    completes.complete(response(1)).unwrap();
    abandons.abandon().unwrap();
    cancels.cancel().unwrap();
}
