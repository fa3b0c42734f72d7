//! One connection's tunnel: counts what is in flight in both directions, and writes the leader's output.
//!
//! While replies are outstanding or partly written, the tunnel holds one place in the connection's
//! pipeline. So all that waits for earlier requests also waits for the forwarded ones.

use std::mem;
use std::sync::Arc;

use super::message::{PIECE_BYTES, ToLeader, ToOrigin, TunnelId, WINDOW_BYTES};
use crate::Session;
use ringlane_cluster_types::link::Peer;
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::{RespCommand, RespForm};
use ringlane_protocol::{Context, Output, ReplyContext, ReplyForm};
use ringlane_types::request::Consistency;
use ringlane_types::time::Instant;
use ringlane_types::users::{Rights, User};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The form of the tunnel's place in the pipeline, which never gets a reply of its own.
const PLACE_FORM: ReplyForm = ReplyForm::Resp(RespForm::new(RespCommand::Ping, false));

/// The most bytes of reads that are kept, to repeat them if their leader fails.
const REPEATED_BYTES_MAX: usize = 16 << 10;
/// The least capacity for them that stays between two commands.
const REPEATED_BYTES_KEPT: usize = 1 << 10;

/// How much more input a connection has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum InputEnd {
    /// The client may send more.
    #[default]
    Open,
    /// The client sends no more, but some of its input waits.
    HalfClosed,
    /// Nothing more will be fed.
    Ended,
}

/// What a session knows of its tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TunnelUse {
    None,
    /// There is no tunnel, and the last command has read this node's replica.
    Bypassed,
    Open,
    /// The last forwarded command may block, and has no reply yet.
    Blocking,
}

/// The command that is being forwarded.
#[derive(Debug, Default)]
pub(super) struct Command {
    /// Bytes that the decoder has passed, and that have yet to be forwarded.
    pub(super) bytes_owed: u64,
    /// The decoder has further steps of the command.
    pub(super) has_steps: bool,
    /// The connection closes after it.
    pub(super) is_last: bool,
}

impl Command {
    fn is_whole(&self) -> bool {
        self.bytes_owed == 0 && !self.has_steps
    }
}

/// What may become of the forwarded input that has no reply yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    /// It may have had an effect, or some of its replies.
    Never,
    /// It only reads, and has left the decoder as it was.
    IfLost,
    /// It has been returned, for a leader of this term or a later one.
    InTerm(u64),
}

/// A connection's way to its remote client.
#[derive(Debug)]
pub(super) struct Tunnel {
    pub(super) id: TunnelId,
    pub(super) peer: Peer,
    pub(super) command: Command,
    /// The next command waits for the outcome of the last, which changes the decoder or may come back.
    pub(super) needs_outcome: bool,
    /// A command on this node may have changed how pushes are encoded.
    pub(super) has_new_state: bool,
    /// Some outstanding reply must come from a leader, and not from a replica.
    pub(super) needs_leader: bool,
    /// The remote client or the link is gone.
    pub(super) is_lost: bool,
    /// The connection ends with the tunnel, even if it is idle.
    pub(super) is_killed: bool,
    inputs: u64,
    retry: Retry,
    /// The input for a retry.
    kept: Vec<u8>,
    /// The remote client has the session's state, and has not returned it.
    is_executing: bool,
    /// The output so far may end within a reply.
    is_amid_output: bool,
    place: Option<u32>,
    /// Pushes that wait for the reply to a command on this node.
    early_output: Vec<u8>,
    input_in_flight: usize,
    output_uncredited: usize,
    /// The user that the remote client has.
    user: Option<Arc<User>>,
    reported_end: InputEnd,
}

impl Tunnel {
    pub(super) fn new(id: TunnelId, peer: Peer) -> Self {
        Self {
            id,
            peer,
            command: Command::default(),
            needs_outcome: false,
            has_new_state: false,
            needs_leader: false,
            is_lost: false,
            is_killed: false,
            inputs: 0,
            retry: Retry::Never,
            kept: Vec::new(),
            is_executing: false,
            is_amid_output: false,
            place: None,
            early_output: Vec::new(),
            input_in_flight: 0,
            output_uncredited: 0,
            user: None,
            reported_end: InputEnd::Open,
        }
    }

