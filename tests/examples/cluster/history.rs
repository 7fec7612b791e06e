//! The history of client calls, and its linearizability check against a key-value model.

use super::kv::{Op, status};
use super::linearizability::{Call, Model, linearizable};
use std::collections::{BTreeMap, BTreeSet};

/// A call on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Read,
    Update(Op),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    Value(Option<String>),
    /// The status and data of the response.
    Updated(i32, String),
}

/// The terminator of each list item.
pub const LIST_END: char = ';';

/// The calls in the order in which they began, with their keys. A call's ID is its index.
#[derive(Default)]
pub struct History {
    calls: Vec<(String, Call<Operation, Observed>)>,
    now: u64,
}

impl History {
    pub fn begin(&mut self, key: &str, op: Operation) -> usize {
        let begun = self.tick();
        self.calls.push((key.to_owned(), Call { op, begun, answered: None }));
        self.calls.len() - 1
    }

    pub fn answer(&mut self, call: usize, observed: Observed) {
        let now = self.tick();
        self.calls[call].1.answered = Some((now, observed));
    }

    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// Returns the number of calls without a response.
    pub fn pending(&self) -> u64 {
        self.calls.iter().filter(|(_, call)| call.answered.is_none()).count() as u64
    }

    /// Returns the number of calls on `key`.
    pub fn calls_on(&self, key: &str) -> usize {
        self.calls.iter().filter(|(name, _)| name == key).count()
    }

    /// Checks linearizability. Keys are independent, so each is checked separately.
    ///
    /// # Errors
    ///
    /// The calls on a key that has no valid linearization.
    pub fn check(&self) -> Result<(), String> {
        let mut keys = BTreeMap::<&str, Vec<_>>::new();
        for (key, call) in &self.calls {
            keys.entry(key).or_default().push(call.clone());
        }
        for (key, mut calls) in keys {
            merge_unobserved_values(&mut calls);
            if !linearizable::<Key>(&calls) {
                let calls: Vec<_> = calls.iter().map(|call| format!("  {call:?}")).collect();
                return Err(format!("{key}:\n{}", calls.join("\n")));
            }
        }
        Ok(())
    }

    /// Returns a unique, increasing timestamp.
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }
}

/// Replaces every value that no call observed with one placeholder. Such writes become
/// interchangeable, which shrinks the search.
fn merge_unobserved_values(calls: &mut [Call<Operation, Observed>]) {
    let mut seen = BTreeSet::new();
    for call in &*calls {
        if let Operation::Update(Op::Cas { from, .. }) = &call.op {
            seen.insert(from.clone());
        }
        if let Some((_, Observed::Value(Some(value)))) = &call.answered {
            seen.insert(value.clone());
        }
    }
    for call in calls {
        if let Operation::Update(Op::Write(to) | Op::Cas { to, .. }) = &mut call.op
            && !seen.contains(to)
        {
            "unseen".clone_into(to);
        }
    }
}

/// A model of one key, written independently of the store under test.
struct Key;

impl Model for Key {
    type State = Option<String>;
    type Op = Operation;
    type Answer = Observed;

    fn step(
        state: &Option<String>,
        operation: &Operation,
        observed: Option<&Observed>,
    ) -> Option<Option<String>> {
        let done = |data: String| Observed::Updated(status::OK, data);
        let failed = |code| (state.clone(), Observed::Updated(code, String::new()));
        let (after, answer) = match (operation, state) {
            (Operation::Read, value) => (value.clone(), Observed::Value(value.clone())),
            (Operation::Update(Op::Write(value)), _) => (Some(value.clone()), done(String::new())),
            (Operation::Update(Op::Cas { .. }), None) => failed(status::NO_SUCH_KEY),
            (Operation::Update(Op::Cas { from, to }), Some(old)) if from == old => {
                (Some(to.clone()), done(String::new()))
            }
            (Operation::Update(Op::Cas { .. }), _) => failed(status::PRECONDITION_FAILED),
            (Operation::Update(Op::Add(by)), old) => {
                let old = old.as_deref().unwrap_or("0").parse::<i64>().expect("a counter's key");
                let sum = (old + by).to_string();
                (Some(sum.clone()), done(sum))
            }
            (Operation::Update(Op::Append(more)), old) => {
                let whole = old.clone().unwrap_or_default() + more;
                (Some(whole.clone()), done(whole))
            }
        };
        observed.is_none_or(|observed| *observed == answer).then_some(after)
    }

    /// Clients append a unique item to a list and add a unique power of two to a sum, so both only
    /// grow. Other keys have values that look like neither.
    fn leads_to(state: &Option<String>, observed: &Observed) -> bool {
        let later = match observed {
            Observed::Value(value) => value.as_deref(),
            Observed::Updated(_, data) if data.is_empty() => return true,
            Observed::Updated(_, data) => Some(data.as_str()),
        };
        let Some(now) = state.as_deref() else { return true };
        let Some(later) = later else { return false };
        match (now.parse::<u64>(), later.parse::<u64>()) {
            (Ok(now), Ok(later)) => now & !later == 0,
            _ if now.ends_with(LIST_END) => later.starts_with(now),
            _ => true,
        }
    }
}
