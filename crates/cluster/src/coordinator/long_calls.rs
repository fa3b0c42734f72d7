//! Commands on a large collection that take more than one request.
//!
//! The first request is a read or a write like any other, with its quorum. The replica that performs it answers with
//! the first part and a ticket, and keeps the rest: the collection as it was then, or a search that goes on. The node of
//! the client notes in the ticket who that is, and asks there for one part after the other, whatever becomes of the ring.
//! So a long answer is of one version, and travels no faster than its client reads.
//!
//! Refused: going on at another replica when that one dies. Replicas hash differently, and the version may be gone.

use std::time::Duration;

use super::super::identity::NodeKey;
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::forwarding::Recipient;
use super::operation::{Ending, Kind, Operation, Origin, Step, Task};
use super::phase::{Forwarded, Phase};
use super::{Coordinator, Effects, Members, Timer, Turn};
use ringlane_types::codec;
use ringlane_types::data::NextPart;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Operation as Command;

/// How often it is looked whether a backlog has ended for which operations wait.
const LOOK_EVERY: Duration = Duration::from_millis(1);

impl Coordinator {
    /// Asks for the next part of an answer where the rest of it is.
    #[cold]
    pub(super) fn read_on<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        match (task.asked.origin, holder_of(task)) {
            (Origin::Node(peer, _), _) if !turn.effects.takes_long_reply(peer) => {
                self.congest(operation, peer)
            }
            (Origin::Client(_), Some(holder)) => {
                let boot = self.topology.facts(holder).map(|facts| facts.boot);
                let members = Members::from_iter(boot.map(|boot| (holder, boot)));
                match self.send_forward(task, &members, None, turn) {
                    Recipient::Sent(to) => {
                        operation.phase = Phase::Forwarded(Forwarded::to(to, false, turn.now));
                        Step::Wait
                    }
                    Recipient::Congested(to) => self.congest(operation, to),
                    Recipient::Nobody => Step::End(Ending::Short { needed: 1, reached: 0 }),
                }
            }
            _ => {
                self.execute(task, Version::NONE, turn);
                Step::End(Ending::Executed)
            }
        }
    }

    /// Has an operation start again when none of its keys is busy any more. False if none is.
    #[cold]
    pub(super) fn waits_for_backlog<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let task = &operation.task;
        let needs_elements = task.asked.kind != Kind::Overwrite;
        let Some(key) = task.keys().find(|key| needs_elements && turn.store.is_busy(*key)) else {
            return false;
        };
        if !self.busy_keys.iter().any(|other| other.get() == key) {
            self.busy_keys.push(key.into());
        }
        self.timers.bring_forward(Timer::Backlogs, turn.now.after(LOOK_EVERY));
        operation.phase = Phase::Waiting;
        true
    }

    /// Starts the operations again whose keys are no longer busy.
    pub(super) fn look_at_backlogs<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !self.timers.is_due(Timer::Backlogs, turn.now) {
            return;
        }
        let is_free = |key: &mut KeyBuf| !turn.store.is_busy(key.get());
        let free: Vec<_> = self.busy_keys.extract_if(.., is_free).collect();
        let next = (!self.busy_keys.is_empty()).then(|| turn.now.after(LOOK_EVERY));
        self.timers.set(Timer::Backlogs, next);
        for key in free {
            let waits = |operation: &Operation| {
                matches!(operation.phase, Phase::Waiting)
                    && operation.task.keys().any(|other| other == key.get())
            };
            self.recheck(waits, turn);
        }
    }
}

/// The other node that has the rest of the answer that `task` asks for.
fn holder_of(task: &Task) -> Option<NodeKey> {
    let Command::Call(call) = codec::decode_request(&task.request).ok()?.operation else {
        return None;
    };
    NextPart::named_by(call.arguments)?.holder.map(NodeKey)
}
