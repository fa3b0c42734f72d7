//! What the two ends of a [tunnel](ringlane_engine::tunnel) have to know of their connections.

use super::{Connection, Input, Life, List};
use ringlane_engine::tunnel::InputEnd;

impl Connection {
    /// How much more input the connection has.
    pub(crate) fn input_end(&self) -> InputEnd {
        let has_more = self.input != Input::Flowing || self.lists.contains(List::AwaitingStep);
        match self.life {
            Life::Open => InputEnd::Open,
            Life::HalfClosing => InputEnd::HalfClosed,
            Life::HalfClosed | Life::Gone if has_more => InputEnd::HalfClosed,
            _ => InputEnd::Ended,
        }
    }

    /// Whether a remote client may be sent more input.
    pub(crate) fn takes_input(&self) -> bool {
        let is_full =
            self.is_stalled() && self.pending.len() > self.out.memory().pending_bytes_max();
        !is_full && !self.lists.has_place_in_queue()
    }

    /// Whether a command has begun on this node. Its value may still be arriving, or its reply may
    /// wait for the client to read.
    pub(crate) fn is_amid_command(&self) -> bool {
        let has_ended = self.is_aborted() || self.life == Life::Draining && !self.owes_replies();
        !has_ended && !self.session.is_between_commands() && !self.session.has_tunnel()
    }

    /// Whether a command has begun that reads this node's replica.
    pub(crate) fn is_reading_replica(&self) -> bool {
        self.is_amid_command() && self.session.is_reading_replica()
    }

    /// Whether all input has been executed, and the next send has all remaining replies.
    pub(crate) fn is_between_commands(&self) -> bool {
        self.pending.is_empty()
            && self.life < Life::Draining
            && !self.out.is_sending()
            && self.session.is_between_commands()
    }
}
