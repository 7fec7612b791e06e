//! Shows that the model can fail: each fault is planted in a wrapper around a correct table.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use onceflight::{Role, Stats};
use parking_lot::Mutex;

use crate::history::{Id, LONG, LeadDetails, Operation, Reply, Request};
use crate::rules::{self, Rule};
use crate::tables::{Subject, Table, Worker};
use crate::workload;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The operation succeeds without an effect.
    Ignores(Operation),
    /// The options of each request are changed.
    Changes(fn(&mut Request)),
    BatchIsReversed,
    BatchSkipsTable,
    FailureDropsValue,
    /// A replay returns the first value that was ever replayed for the key.
    ReplaysFirstValue,
    FenceIsConstant,
    ForgetIfKeepsValue,
    ForgetIfDropsAnyValue,
}

struct Faulty {
    table: Box<dyn Table>,
    fault: Fault,
    first_values: Mutex<HashMap<&'static str, Id>>,
}

impl Table for Faulty {
    fn call(&self, operation: Operation, requests: &[Request], worker: &Worker) -> Vec<Reply> {
        let (mut requests, mut worker) = (requests.to_vec(), Arc::clone(worker));
        match self.fault {
            Fault::Ignores(ignored) if ignored == operation => return vec![Reply::Done],
            Fault::ForgetIfKeepsValue if matches!(operation, Operation::ForgetIf(_)) => {
                return vec![Reply::Done];
            }
            Fault::ForgetIfDropsAnyValue if matches!(operation, Operation::ForgetIf(_)) => {
                return self.table.call(Operation::Forget, &requests, &worker);
            }
            Fault::Changes(change) => requests.iter_mut().for_each(change),
            Fault::BatchIsReversed => requests.reverse(),
            Fault::BatchSkipsTable if operation == Operation::RunMany => {
                let led = |it: onceflight::Response| Reply::Value(it.status(), Role::Led);
                let run = |it| worker(it, None).map_or_else(Reply::Failure, led);
                return requests.iter().map(run).collect();
            }
            Fault::FenceIsConstant => {
                worker = Arc::new(move |request, lead| {
                    worker(request, lead.map(|lead| LeadDetails { fence: 1, ..lead }))
                });
            }
            _ => {}
        }
        let mut replies = self.table.call(operation, &requests, &worker);
        match (self.fault, &mut replies[0]) {
            (Fault::FailureDropsValue, Reply::Failure(_)) => {
                self.table.call(Operation::Forget, &requests, &worker);
            }
            (Fault::ReplaysFirstValue, Reply::Value(id, Role::Replayed)) => {
                *id = *self.first_values.lock().entry(requests[0].key).or_insert(*id);
            }
            _ => {}
        }
        replies
    }

    fn counters(&self) -> Stats {
        self.table.counters()
    }
}

const FAULTS: [(Fault, Rule); 11] = [
    (Fault::Ignores(Operation::Forget), Rule::InvalidationIsFinal),
    (Fault::Ignores(Operation::Clear), Rule::InvalidationIsFinal),
    (Fault::Ignores(Operation::Insert), Rule::FreshValueIsServed),
    (Fault::Ignores(Operation::Close), Rule::ErrorsHaveCauses),
    (Fault::Changes(|it| it.fingerprint = None), Rule::ValueHasSource),
    (
        Fault::Changes(|it| (it.ttl, it.renew_before) = (LONG, Duration::ZERO)),
        Rule::OptionsAreHonoured,
    ),
    (Fault::BatchIsReversed, Rule::ValueHasSource),
    (Fault::BatchSkipsTable, Rule::WorkIsExclusive),
    (Fault::FailureDropsValue, Rule::StaleValueIsServed),
    (Fault::ReplaysFirstValue, Rule::ValuesMoveForward),
    (Fault::FenceIsConstant, Rule::FencesIncrease),
];

/// The faults in features that only the in-memory table has.
const MEMORY_FAULTS: [(Fault, Rule); 3] = [
    (Fault::ForgetIfKeepsValue, Rule::InvalidationIsFinal),
    (Fault::ForgetIfDropsAnyValue, Rule::FreshValueIsServed),
    (Fault::Changes(|request| request.uses_ttl_hook = true), Rule::OptionsAreHonoured),
];

fn assert_faults_are_found(subject: fn(u64) -> Subject, faults: &[(Fault, Rule)]) {
    for &(fault, rule) in faults {
        let is_found = (0..1000).any(|seed| {
            let mut subject = subject(seed);
            let plant =
                |table| Box::new(Faulty { table, fault, first_values: Mutex::default() }) as _;
            subject.tables = subject.tables.into_iter().map(plant).collect();
            rules::check(&workload::run(subject, seed)).iter().any(|it| it.rule == rule)
        });
        assert!(is_found, "{rule:?} has missed {fault:?}");
    }
}

#[test]
fn planted_faults_are_found_in_memory() {
    assert_faults_are_found(Subject::in_memory, &FAULTS);
    assert_faults_are_found(Subject::in_memory, &MEMORY_FAULTS);
}

#[cfg(feature = "store")]
#[test]
fn planted_faults_are_found_over_memory_store() {
    assert_faults_are_found(Subject::over_memory_store, &FAULTS);
}