    pub(super) fn is_executing(&self) -> bool {
        self.is_executing
    }

    /// Whether replies are outstanding, or output is not wholly written.
    pub(super) fn is_busy(&self) -> bool {
        self.place.is_some()
    }

    /// Whether the next output may be written: no reply of this node precedes it.
    pub(super) fn is_first(&self, session: &Session) -> bool {
        self.place == Some(session.pipeline.replied())
    }

    pub(super) fn has_user_of(&self, session: &Session) -> bool {
        self.user.as_ref().map(Arc::as_ptr) == session.user.as_ref().map(Arc::as_ptr)
    }

    /// Records that the reads so far must not be executed again.
    pub(super) fn forbid_retry(&mut self) {
        if self.retry == Retry::IfLost {
            self.retry = Retry::Never;
            // The client's next pipeline is probably as long.
            self.kept.shrink_to(REPEATED_BYTES_KEPT.max(2 * self.kept.len()));
            self.kept.clear();
        }
    }

    /// Whether all outstanding replies are those of whole reads, which another leader can execute.
    pub(super) fn has_only_reads(&self) -> bool {
        self.retry == Retry::IfLost && self.command.is_whole()
    }

    /// Whether there are such reads, and all accept the value of a replica.
    pub(super) fn has_only_replica_reads(&self) -> bool {
        self.is_busy() && self.has_only_reads() && !self.kept.is_empty() && !self.needs_leader
    }

    /// The term for which a command has wholly come back.
    pub(super) fn returned_for(&self) -> Option<u64> {
        match self.retry {
            Retry::InTerm(term) if !self.is_busy() => Some(term),
            _ => None,
        }
    }

    /// The reads, or the command that has come back.
    pub(super) fn into_input(self) -> Vec<u8> {
        assert_ne!(self.retry, Retry::Never, "only input without an effect is retried");
        self.kept
    }

    /// Bytes of input that may be sent now.
    pub(super) fn window(&self) -> usize {
        WINDOW_BYTES - self.input_in_flight
    }

    /// Passes the session's state to the remote client. `state` is a buffer.
    pub(super) fn begin(&mut self, session: &mut Session, state: &mut Vec<u8>, link: &mut Vec<u8>) {
        assert!(!mem::replace(&mut self.is_executing, true), "one node has the state");
        let new_user = session.user.as_ref().filter(|_| !self.has_user_of(session));
        state.put_u8(new_user.is_some().into());
        if let Some(user) = new_user {
            state.put_long(&user.name);
            state.put_long(user.rights().to_string().as_bytes());
            self.user = Some(user.clone());
        }
        state.put(&[session.pipeline.consistency as u8, session.is_per_node.into()]);
        session.decoder.write_state(state);
        let mut pieces = state.chunks(PIECE_BYTES);
        let last = pieces.next_back().expect("a state is not empty");
        pieces.for_each(|piece| ToLeader::State(piece).write(self.id, link));
        ToLeader::Begin(last).write(self.id, link);
        state.clear();
        state.shrink_to(PIECE_BYTES);
        self.inputs += 1;
        self.has_new_state = false;
        self.kept.clear();
        self.retry = Retry::IfLost;
        self.needs_leader = false;
        self.take_place(session);
    }

    pub(super) fn send(&mut self, input: &[u8], link: &mut Vec<u8>) {
        assert!(self.is_executing && input.len() <= self.window(), "input has state and credit");
        for piece in input.chunks(PIECE_BYTES) {
            ToLeader::Input(piece).write(self.id, link);
            self.inputs += 1;
        }
        self.input_in_flight += input.len();
        match self.retry {
            Retry::IfLost if self.kept.len() + input.len() > REPEATED_BYTES_MAX => {
                self.forbid_retry()
            }
            Retry::IfLost => self.kept.extend_from_slice(input),
            Retry::Never | Retry::InTerm(_) => {}
        }
    }

