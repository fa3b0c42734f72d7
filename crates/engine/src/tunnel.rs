//! Forwards the commands of a follower's clients to the leader of the replicated log.
//!
//! A connection has a *tunnel* to a *remote client*, which is a connection without a socket on the
//! leader. Commands and replies pass as bytes, so every command of every protocol has the result that it
//! has on one node. Commands about the node, such as INFO and AUTH, wait for the earlier replies and
//! execute here.
//!
//! A remote client is forwarded like any other once its node has stopped leading. So a handover refuses
//! no command. One that may block goes back to the client's node instead, since it could outlast the former
//! leader. Only reads are ever executed twice.
//!
//! While no leader is heard, a read that accepts a replica's value *bypasses* the tunnel.

use ringlane_protocol::resp::{RespQuery, TransactionCommand};
use ringlane_protocol::{AdminCommand, Context, Decoder, Step};

use crate::admission::placement::{
    Place, changes_listening, ends_tunnel, is_from_sidecar, is_repeatable, may_block, place_of,
};
use crate::{Batch, BoundedOutput, Engine, InputState, Leadership, Outbox, Session, Stop, quantum};
use state::Tunnel;
pub(crate) use state::TunnelUse;
use tunnels::QUEUED_BYTES_MAX;

mod message;
mod state;
mod tunnels;

pub use message::{PIECE_BYTES, TUNNEL, ToLeader, ToOrigin, TunnelId, TunnelMessage, WINDOW_BYTES};
pub use state::InputEnd;
pub use tunnels::{ClientFacts, ReturnedCommand, Route, TunnelCounters, Tunnels, Verdict};

/// How [`Engine::feed`] goes on.
pub(crate) enum Next {
    /// It asks again.
    Again,
    /// It executes or refuses one step, if there is input.
    OneStep,
    /// It returns.
    Stop(Stop<'static>),
}

impl Session {
    /// Whether the client expects messages or invalidations, from this node or from the leader.
    pub fn is_listening(&self) -> bool {
        self.has_subscribed() || self.decoder.is_listening() || self.listens_at_leader()
    }

    /// Whether a forwarded command may be waiting for an element.
    pub fn may_block_at_leader(&self) -> bool {
        self.tunnel == TunnelUse::Blocking
    }

    /// Whether a command is reading this node's replica.
    pub fn is_reading_replica(&self) -> bool {
        self.bypasses_tunnel() && !self.is_between_commands()
    }

    /// Whether all commands so far have their replies, and no other has begun.
    pub fn is_between_commands(&self) -> bool {
        self.pipeline.is_empty()
            && matches!(self.upcoming, InputState::Request)
            && self.decoder.is_between_commands()
    }
}

impl Engine {
    /// The tunnels of this core's connections.
    #[inline]
    pub fn tunnels(&mut self) -> &mut Tunnels {
        &mut self.tunnels
    }

    /// Returns a new leader to the fast path, if its last tunnel has ended.
    pub fn record_tunnels(&mut self) {
        self.record_adjustments();
    }

