//! The result of feeding a connection's input to the engine: the bytes consumed, and the reason for
//! stopping.

use ringlane_protocol::{AdminCommand, ReplyContext};

/// Why [`Engine::feed`](crate::Engine::feed) returned.
#[derive(Debug)]
pub enum Stop<'b> {
    /// All whole requests have been processed; more input may contain more.
    NeedInput,
    /// The output, the pipeline or another core's inbox is at its limit. Feed the rest again once
    /// there is capacity.
    HeldBack,
    /// [`Session::quantum`](crate::Session::quantum) is used up. Feed the rest again after others had their turn.
    QuantumUsed,
    /// The [eviction budget](crate::Engine::set_eviction_budget) ran out before enough memory was
    /// freed for a long value. Feed the rest again in a later turn.
    MakingSpace,
    /// [`Outbox::admits_value`](crate::Outbox::admits_value) has refused memory for a value of this many bytes. Release some and feed the rest
    /// again, or call [`Engine::refuse_value`](crate::Engine::refuse_value).
    LacksMemory(usize),
    /// A command for the node. All earlier requests of the connection have their replies.
    Admin {
        /// The command.
        command: AdminCommand<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
    },
    /// Close the connection once all replies are sent.
    Close,
}

/// The result of [`Engine::feed`](crate::Engine::feed).
#[derive(Debug)]
pub struct Progress<'b> {
    /// Consumed bytes of the input.
    pub consumed: usize,
    /// Why the engine stopped.
    pub stop: Stop<'b>,
}
