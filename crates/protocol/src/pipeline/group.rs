//! Keeps a command on several keys, such as MGET, atomic while its keys are separate requests.
//!
//! The requests of a *group* leave in one turn, so they have one place in the order of the node. A
//! slot before them holds their replies back until all are complete. If one is put off, the whole
//! group is repeated, again in one turn and without reply limits.

use std::ops::Range;

use super::{Allowed, Order, Pipeline, Slot, State};

impl Pipeline {
    /// Makes the next `parts` requests a group. They must all be added before this turn ends.
    /// `reply_bytes_max` limits their replies together.
    pub fn begin_split(&mut self, parts: u16, reply_bytes_max: usize) {
        let begin = self.dropped + self.bytes.len();
        let state = State::Group { parts, complete: 0, reply_bytes_max };
        let (allowed, order) = (Allowed::default(), Order::default());
        self.slots.push_back(Slot { begin, bytes: 0, request_bytes: 0, allowed, order, state });
    }

    /// The positions of the requests of the group to which the request at `position` belongs.
    pub fn group_of(&self, position: usize) -> Option<Range<usize>> {
        let (head, parts) = (0..position).rev().find_map(|at| match self.slots[at].state {
            State::Group { parts, .. } => Some((at, usize::from(parts))),
            _ => None,
        })?;
        Some(head + 1..head + 1 + parts).filter(|group| group.contains(&position))
    }

    /// Returns the limit on the replies of a group with a deferred request, if it can be repeated
    /// now: its reply is due next, and none of its requests is in flight.
    pub fn admit_repetition(&self, group: Range<usize>) -> Option<usize> {
        let State::Group { reply_bytes_max, .. } = self.slots[0].state else { return None };
        let is_in_flight =
            |slot: &Slot| matches!(slot.state, State::Waiting { .. } | State::Stale { .. });
        (group.start == 1 && !self.slots.range(group).any(is_in_flight)).then_some(reply_bytes_max)
    }

    /// Prepares for repeating the group of the request at `position`. Returns the position of its
    /// first request, or `position` if there is no group.
    pub(super) fn restart_group(&mut self, position: usize) -> usize {
        let Some(group) = self.group_of(position) else { return position };
        if let State::Group { complete, .. } = &mut self.slots[group.start - 1].state {
            *complete = 0;
        }
        group.start
    }

    /// Whether the oldest slot begins a group that has incomplete requests.
    #[inline(never)]
    pub(super) fn awaits_group(&mut self) -> bool {
        let State::Group { parts, mut complete, reply_bytes_max } = self.slots[0].state else {
            return false;
        };
        let is_complete =
            |slot: &Slot| matches!(slot.state, State::Early { .. } | State::Part { .. });
        while complete < parts && self.slots.get(usize::from(complete) + 1).is_some_and(is_complete)
        {
            complete += 1;
        }
        self.slots[0].state = State::Group { parts, complete, reply_bytes_max };
        complete < parts
    }
}
