//! The part of a connection that moves to another core, for the compact protocol's CORE.

use std::mem;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use super::pending::Pending;
use super::transport::Transport;
use super::{Connection, Life, List, Receive};
use ringlane_config::{ListenerKind, TransportKind};
use ringlane_engine::Session;
use ringlane_io::connection_memory::ConnectionMemory;
use ringlane_io::layer::Layer;
use ringlane_io::{Host, Token};
use ringlane_protocol::Decoder;
use ringlane_protocol::compact::CompactDecoder;
use ringlane_types::time::Instant;
use ringlane_types::users::User;

/// A connection that belongs to no core: its socket, its unprocessed input and what its client has
/// established.
#[derive(Debug)]
pub(crate) struct Detached {
    socket: Option<OwnedFd>,
    listener: ListenerKind,
    layer: Option<Box<dyn Layer>>,
    decoder: CompactDecoder,
    user: Option<Arc<User>>,
    pending: Pending,
    life: Life,
    opened: u32,
}

impl Connection {
    /// Whether all replies are sent, and the back end has no operation on the socket.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.receive == Receive::Idle
            && !self.out.is_sending()
            && !self.has_output()
            && !self.lists.contains(List::AwaitingStep)
    }

    /// Reduces a compact connection that is at rest to what another core needs.
    pub(crate) fn detach(mut self) -> Detached {
        assert!(self.is_at_rest() && self.session.pipeline.is_empty(), "nothing is left behind");
        let Decoder::Compact(decoder) = mem::take(&mut self.session.decoder) else {
            unreachable!("only the compact protocol moves connections");
        };
        let layer = match self.transport {
            Transport::Plain => None,
            Transport::Layered(layered) => Some(layered.layer),
        };
        let Self { socket, listener, pending, life, opened, mut session, .. } = self;
        let user = session.take_user();
        Detached { socket, listener, layer, decoder, user, pending, life, opened }
    }
}

impl Detached {
    /// Makes this a connection of the calling core, whose input waits for its turn.
    pub(crate) fn attach(
        self,
        host: Host,
        token: Token,
        memory: Rc<ConnectionMemory>,
        now: Instant,
    ) -> Connection {
        let Self { socket, listener, layer, decoder, user, pending, life, opened } = self;
        let plain = ListenerKind { transport: TransportKind::Plain, ..listener };
        let mut connection = Connection {
            transport: layer.map_or(Transport::Plain, Transport::layered),
            session: Session::resumed(Decoder::Compact(decoder), user),
            listener,
            pending,
            life,
            opened,
            ..Connection::new(socket, plain, host, None, token, memory, now)
        };
        connection.input.hold_back();
        connection
    }
}
