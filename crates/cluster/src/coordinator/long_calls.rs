//! Commands on a large collection whose reply takes several requests to fetch.
//!
//! The first request is an ordinary quorum read or write. The replica that executes it returns the
//! first part and a ticket, and keeps the rest: a point-in-time version of the collection, or a
//! search in progress. The client's node records that replica in the ticket and requests each
//! further part from it, even if the ring changes. A long reply therefore reflects a single
//! version, and is transferred no faster than the client reads.
//!
//! Rejected alternative: continuing on another replica if the first dies. Replicas hash
//! differently, and the version may be gone.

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
    /// Requests the next part of a reply from the node that holds the rest.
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

/// Returns the remote node that holds the rest of the reply that `task` requests.
fn holder_of(task: &Task) -> Option<NodeKey> {
    let Command::Call(call) = codec::decode_request(&task.request).ok()?.operation else {
        return None;
    };
    NextPart::named_by(call.arguments)?.holder.map(NodeKey)
}
