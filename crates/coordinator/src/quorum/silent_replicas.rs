//! Checks the replicas that a quorum read or write waits for, and gives up on those that are gone.

use super::handoff::HintedHandoff;
use crate::records::Records;
use crate::state::congested::{is_long_here, silent_after};
use crate::state::operation::Task;
use crate::state::replicas::{Replica, Replicas, State};
use crate::{Effects, Shared, Turn};
use ringlane_types::time::Instant;

/// Checks the replicas that an operation waits for, and stops waiting for unreachable ones. Slow
/// replicas get until the operation timeout. Their message is resent in case it was lost, unless it
/// is long, which would slow them down further. Returns whether any replica must be asked again.
/// `writing` is set if the message carries a record.
pub(crate) fn check_replicas<A: Copy, S: Records, O: Effects>(
    task: &Task,
    replicas: &mut Replicas<A>,
    writing: bool,
    handoff: &mut HintedHandoff,
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) -> bool {
    let mut again = false;
    let mut long = None;
    for replica in replicas.iter_mut() {
        let away = !shared.topology.peers.is_present(replica.node);
        let next = match replica.state {
            State::Congested if away => State::Unasked,
            State::Asked(_) if away => {
                shared.topology.peers.failed(replica.node, turn.now);
                again = true;
                State::Unasked
            }
            State::Asked(since) if turn.now.since(since) >= silent_after(shared.settings) => {
                let long = writing
                    && *long.get_or_insert_with(|| match &task.transaction {
                        None => is_long_here(task.key.get(), shared.settings, turn),
                        Some(it) => it.message_bytes() > shared.settings.long_bytes,
                    });
                let Some(next) = check_silent(task, replica, since, long, handoff, shared, turn)
                else {
                    continue;
                };
                again |= matches!(next, State::Unasked);
                next
            }
            _ => continue,
        };
        replica.state = next;
    }
    again
}

/// Returns the next state of a replica that has not replied to a request sent at `since`, or `None`
/// if its node is unknown. `long` is set if the request was a long message.
fn check_silent<A: Copy, S: Records, O: Effects>(
    task: &Task,
    replica: &Replica<A>,
    since: Instant,
    long: bool,
    handoff: &mut HintedHandoff,
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) -> Option<State<A>> {
    let node = replica.node;
    let now = turn.now;
    let to = shared.topology.peer(node, task.key.get())?;
    if shared.topology.peers.is_silent(to, since) {
        shared.topology.peers.failed(node, now);
    }
    let moving = shared.topology.peers.is_moving(to, now.before(silent_after(shared.settings)));
    let shut = !shared.topology.peers.may_be_asked(node, now);
    if shut && task.replied {
        // The requester already has its reply, so a hint suffices.
        handoff.hint_write(node, task, shared, turn);
        return Some(State::Failed);
    }
    Some(if long || moving || shut { State::Asked(now) } else { State::Unasked })
}
