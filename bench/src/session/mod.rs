//! The cost of sessions to a state machine: time, memory and snapshot pauses.

mod apply;
mod clients;
mod memory;
mod snapshot;

use crate::plan::Plan;
use crate::report::Report;

pub fn run(plan: &Plan, report: &mut Report) {
    apply::run(plan, report);
    memory::run(plan, report);
    snapshot::run(plan, report);
}
