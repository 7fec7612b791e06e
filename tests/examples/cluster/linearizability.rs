//! A linearizability checker: it tests whether each call could have taken effect at one instant
//! between its invocation and its response.
//!
//! This is the Wing and Gong search with Lowe's memoization. Any call invoked before the earliest
//! outstanding response may come next, and a set of calls that produced the same state is not
//! explored twice. A pending call, which never got a response, may have taken effect at any time
//! after its invocation, or never.
//!
//! Each pending call doubles the search space, so it is skipped if it would not change the state or
//! if an identical earlier one has not been used. A model can also prune states that contradict
//! later responses: for example, all later calls must see the current contents of an append-only
//! list.

use std::collections::HashSet;
use std::hash::Hash;

/// A sequential specification.
pub trait Model {
    type State: Clone + Default + Eq + Hash;
    type Op: PartialEq;
    type Answer;

    /// Returns the state after `op`, or `None` if `op` could not have produced `answer`. An
    /// `answer` of `None` matches any response.
    fn step(
        state: &Self::State,
        op: &Self::Op,
        answer: Option<&Self::Answer>,
    ) -> Option<Self::State>;

    /// Returns `false` if no sequence of calls can lead from the state to this response.
    fn leads_to(_state: &Self::State, _answer: &Self::Answer) -> bool {
        true
    }
}

/// One call. All timestamps come from one clock and are unique.
#[derive(Clone, Debug)]
pub struct Call<O, A> {
    pub op: O,
    pub begun: u64,
    /// The time and value of the response, or `None` if the call is still pending.
    pub answered: Option<(u64, A)>,
}

/// Returns `true` if some order of the calls explains all responses.
pub fn linearizable<M: Model>(calls: &[Call<M::Op, M::Answer>]) -> bool {
    let mut calls: Vec<_> = calls.iter().collect();
    calls.sort_unstable_by_key(|call| call.begun);
    let end = |call: &Call<_, _>| call.answered.as_ref().map_or(u64::MAX, |&(at, _)| at);

    let start = (Set::new(calls.len()), M::State::default());
    let mut tried = HashSet::from([start.clone()]);
    let mut open = vec![start];
    while let Some((happened, state)) = open.pop() {
        let remaining = || (0..calls.len()).filter(|&at| !happened.contains(at));
        let deadline = remaining().map(|at| end(calls[at])).min().unwrap_or(u64::MAX);
        if deadline == u64::MAX {
            return true;
        }
        // The stack is LIFO, so completed calls, which constrain the search most, are tried first.
        let next = || remaining().take_while(|&at| calls[at].begun < deadline);
        let is_pending = |at: &usize| calls[*at].answered.is_none();
        let duplicates_earlier = |at: usize| {
            remaining()
                .take_while(|&it| it < at)
                .any(|it| is_pending(&it) && calls[it].op == calls[at].op)
        };
        let pending = next().filter(|&at| is_pending(&at) && !duplicates_earlier(at));
        let completed = next().filter(|at| !is_pending(at));
        for at in pending.chain(completed) {
            let answer = calls[at].answered.as_ref().map(|(_, answer)| answer);
            let before = &state;
            let Some(state) = M::step(before, &calls[at].op, answer) else { continue };
            if is_pending(&at) && state == *before {
                continue;
            }
            let mut later = remaining().filter(|&later| later != at);
            let fits = |at: usize| {
                calls[at].answered.as_ref().is_none_or(|(_, answer)| M::leads_to(&state, answer))
            };
            if later.all(fits) {
                let after = (happened.with(at), state);
                if tried.insert(after.clone()) {
                    open.push(after);
                }
            }
        }
    }
    false
}

/// A bit set of the calls that have taken effect.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Set(Box<[u64]>);

impl Set {
    fn new(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)].into())
    }

    fn contains(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    fn with(&self, at: usize) -> Self {
        let mut with = self.clone();
        with.0[at / 64] |= 1 << (at % 64);
        with
    }
}

mod tests {
    use super::{Call, Model, linearizable};

    /// A counter whose operation adds a number and returns the sum.
    struct Counter;

    impl Model for Counter {
        type State = u64;
        type Op = u64;
        type Answer = u64;

        fn step(state: &u64, op: &u64, answer: Option<&u64>) -> Option<u64> {
            let sum = state + op;
            answer.is_none_or(|&answer| answer == sum).then_some(sum)
        }
    }

    fn add(op: u64, begun: u64, answered: impl Into<Option<(u64, u64)>>) -> Call<u64, u64> {
        Call { op, begun, answered: answered.into() }
    }

    #[test]
    fn overlapping_calls_can_be_reordered() {
        assert!(linearizable::<Counter>(&[add(1, 0, (10, 3)), add(2, 1, (9, 2))]));
    }

    #[test]
    fn completed_call_precedes_later_call() {
        assert!(!linearizable::<Counter>(&[add(1, 0, (5, 3)), add(2, 6, (9, 2))]));
    }

    #[test]
    fn duplicate_effect_is_detected() {
        assert!(!linearizable::<Counter>(&[add(1, 0, (5, 1)), add(1, 6, (9, 3))]));
    }

    #[test]
    fn pending_call_may_take_effect_late_or_never() {
        let (pending, before) = (add(5, 0, None), add(1, 1, (2, 1)));
        assert!(linearizable::<Counter>(&[pending.clone(), before.clone()]));
        assert!(linearizable::<Counter>(&[pending.clone(), before.clone(), add(1, 3, (4, 7))]));
        assert!(!linearizable::<Counter>(&[pending, before, add(1, 3, (4, 12))]));
    }

    #[test]
    fn pending_call_cannot_take_effect_before_invocation() {
        assert!(!linearizable::<Counter>(&[add(1, 0, (1, 6)), add(5, 2, None)]));
    }
}
