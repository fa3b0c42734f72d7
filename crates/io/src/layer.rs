//! The interface of a transport layer, such as TLS, between a socket and the protocol.
//!
//! A layer is a state machine over bytes. It may reply to received bytes by itself, for as many
//! round trips as its handshake needs, and may produce output at any time. Expensive steps are
//! budgeted: an event-loop iteration runs only a few, so that a burst of handshakes does not delay
//! established connections. The other handshakes wait in order, and their connections are not read
//! meanwhile.

use std::fmt::Debug;

/// Expensive steps of layers per turn.
const STEPS_PER_TURN: u32 = 8;

/// Creates the layers of a node's connections, and reloads their certificates if they have any.
pub trait LayerAcceptor: Send + Sync {
    /// The server's side of a new connection.
    fn accept(&self) -> Box<dyn Layer>;

    /// Requests a reload of the certificates, changed or not. `None` if the layer has none.
    fn request_reload(&self) -> Option<Reload> {
        None
    }

    /// Whether the reload succeeded; `None` until the files have been read.
    fn has_succeeded(&self, _reload: Reload) -> Option<bool> {
        None
    }

    /// When the first certificate expires, in Unix seconds.
    fn expires_at(&self) -> Option<u64> {
        None
    }
}

/// The number of a request to read the certificates again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reload(pub u64);

/// Transforms a connection's bytes in both directions.
pub trait Layer: Debug + Send {
    /// Consumes received bytes, and appends their payload to `input`. Each expensive step is taken
    /// from `steps`; if none is left, the layer retains the bytes and is called again in a later
    /// turn, with empty `bytes`.
    fn receive(&mut self, bytes: &[u8], input: &mut Vec<u8>, steps: &mut Steps) -> ReceiveOutcome;

    /// Appends to `wire` the layer's own output followed by `replies`, as one write. Replies exist
    /// only once the layer has passed on input. If the layer appends nothing for them, it is
    /// broken, and the connection closes.
    fn send(&mut self, replies: &[&[u8]], wire: &mut Vec<u8>);

    /// Whether the layer has output of its own, such as handshake messages.
    fn has_output(&self) -> bool;

    /// Called when all replies are sent and the connection closes. The layer may produce final
    /// output.
    fn end(&mut self);

    /// Whether the handshake has yet to succeed. Until then the client is unauthenticated, and may
    /// stay connected for only a few seconds.
    fn is_handshaking(&self) -> bool;

    /// Takes the outcome of the handshake, which is returned only once.
    fn take_event(&mut self) -> Option<LayerEvent> {
        None
    }

    /// Received bytes that the layer has not passed on yet.
    fn unread_bytes(&self) -> usize;

    /// Bytes of memory that the layer holds.
    fn bytes_held(&self) -> usize;
}

/// The outcome of passing received bytes to a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// All complete records were consumed.
    Used,
    /// Some bytes wait for an expensive step.
    Postponed,
    /// The client has signalled that it will send no more.
    Ended,
    /// The bytes violate the layer's protocol: the connection closes once everything is sent.
    Broken,
}

/// How a handshake has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum LayerEvent {
    /// Requests may follow.
    Established(Established),
    /// The handshake has failed, for this reason.
    Refused(String),
}

/// What a handshake has established.
#[derive(Debug, PartialEq, Eq)]
pub struct Established {
    /// Whether an earlier session was resumed.
    pub is_resumed: bool,
    /// The client's verified names. The client is logged in as the first that names a user.
    pub user_names: Vec<String>,
}

/// The expensive steps that a turn still has time for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steps {
    left: u32,
}

impl Steps {
    /// The steps of a whole turn.
    pub fn of_a_turn() -> Self {
        Self::at_most(STEPS_PER_TURN)
    }

    /// No more than `left` steps.
    pub fn at_most(left: u32) -> Self {
        Self { left }
    }

    /// Whether any step is left.
    pub fn are_left(&self) -> bool {
        self.left > 0
    }

    /// Takes one step. False if none is left.
    pub fn take(&mut self) -> bool {
        let is_left = self.are_left();
        self.left -= u32::from(is_left);
        is_left
    }
}