    /// Forwards the commands in `input` from `at` on, up to one that executes here.
    #[cold]
    #[inline(never)]
    pub(crate) fn forward<'b>(
        &mut self,
        session: &mut Session,
        input: &'b [u8],
        at: &mut usize,
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Next {
        let connection = outbox.requester(0).connection;
        match self.tunnels.end_if_outdated(connection, session, context.now, out) {
            Verdict::Keep => {}
            Verdict::Retry => return Next::Stop(Stop::HeldBack),
            Verdict::Close | Verdict::Abort => return Next::Stop(Stop::Close),
        }
        let tunnel = self.tunnels.tunnel(connection).map(|(tunnel, _)| &*tunnel);
        if tunnel.is_some_and(Tunnel::is_executing) {
            return self.forward_commands(connection, session, input, at, context);
        } else if *at == input.len() {
            return Next::OneStep;
        } else if tunnel.is_some_and(Tunnel::is_busy) {
            // Pushes may never pause, so commands do not wait for their end.
            if tunnel.is_some_and(|it| it.is_first(session))
                && session.decoder.is_between_commands()
                && self.tunnels.leads_to_leader(connection)
            {
                self.tunnels.begin(connection, session);
                return Next::Again;
            }
        } else if !self.admission.is_follower() || !session.decoder.is_between_commands() {
            return Next::OneStep;
        }
        if session.quantum.is_spent() {
            return Next::Stop(Stop::QuantumUsed);
        } else if !session.pipeline.is_empty()
            || out.is_full()
            // The node of a remote client waits only briefly for a former leader.
 || !self.tunnels.is_remote(connection) && self.admission.is_paused_write(session, &input[*at..]) == Some(true)
        {
            return Next::Stop(Stop::HeldBack);
        }
        if session.bypasses_tunnel() {
            session.tunnel = TunnelUse::None;
        }
        let step = session.decoder.next_restartable(&input[*at..], context);
        let place = match place_of(&step, session) {
            Place::LeaderIfAny if self.tunnels.has_route() => Place::Leader,
            Place::LeaderIfAny => Place::Here,
            place => place,
        };
        if place != Place::Either {
            session.decoder.restart_command();
            if self.tunnels.is_remote(connection)
                && may_block(&step)
                && self.admission.leadership() == Leadership::Following
            {
                return self.return_command(connection, input, at, context);
            }
            return self.choose_node(connection, session, &step, place, context);
        }
        let mut step = Some(step);
        self.admit(session, (&mut Batch::new(), &mut step), context.now, out, outbox);
        match step {
            Some(Step::Incomplete) => Next::Stop(Stop::NeedInput),
            Some(Step::Close) => Next::Stop(Stop::Close),
            Some(step) => {
                session.spend(1);
                *at +=
                    self.write_immediate(session, &step, &input[*at..], context.now, out, outbox);
                Next::Again
            }
            None => unreachable!("admission replaces a step"),
        }
    }

    /// Returns a blocking command, which ends a remote client's input, once the new leader is known.
    fn return_command(
        &mut self,
        connection: u32,
        input: &[u8],
        at: &mut usize,
        context: &Context<'_>,
    ) -> Next {
        if input.len() - *at > WINDOW_BYTES {
            Next::Stop(Stop::Close)
        } else if self.tunnels.return_command(connection, &input[*at..]) {
            *at = input.len();
            Next::OneStep
        } else if self.tunnels.has_waited(connection, context.now) {
            Next::OneStep
        } else {
            Next::Stop(Stop::HeldBack)
        }
    }

    /// Prepares for the command that begins with `step`, which has been undone.
    fn choose_node(
        &mut self,
        connection: u32,
        session: &mut Session,
        step: &Step<'_>,
        place: Place,
        context: &Context<'_>,
    ) -> Next {
        if is_from_sidecar(step) && !self.admission.is_replica && !session.has_tunnel() {
            // The requests that a leader finishes may wait for it.
            Next::OneStep
        } else if place == Place::Leader && self.admission.leadership() == Leadership::Finishing {
            Next::Stop(Stop::HeldBack)
        } else if place == Place::Here || session.has_subscribed() && changes_listening(step) {
            if ends_tunnel(step) {
                self.tunnels.close(connection, session);
            } else if let Some((tunnel, _)) = self.tunnels.tunnel(connection) {
                tunnel.has_new_state = session.listens_at_leader();
            }
            Next::OneStep
        } else if !session.has_tunnel() && session.decoder.is_tracking() {
            // Its keys were tracked here, while this node led.
            Next::Stop(Stop::Close)
        } else if self.tunnels.reads_replica && self.admission.accepts_replica(session, step) {
            self.tunnels.bypass(connection, session);
            Next::OneStep
        } else if self.tunnels.open(connection, session) {
            self.tunnels.begin(connection, session);
            Next::Again
        } else if !self.tunnels.has_waited(connection, context.now) {
            Next::Stop(Stop::HeldBack)
        } else if matches!(step, Step::Admin { command: AdminCommand::BeginTracking, .. }) {
            // This step has no reply that could be an error.
            Next::Stop(Stop::Close)
        } else {
            Next::OneStep
        }
    }

