//! Ends a replicated or forwarded request: sends the requester exactly one reply or error, and lets
//! the next queued request start.

use super::serving::reply_forward;
use crate::quorum::replica::reply_not_ready;
use crate::records::Records;
use crate::state::congested::silent_after;
use crate::state::operation::{Ending, Operation, Origin, Step, Task, Versioning};
use crate::state::phase::{Commit, Congested, Phase};
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::ForwardOutcome;
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::request::Response;

impl Coordinator {
    /// Handles an operation that has timed out.
    pub(crate) fn give_up<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase } = &*operation;
        assert!(task.asked.until <= turn.now, "it is given up no earlier than promised");
        let needed = match phase {
            Phase::Forwarded(forwarded) => {
                let long_ago = turn.now.since(forwarded.sent_at) >= silent_after(&self.settings);
                if long_ago && self.topology.peers.is_silent(forwarded.to, forwarded.sent_at) {
                    self.topology.peers.failed(forwarded.to.node, turn.now);
                }
                return Step::End(Ending::Uncertain);
            }
            Phase::Congested(Congested { with, .. }) => {
                let Origin::Client(_) = task.asked.origin else {
                    let needed = self.needed(task.asked.kind, task.asked.consistency);
                    return Step::End(Ending::Short { needed, reached: 0 });
                };
                // A link on which nothing was sent in all that time is not merely congested.
                let began = task.asked.until.before(self.settings.retention.operation);
                if self.topology.peers.is_silent(*with, began) {
                    self.topology.peers.failed(with.node, turn.now);
                }
                // If the write was started here before the link filled up, replicas may hold it.
                let tried = task.version != Version::NONE
                    || matches!(task.versioning, Versioning::Repeated(_));
                return Step::End(if tried { Ending::Uncertain } else { Ending::Busy });
            }
            Phase::Writing(_) => return self.give_up_write(operation, turn),
            Phase::Executing => unreachable!("only its slices act on it"),
            Phase::Committing(Commit::Messages) => return self.await_messages(operation, turn),
            Phase::Committing(Commit::Disk) => return Step::End(Ending::Uncertain),
            Phase::Committing(_) => {
                let needed = self
                    .needed(task.asked.kind, task.asked.consistency)
                    .max(self.settings.quorums().larger_quorum());
                return Step::End(Ending::Short { needed, reached: 1 });
            }
            Phase::Fetching(fetch) => fetch.needed(),
            // An intent or a lease has kept this node's own record from counting.
            Phase::Reading(read) if read.replicas.replied() >= read.needed().into() => {
                return Step::End(Ending::Short { needed: read.needed, reached: read.needed - 1 });
            }
            Phase::Reading(read) => read.needed(),
            Phase::Waiting | Phase::Queued | Phase::Inquiring => {
                self.needed(task.asked.kind, task.asked.consistency)
            }
        };
        let reached = operation.reached() as u8;
        assert!(reached < needed, "what has its quorum is not given up");
        Step::End(Ending::Short { needed, reached })
    }

    /// Ends an operation, and replies to the requester if it is still waiting.
    pub(crate) fn end<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        ending: Ending,
        turn: &mut Turn<'_, S, O>,
    ) {
        let task = &mut operation.task;
        assert!(!matches!(ending, Ending::Replied) || task.replied);
        assert!(!task.replied || !matches!(ending, Ending::Executed | Ending::Busy));
        let ending = match ending {
            // A read has no effect, so it does not matter whether it was executed.
            Ending::Uncertain
                if task.is_read_only() && matches!(task.asked.origin, Origin::Client(_)) =>
            {
                let needed = self.needed(task.asked.kind, task.asked.consistency);
                Ending::Short { needed, reached: 0 }
            }
            Ending::Short { .. } if self.read_stale(task, turn) => Ending::Executed,
            // The coordinator that was given up on may have executed it.
            Ending::Busy if matches!(task.versioning, Versioning::Repeated(_)) => Ending::Uncertain,
            Ending::Short { .. } | Ending::Busy if task.is_repeated() => Ending::Uncertain,

            ending => ending,
        };
        self.end_write(operation, ending, turn);
        let task = &mut operation.task;
        if task.replied {
            return;
        }
        match ending {
            Ending::Replied => unreachable!("it has been answered"),
            Ending::Executed => self.reply(task, turn),
            Ending::Short { needed, reached } => {
                self.counters.quorum_failures += 1;
                // The value may come from a peer, so it may be invalid.
                let needed = needed.max(1);
                let response = Response::QuorumNotReached {
                    needed,
                    reached,
                    is_unapplied: task.is_unapplied(),
                };
                let outcome = ForwardOutcome::QuorumNotReached { needed, reached };
                self.refuse(task, &response, outcome, turn);
            }
            Ending::Uncertain => {
                self.counters.uncertain += 1;
                self.refuse(task, &Response::Uncertain, ForwardOutcome::Unknown, turn);
            }
            Ending::Busy => {
                self.counters.busy += 1;
                self.refuse(task, &Response::Busy, ForwardOutcome::NotBegun, turn);
            }
            Ending::Outdated => {
                let Origin::Node(peer, asked) = task.asked.origin else {
                    unreachable!("only another node fixes a version");
                };
                task.set_replied();
                reply_forward(peer, asked, ForwardOutcome::Outdated, task.version, b"", turn);
            }
            Ending::NotBegun => match task.asked.origin {
                Origin::Client(_) => unreachable!("a client's request is not sent back"),
                Origin::Node(peer, asked) => {
                    task.set_replied();
                    let outcome = ForwardOutcome::NotBegun;
                    reply_forward(peer, asked, outcome, task.version, b"", turn);
                }
                Origin::Message(peer) => {
                    task.set_replied();
                    self.reply_other_view(peer, &task.request, turn);
                }
            },
        }
        assert!(task.replied, "whoever waits for an operation is answered when it ends");
    }

    /// Records what the write of an ending operation leaves behind, if it has one.
    fn end_write<S: Records, O: Effects>(
        &mut self,
        Operation { task, phase }: &mut Operation,
        ending: Ending,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Phase::Writing(write) = phase {
            self.handoff.record_missed_replicas(task, write, &mut shared!(self), turn);
            if matches!(ending, Ending::Short { .. } | Ending::Uncertain) {
                self.replica.end_attempt(task, write);
            }
        }
        if task.is_blind_write {
            self.replica.end_blind_write(task);
        }
    }

    /// Replies with the operation's response.
    pub(crate) fn reply<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        task.set_replied();
        if task.has_repaired {
            self.report_repair(task);
        }
        match task.asked.origin {
            Origin::Client(requester) => match codec::reply_too_large(&task.response) {
                Some(value_bytes) => self.clients.put_off(requester, task, value_bytes, turn),
                None => {
                    self.clients.record_executed(task, task.version, &self.settings);
                    self.clients.pass_on(requester, task.key.get(), &task.response, turn);
                }
            },
            Origin::Node(peer, asked) => {
                let Task { version, response, .. } = &*task;
                reply_forward(peer, asked, ForwardOutcome::Replied, *version, response, turn);
            }
            Origin::Message(_) => unreachable!("a message is not performed but resumed"),
        }
    }

    /// Replies that the request was not, or may not have been, executed. A client receives
    /// `response`, and another node receives `outcome`.
    fn refuse<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        response: &Response<'_>,
        outcome: ForwardOutcome,
        turn: &mut Turn<'_, S, O>,
    ) {
        task.set_replied();
        match task.asked.origin {
            Origin::Client(requester) => {
                self.clients.reply(requester, task.key.get(), response, turn)
            }
            Origin::Node(peer, asked) => {
                let is_unapplied =
                    matches!(response, Response::QuorumNotReached { is_unapplied: true, .. });
                let version = if is_unapplied { Version::NONE } else { task.version };
                reply_forward(peer, asked, outcome, version, b"", turn);
            }
            // This node is restarting, and so are its links.
            Origin::Message(_) if outcome == ForwardOutcome::Unknown => {}
            Origin::Message(peer) => reply_not_ready(peer, &task.request, turn),
        }
    }
}
