//! Checks whether a history of operations is linearizable. If each operation is a whole
//! transaction on several keys, that is strict serializability.
//!
//! The search is that of Wing and Gong ("Testing and verifying concurrent objects", 1993) with
//! Lowe's memoization of states ("Testing for linearizability", 2017), as in Porcupine: pick any
//! operation that began before all others ended, apply it, and backtrack if the rest cannot be
//! explained.

use std::collections::HashSet;
use std::hash::Hash;

/// An operation together with the result that its client saw.
pub trait Operation: PartialEq {
    /// The data that operations work on. A history starts with the default.
    type State: Clone + Default + Eq + Hash;

    /// The state after the operation, or `None` if its result is impossible in `state`.
    fn apply(&self, state: &Self::State) -> Option<Self::State>;

    /// Whether the operation changes no state in which it is possible.
    fn is_read(&self) -> bool;

    /// Whether the operation must take effect after `other` although the two overlap in time.
    fn follows(&self, _other: &Self) -> bool {
        false
    }

    /// Whether the operation may also have had no effect, although it has ended.
    fn is_optional(&self) -> bool {
        false
    }
}

/// What an operation did to a number, which is 0 at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stored this.
    Set(u64),
    /// Added one. Holds the result if the client received it.
    Increment(Option<u64>),
    /// Read this.
    Get(u64),
}

impl Operation for Action {
    type State = u64;

    fn apply(&self, &number: &u64) -> Option<u64> {
        match *self {
            Action::Set(stored) => Some(stored),
            Action::Increment(reported) => {
                Some(number + 1).filter(|sum| reported.is_none_or(|reported| reported == *sum))
            }
            Action::Get(read) => (read == number).then_some(number),
        }
    }

    fn is_read(&self) -> bool {
        matches!(self, Action::Get(_))
    }
}

/// An operation as its client saw it, on a clock common to all clients.
#[derive(Clone, Copy, Debug)]
pub struct Event<A = Action> {
    /// What it did.
    pub action: A,
    /// When it was asked for.
    pub began: u64,
    /// When the reply arrived. `None` after an error or without a reply: the operation may then
    /// take effect at any later time.
    pub ended: Option<u64>,
}

/// Whether there is an order of the operations that agrees with their times and results.
pub fn is_linearizable<A: Operation>(history: &[Event<A>]) -> bool {
    has_serial_order(history, usize::MAX).expect("the search has no limit")
}

/// Like [`is_linearizable`], but gives up with `None` after `states_max` states.
pub fn has_serial_order<A: Operation>(history: &[Event<A>], states_max: usize) -> Option<bool> {
    let mut history = Vec::from_iter(history);
    history.sort_by_key(|event| event.began);
    // A state is the data, the count of operations considered so far, and those among them that
    // are not applied yet.
    let mut stack = vec![(A::State::default(), 0, Vec::<usize>::new())];
    let mut seen = HashSet::new();
    while let Some((data, mut next, mut open)) = stack.pop() {
        let (end, action) = (|at: &usize| history[*at].ended, |at: &usize| &history[*at].action);
        let mut first_end = open.iter().filter_map(end).min();
        while next < history.len() && first_end.is_none_or(|end| history[next].began <= end) {
            open.push(next);
            first_end = first_end.into_iter().chain(end(&next)).min();
            next += 1;
        }
        if first_end.is_none() || seen.len() > states_max {
            return first_end.is_none().then_some(true);
        }
        // An operation without an end can be late, so nothing waits for it.
        let waits = |at| open.iter().any(|it| end(it).is_some() && action(at).follows(action(it)));
        let mut choices = Vec::from_iter(open.iter().filter(|at| !waits(at)).copied());
        // A read that fits loses nothing by going first. Those without an end are tried last.
        let fits = |at: &usize| action(at).is_read() && action(at).apply(&data).is_some();
        if let Some(read) = choices.iter().copied().find(fits) {
            choices = vec![read];
        }
        choices.sort_by_key(|at| std::cmp::Reverse(end(at).unwrap_or(u64::MAX)));
        for (index, chosen) in choices.iter().enumerate() {
            // Equal operations without an end are interchangeable once they have begun.
            let is_alike = |other: &usize| end(other).is_none() && action(other) == action(chosen);
            if end(chosen).is_none() && choices[..index].iter().any(is_alike) {
                continue;
            }
            // An operation without an end that changes nothing may as well never take effect.
            let applied =
                action(chosen).apply(&data).filter(|it| end(chosen).is_some() || *it != data);
            for data in
                applied.into_iter().chain(action(chosen).is_optional().then(|| data.clone()))
            {
                let state = (data, next, open.iter().copied().filter(|at| at != chosen).collect());
                if seen.insert(state.clone()) {
                    stack.push(state);
                }
            }
        }
    }
    Some(false)
}

#[cfg(test)]
mod tests {
    use super::Action::{Get, Increment, Set};
    use super::*;

    /// An end of 0 is none.
    fn history(events: &[(Action, u64, u64)]) -> Vec<Event> {
        let event = |&(action, began, end)| Event {
            action,
            began,
            ended: Some(end).filter(|end| *end > 0),
        };
        events.iter().map(event).collect()
    }

    #[test]
    fn what_overlaps_takes_place_in_any_order_and_what_does_not_in_its_own() {
        assert!(is_linearizable(&history(&[
            (Set(1), 1, 9),
            (Set(2), 2, 3),
            (Get(2), 4, 5),
            (Get(1), 10, 11)
        ])));
        assert!(!is_linearizable(&history(&[(Set(1), 1, 2), (Set(2), 3, 4), (Get(1), 5, 6)])));
        assert!(!is_linearizable(&history(&[(Get(1), 1, 2), (Set(1), 3, 4)])));
        assert!(!is_linearizable(&history(&[
            (Increment(Some(1)), 1, 4),
            (Increment(Some(1)), 2, 3)
        ])));
    }

    #[test]
    fn an_operation_without_an_answer_takes_place_once_at_any_later_time_or_never() {
        let lost = (Increment(None), 1, 0);
        assert!(is_linearizable(&history(&[lost, (Get(0), 2, 3)])));
        assert!(is_linearizable(&history(&[lost, (Get(0), 2, 3), (Increment(Some(2)), 4, 5)])));
        assert!(!is_linearizable(&history(&[lost, (Increment(Some(3)), 4, 5)])));
    }

    #[test]
    fn no_write_in_progress_excuses_a_read_that_goes_back() {
        for write_ended in [9, 0, 3] {
            let events = history(&[(Set(1), 1, write_ended), (Get(1), 2, 3), (Get(0), 4, 5)]);
            assert!(!is_linearizable(&events));
        }
    }
}