    pub(super) fn receive(
        &mut self,
        message: ToOrigin<'_>,
        session: &mut Session,
        out: &mut impl Output,
    ) -> Result<(), CodecError> {
        if !matches!(message, ToOrigin::Credit(_)) {
            self.forbid_retry();
        }
        match message {
            ToOrigin::Output(bytes) => {
                self.output_uncredited += bytes.len();
                if self.output_uncredited > WINDOW_BYTES {
                    return Err(CodecError::Trailing);
                }
                self.is_amid_output = true;
                self.take_place(session);
                match self.is_first(session) && self.early_output.is_empty() {
                    true => out.bytes(bytes),
                    false => self.early_output.extend_from_slice(bytes),
                }
            }
            ToOrigin::Idle { inputs, outcome } => {
                self.is_amid_output = false;
                if self.is_executing && inputs == self.inputs && self.command.is_whole() {
                    session.decoder.adopt(outcome, session.subscriber.is_some())?;
                    self.is_executing = false;
                    self.needs_outcome = false;
                    session.tunnel = TunnelUse::Open;
                }
            }
            ToOrigin::Returned { term, piece } => {
                if session.tunnel != TunnelUse::Blocking
                    || self.kept.len() + piece.len() > WINDOW_BYTES
                {
                    return Err(CodecError::Trailing);
                }
                self.retry = Retry::InTerm(term);
                self.kept.extend_from_slice(piece);
            }
            ToOrigin::Credit(bytes) => {
                let rest = self.input_in_flight.checked_sub(bytes as usize);
                self.input_in_flight = rest.ok_or(CodecError::Unknown)?;
            }
            ToOrigin::Closed => self.is_lost = true,
            ToOrigin::Killed => {
                self.is_lost = true;
                self.is_killed = true;
            }
        }
        Ok(())
    }

    /// Writes the output that has waited, and leaves the pipeline if nothing more is due.
    pub(super) fn advance(&mut self, session: &mut Session, now: Instant, out: &mut impl Output) {
        if self.is_first(session) {
            out.bytes(&mem::take(&mut self.early_output));
            if !self.is_executing && !self.is_amid_output {
                self.leave_place(session, now, out);
            }
        }
    }

    pub(super) fn give_credit(&mut self, link: &mut Vec<u8>) {
        if self.output_uncredited >= WINDOW_BYTES / 2 && self.early_output.is_empty() {
            ToLeader::Credit(mem::take(&mut self.output_uncredited) as u32).write(self.id, link);
        }
    }

    pub(super) fn report_end(&mut self, end: InputEnd, link: &mut Vec<u8>) {
        if end > self.reported_end {
            self.reported_end = end;
            let message = if end == InputEnd::Ended { ToLeader::End } else { ToLeader::HalfClosed };
            message.write(self.id, link);
        }
    }

    fn take_place(&mut self, session: &mut Session) {
        self.place
            .get_or_insert_with(|| session.pipeline.reserve(&ReplyContext::plain(PLACE_FORM)));
    }

    pub(super) fn leave_place(
        &mut self,
        session: &mut Session,
        now: Instant,
        out: &mut impl Output,
    ) {
        if let Some(place) = self.place.take() {
            session.pipeline.complete(place, Completion::Custom(&|_, _| {}), now, out);
        }
    }
}

impl Session {
    /// Continues from the `state` of a [`ToLeader::Begin`]. The client's node has checked its login.
    pub fn resume(&mut self, state: &[u8], context: &Context<'_>) -> Result<(), CodecError> {
        let mut reader = Reader::new(state);
        if reader.u8()? != 0 {
            let name = reader.long()?;
            let rights = str::from_utf8(reader.long()?).ok().and_then(Rights::of_rules);
            self.user = Some(User::new(name, Arc::new(rights.ok_or(CodecError::Unknown)?)));
        }
        self.pipeline.consistency =
            Consistency::from_code(reader.u8()?).ok_or(CodecError::Unknown)?;
        self.is_per_node = reader.u8()? != 0;
        self.decoder.resume(reader.rest(), self.user.as_ref(), context)
    }
}
