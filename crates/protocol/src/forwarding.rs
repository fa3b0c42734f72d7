//! Lets another node continue a connection between two commands.
//!
//! A node that forwards commands decodes them too, to find where they end. Before it forwards any, it
//! sends the *state* that the client has chosen so far, such as its database. When the other node has
//! executed them all, it returns its own state, because a transaction can change that.

use std::sync::Arc;

use crate::{Context, Decoder, Step};
use ringlane_types::users::User;
use ringlane_types::wire::{CodecError, Reader, Writer};

const TEXT: u8 = 1;
const MEMCACHED_BINARY: u8 = 2;
const COMPACT: u8 = 3;
const RESP: u8 = 4;
const HTTP: u8 = 5;

impl Decoder {
    /// Whether the next step is the first of a command.
    pub fn is_between_commands(&self) -> bool {
        match self {
            Decoder::Text(decoder) => decoder.is_between_commands(),
            Decoder::MemcachedBinary(decoder) => decoder.is_between_commands(),
            Decoder::Compact(decoder) => decoder.is_between_commands(),
            Decoder::Resp(decoder) => decoder.is_between_commands(),
            Decoder::Http(decoder) => decoder.is_between_commands(),
            Decoder::Undecided | Decoder::Login(_) | Decoder::Known(_) => true,
        }
    }

    /// Takes the next step, and prepares for [`Decoder::restart_command`]. It is not inlined, so that
    /// the engine's hot path stays the only caller of the decoders there.
    #[inline(never)]
    pub fn next_restartable<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if let Decoder::Resp(decoder) = self {
            decoder.save_for_undo();
        }
        self.next(input, context)
    }

    /// Undoes the first step of a command. Unlike [`Decoder::undo_step`], this also undoes a request.
    pub fn restart_command(&mut self) {
        self.undo_step();
        match self {
            Decoder::Text(decoder) => *decoder = Default::default(),
            Decoder::Compact(decoder) => decoder.forget_entries(),
            Decoder::Resp(decoder) => decoder.forget_command(),
            Decoder::Http(decoder) => decoder.forget_request(),
            _ => {}
        }
    }

    /// Whether the client has enabled tracking.
    pub fn is_tracking(&self) -> bool {
        match self {
            Decoder::Resp(decoder) => decoder.is_tracking(),
            Decoder::Compact(decoder) => decoder.is_tracking(),
            _ => false,
        }
    }

    /// Whether the client expects messages or invalidations.
    pub fn is_listening(&self) -> bool {
        self.is_tracking() || matches!(self, Decoder::Resp(decoder) if decoder.is_subscribed())
    }

    /// Whether the client has sent MONITOR.
    pub fn is_monitor(&self) -> bool {
        matches!(self, Decoder::Resp(decoder) if decoder.is_monitor())
    }

    /// Makes the next EXEC fail as after a conflict, if the client watches any keys.
    pub fn lose_watches(&mut self) {
        if let Decoder::Resp(decoder) = self {
            decoder.lose_watches();
        }
    }

    /// Appends the state for [`Decoder::resume`].
    ///
    /// # Panics
    /// If the client has not sent a command, or has yet to log in.
    pub fn write_state(&self, out: &mut Vec<u8>) {
        match self {
            Decoder::Text(_) => out.put_u8(TEXT),
            Decoder::MemcachedBinary(_) => out.put_u8(MEMCACHED_BINARY),
            Decoder::Compact(decoder) => {
                out.put_u8(COMPACT);
                decoder.write_state(out);
            }
            Decoder::Resp(decoder) => {
                out.put_u8(RESP);
                decoder.write_state(out);
            }
            Decoder::Http(decoder) => out.put(&[HTTP, decoder.has_invited_body().into()]),
            Decoder::Undecided | Decoder::Login(_) | Decoder::Known(_) => {
                panic!("only a command is forwarded")
            }
        }
    }

    /// Continues from the `state` of another node's decoder, whose client is logged in as `user`.
    pub fn resume(
        &mut self,
        state: &[u8],
        user: Option<&Arc<User>>,
        context: &Context<'_>,
    ) -> Result<(), CodecError> {
        let mut reader = Reader::new(state);
        let protocol = reader.u8()?;
        if matches!(self, Decoder::Undecided) {
            *self = match protocol {
                TEXT => Decoder::Text(Default::default()),
                MEMCACHED_BINARY => Decoder::MemcachedBinary(Default::default()),
                COMPACT => Decoder::Compact(Default::default()),
                RESP => Decoder::Resp(Default::default()),
                HTTP => Decoder::Http(Default::default()),
                _ => return Err(CodecError::Unknown),
            };
        }
        match (protocol, self) {
            (TEXT, Decoder::Text(_)) | (MEMCACHED_BINARY, Decoder::MemcachedBinary(_)) => {}
            (COMPACT, Decoder::Compact(decoder)) => decoder.resume(&mut reader)?,
            (RESP, Decoder::Resp(decoder)) => decoder.resume(&mut reader, user, context)?,
            (HTTP, Decoder::Http(decoder)) => decoder.resume(reader.u8()? != 0),
            _ => return Err(CodecError::Unknown),
        }
        reader.end()
    }

    /// Appends the state for [`Decoder::adopt`]: what only the execution of commands reveals.
    pub fn write_outcome(&self, out: &mut Vec<u8>) {
        if let Decoder::Resp(decoder) = self {
            decoder.write_outcome(out);
        }
    }

    /// Takes over the `outcome` of the forwarded commands. The client `has_own_channels` if it is
    /// subscribed on this node.
    pub fn adopt(&mut self, outcome: &[u8], has_own_channels: bool) -> Result<(), CodecError> {
        let mut reader = Reader::new(outcome);
        if let Decoder::Resp(decoder) = self {
            decoder.adopt(&mut reader, has_own_channels)?;
        }
        reader.end()
    }
}