    /// Forwards commands while the remote client has the session's state.
    fn forward_commands<'b>(
        &mut self,
        connection: u32,
        session: &mut Session,
        input: &'b [u8],
        at: &mut usize,
        context: &Context<'b>,
    ) -> Next {
        let is_current = self.tunnels.leads_to_leader(connection);
        let is_remote = self.tunnels.is_remote(connection);
        let (tunnel, queue) = self.tunnels.tunnel(connection).expect("it is executing");
        let takes_commands = is_current && tunnel.has_user_of(session);
        let begun = *at;
        let window = if queue.len() < QUEUED_BYTES_MAX { tunnel.window() } else { 0 };
        let end = input.len().min(begun + window);
        let mut commands = 0;
        let next = loop {
            let bytes = tunnel.command.bytes_owed.min((end - *at) as u64);
            *at += bytes as usize;
            tunnel.command.bytes_owed -= bytes;
            let rest = &input[*at..];
            let is_first = !tunnel.command.has_steps;
            if tunnel.command.is_last && tunnel.command.bytes_owed == 0 {
                break Next::Stop(Stop::Close);
            } else if rest.is_empty() {
                // A decoder that has ended must not close the connection within its last value.
                break if tunnel.command.bytes_owed > 0 {
                    Next::Stop(Stop::NeedInput)
                } else {
                    Next::OneStep
                };
            } else if *at == end || is_first && (!takes_commands || tunnel.needs_outcome) {
                break Next::Stop(Stop::HeldBack);
            } else if session.quantum.is_spent() {
                break Next::Stop(Stop::QuantumUsed);
            } else if is_first
                && !is_remote
                && self.admission.is_paused_write(session, rest) == Some(true)
            {
                break Next::Stop(Stop::HeldBack);
            }
            let step = session.decoder.next_restartable(rest, context);
            // Within a command, a fixed reply is a part of it.
            let is_part = !is_first && matches!(step, Step::Reply { .. });
            if !(is_part || is_repeatable(&step, session)) || session.decoder.has_ended() {
                tunnel.forbid_retry();
            }
            if matches!(step, Step::Incomplete) {
                break Next::Stop(Stop::NeedInput);
            } else if is_first && (!may_forward(&step, session) || is_remote && may_block(&step)) {
                session.decoder.restart_command();
                break Next::Stop(Stop::HeldBack);
            }
            tunnel.needs_leader |= !matches!(step, Step::Reply { .. })
                && !self.admission.accepts_replica(session, &step);
            commands += u64::from(is_first);
            self.traffic.of_users += u64::from(session.user.is_some());
            session.spend(1);
            record_forwarded(&step, rest.len(), session, tunnel);
        };
        session.spend(quantum::of_input(*at - begun));
        tunnel.send(&input[begun..*at], queue);
        self.tunnels.counters.forwarded += commands;
        next
    }
}

/// Whether the command that begins with `step` may follow other commands into the tunnel.
fn may_forward(step: &Step<'_>, session: &Session) -> bool {
    match place_of(step, session) {
        Place::Here => false,
        Place::Leader | Place::LeaderIfAny => {
            !(session.has_subscribed() && changes_listening(step))
        }
        // The leader checks no credentials, so it would execute a request that this node refuses.
        Place::Either => !matches!(session.decoder, Decoder::Http(_)),
    }
}

/// Does to the session what executing `step` would, as far as decoding depends on it.
fn record_forwarded(
    step: &Step<'_>,
    input_bytes: usize,
    session: &mut Session,
    tunnel: &mut Tunnel,
) {
    if let (Step::Transaction { command, .. }, Decoder::Resp(decoder)) =
        (step, &mut session.decoder)
    {
        match command {
            TransactionCommand::Execute => drop(decoder.take_collected()),
            TransactionCommand::Watch(_) => decoder.record_remote_watch(),
            _ => {}
        }
    }
    if let (
        Step::Admin { command: AdminCommand::Resp(RespQuery::Monitor(_)), .. },
        Decoder::Resp(decoder),
    ) = (step, &mut session.decoder)
    {
        decoder.begin_monitor();
    }
    if may_block(step) {
        session.tunnel = TunnelUse::Blocking;
    }
    tunnel.needs_outcome |= changes_listening(step) || may_block(step);
    tunnel.command.is_last = matches!(step, Step::Close);
    tunnel.command.has_steps = !session.decoder.is_between_commands();
    tunnel.command.bytes_owed = match *step {
        Step::Request { consumed, skip, .. } | Step::Reply { consumed, skip, .. } => {
            skip.saturating_add(consumed as u64)
        }
        Step::StoreHeader { consumed, value_bytes, trailer_bytes, .. } => {
            consumed as u64 + u64::from(value_bytes) + u64::from(trailer_bytes)
        }
        Step::Channel { consumed, .. }
        | Step::Transaction { consumed, .. }
        | Step::Admin { consumed, .. } => consumed as u64,
        // The leader needs all of the input that ends the connection, to write the last reply.
        Step::Close => input_bytes as u64,
        Step::Incomplete => unreachable!("it is no step to forward"),
    };
}
