//! Serves the requests that other nodes forward for this core to coordinate.

use crate::records::Records;
use crate::state::congested::reply_must_wait;
use crate::state::operation::{Dispatch, Ending, Kind, Origin, RequestInfo, Step, Versioning};
use crate::state::transaction_keys::Transaction;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::{Forward, ForwardOutcome, Message, OperationId, Route};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::call::KeyCommand;
use ringlane_types::codec;
use ringlane_types::request::{Body, Operation as Command, Request, Store};
use ringlane_types::transaction::{TransactionStep, steps_of};

impl Coordinator {
    /// Handles a request that another node has forwarded.
    pub(crate) fn forwarded_here<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        forward: &Forward<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let asked = forward.operation;
        // A leader knows whether it serves a key, whatever the view of the sender.
        let has_groups = self.mode().routes_by_group();
        let term = match forward.route {
            Route::Leader { term } => Some(term),
            Route::LeaderAfter(predecessor) => self.chains.executed_in(from, predecessor),
            Route::Coordinator { .. } | Route::Replica => None,
        };
        let known = match forward.route {
            Route::Coordinator { stamp } => {
                !has_groups && self.view().is_some_and(|view| view.stamp() == stamp)
            }
            Route::LeaderAfter(_) => term.is_some(),
            Route::Leader { .. } | Route::Replica => has_groups,
        };
        if self.clock.observe(forward.after, turn.now).is_err() || !known {
            return reply_not_begun(from, asked, turn);
        }
        let mut alone = |request: &Request<'_>| match has_groups {
            true => {
                !request.operation.may_change()
                    && !turn.store.has_backlogs()
                    && self.confirms_read(forward, turn)
            }
            false => self.is_sole_replica(forward.point),
        };
        match &mut codec::decode_request(forward.request) {
            Ok(request) if !is_sendable(&request.operation) => {
                reply_not_begun(from, asked, turn);
            }
            Ok(request) if alone(request) && replies_at_once(&request.operation) => {
                // Another node hashes with another seed.
                request.hash = self.settings.hash(request.full_key());
                if reply_must_wait(from, request, &self.settings, turn) {
                    return self.begin_forwarded(from, forward, term, request, true, turn);
                }
                if has_groups {
                    // No write follows a read.
                    self.chains.record_executed(from, asked, 0);
                    self.sample_read(request.full_key(), turn);
                }
                self.reply_as_sole_replica(from, asked, request, turn);
            }
            Ok(request) => self.begin_forwarded(from, forward, term, request, false, turn),
            Err(_) => reply_not_begun(from, asked, turn),
        }
    }

    /// Starts the operation for another node's request, or makes it wait until the link has
    /// capacity for the reply.
    fn begin_forwarded<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        forward: &Forward<'_>,
        term: Option<u64>,
        request: &Request<'_>,
        waits: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        let asked = RequestInfo {
            origin: Origin::Node(from, forward.operation),
            kind: Kind::of(&request.operation),
            consistency: forward.consistency,
            point: forward.point,
            until: self.until(turn.now),
        };
        let Some(mut operation) = self.operations.begin(asked) else {
            return reply_not_begun(from, forward.operation, turn);
        };
        operation.task.reads_any_replica = forward.route == Route::Replica;
        operation.task.chain.has_followed = matches!(forward.route, Route::LeaderAfter(_));
        let is_fixed = forward.is_fixed && term.is_none();
        if is_fixed {
            operation.task.versioning = Versioning::Fixed(forward.after);
        } else if let Some(term) = term.filter(|_| forward.after != Version::NONE) {
            operation.task.dispatch =
                Some(Dispatch { term, version: forward.after, is_repeated: forward.is_fixed });
        }
        // Only a single write may carry a version from the forwarding node.
        let transaction = Transaction::of(request, self.settings.pinned);
        let is_whole = transaction.as_ref().is_ok_and(|keys| !is_fixed || keys.is_none());
        operation.task.set_keys(request, transaction.unwrap_or_default());
        operation.task.request.extend_from_slice(forward.request);
        self.start(operation, turn, |this, operation, turn| match waits {
            _ if !is_whole => Step::End(Ending::NotBegun),
            true => this.congest(operation, from),
            false => this.route(operation, turn),
        });
    }

    /// Serves another node's request for a key whose only replica is this node. No operation is
    /// needed.
    fn reply_as_sole_replica<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        asked: OperationId,
        request: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let attempts = self.replica.attempts();
        assert!(attempts.is_empty(), "without other replicas nothing awaits their consent");
        assert!(self.settings.copies().replicas() == 1, "others would have to hear of it");
        debug_assert!(self.operations.lent() == 0, "it is answered without an operation");
        self.counters.served += 1;
        let version = match request.operation.may_change() {
            true => self.clock.next(turn.now),
            false => Version::NONE,
        };
        // Without a link for the reply, the requester would not learn the outcome, so the request
        // is not executed.
        if let Some(out) = turn.effects.buffer_for(from) {
            Message::write_reply(asked, version, out, |out| {
                turn.store.execute(request, version, turn.now, out);
            });
        }
    }
}

/// Sends another node the outcome of the request that it forwarded, with the response if there
/// is one.
pub(crate) fn reply_forward<S: Records, O: Effects>(
    peer: Peer,
    asked: OperationId,
    outcome: ForwardOutcome,
    version: Version,
    response: &[u8],
    turn: &mut Turn<'_, S, O>,
) {
    if let Some(out) = turn.effects.buffer_for(peer) {
        Message::ForwardReply { operation: asked, outcome, version, response }.write(out);
    }
}

fn reply_not_begun<S: Records, O: Effects>(
    peer: Peer,
    asked: OperationId,
    turn: &mut Turn<'_, S, O>,
) {
    reply_forward(peer, asked, ForwardOutcome::NotBegun, Version::NONE, b"", turn);
}

/// Whether a sole replica can execute `command` without an operation.
fn replies_at_once(command: &Command<'_>) -> bool {
    !matches!(command, Command::Call(call) if call.reply_limit.has_time() || steps_of(command).is_some())
}

/// Whether a request has a meaning outside the process it was made in.
fn is_sendable(command: &Command<'_>) -> bool {
    match command {
        Command::Store(Store { value: Body::Staged(_), .. }) => false,
        // The blocks of a copy are trusted without validation.
        Command::Call(call) if call.function == KeyCommand::CopyIn => false,
        _ => steps_of(command).is_none_or(|steps| {
            TransactionStep::read_all(steps)
                .flatten()
                .all(|step| is_sendable(&step.request.operation))
        }),
    }
}
