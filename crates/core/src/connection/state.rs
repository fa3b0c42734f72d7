//! The state machines of a connection: its receive operation, input handling, lifecycle and list
//! membership.
//!
//! Each state is one value with few transitions, which assert their preconditions. Rejected
//! alternative: a flag per condition, which allows many combinations that were never considered.

/// The receive operation that the kernel has for a connection: one at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Receive {
    /// No receive is in flight.
    #[default]
    Idle,
    /// A multishot receive into provided buffers.
    Armed,
    /// A single-shot receive into one provided buffer.
    ArmedOnce,
    /// A receive into provided buffers is being cancelled.
    Cancelling,
    /// A receive directly into the item of a long value.
    IntoItem,
}

impl Receive {
    /// A receive into provided buffers starts.
    pub(crate) fn arm(&mut self) {
        assert_eq!(*self, Receive::Idle, "one receive at a time");
        *self = Receive::Armed;
    }

    /// A receive into a single provided buffer starts.
    pub(crate) fn arm_once(&mut self) {
        assert_eq!(*self, Receive::Idle, "one receive at a time");
        *self = Receive::ArmedOnce;
    }

    /// A receive into an item starts.
    pub(crate) fn arm_into_item(&mut self) {
        assert_eq!(*self, Receive::Idle, "one receive at a time");
        *self = Receive::IntoItem;
    }

    /// The armed receive is to be cancelled.
    pub(crate) fn cancel(&mut self) {
        assert!(self.is_armed(), "cancelled once");
        *self = Receive::Cancelling;
    }

    /// A receive into provided buffers is done. False if there was none.
    pub(crate) fn end(&mut self) -> bool {
        let is_known = self.uses_buffers();
        if is_known {
            *self = Receive::Idle;
        }
        is_known
    }

    /// A receive into an item is done. False if there was none.
    pub(crate) fn end_into_item(&mut self) -> bool {
        let is_known = *self == Receive::IntoItem;
        if is_known {
            *self = Receive::Idle;
        }
        is_known
    }

    /// Whether provided buffers may still arrive.
    #[inline]
    pub(crate) fn uses_buffers(self) -> bool {
        self.is_armed() || self == Receive::Cancelling
    }

    /// Whether a receive into provided buffers is active and not being cancelled.
    #[inline]
    pub(crate) fn is_armed(self) -> bool {
        matches!(self, Receive::Armed | Receive::ArmedOnce)
    }
}

/// What happens to bytes that arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Input {
    /// The bytes are processed at once.
    #[default]
    Flowing,
    /// The bytes wait until replies are sent, other cores have capacity, or other connections have
    /// had their turn.
    HeldBack,
    /// The bytes wait for the reply to a node command.
    AwaitingNode,
}

impl Input {
    /// Holds back further input.
    pub(crate) fn hold_back(&mut self) {
        assert_ne!(*self, Input::AwaitingNode, "nothing is processed meanwhile");
        *self = Input::HeldBack;
    }

    /// Lets held-back input be processed again.
    pub(crate) fn release(&mut self) {
        if *self == Input::HeldBack {
            *self = Input::Flowing;
        }
    }

    /// A node command is in progress.
    pub(crate) fn await_node(&mut self) {
        assert_eq!(*self, Input::Flowing, "commands are taken from flowing input");
        *self = Input::AwaitingNode;
    }

    /// Ends the pending node command, if any; later input then waits for its turn. True if a
    /// command was pending.
    pub(crate) fn end_command(&mut self) -> bool {
        let was_awaiting = *self == Input::AwaitingNode;
        if was_awaiting {
            *self = Input::HeldBack;
        }
        was_awaiting
    }
}

/// The lifecycle stage of a connection. It only ever advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Life {
    /// The client may send.
    #[default]
    Open,
    /// A remote client will send no more, so it does not block. Its node may still have requests of it.
    HalfClosing,
    /// The client will send no more. The requests that it has sent still get their replies.
    HalfClosed,
    /// The client has gone. The requests that it has sent still execute, and their replies are lost.
    Gone,
    /// Closes once all due replies are sent. Further input is ignored.
    Draining,
    /// Closes at once: nothing can be sent any more.
    Aborted,
}

impl Life {
    /// Advances to `stage`, unless already past it.
    #[inline]
    pub(crate) fn advance(&mut self, stage: Life) {
        *self = stage.max(*self);
    }
}

/// A list of connections of a core. A connection is on each at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum List {
    /// Needs a send, receive or close at the end of the turn.
    Dirty = 1,
    /// May be able to continue.
    Ready = 2,
    /// Waits for connection memory.
    AwaitingCapacity = 4,
    /// Waits for shard memory for a long value.
    AwaitingItem = 8,
    /// Holds a long value for another core or node.
    Uploading = 16,
    /// Has received something, and its receive may have missed the end of the stream.
    EofProbeQueue = 32,
    /// Waits for an expensive step of its transport, such as a TLS handshake.
    AwaitingStep = 64,
    /// Has sent much; its receives are restarted round-robin.
    Paced = 128,
    /// Its upload waits for connection memory.
    AwaitingUploadCapacity = 256,
    /// Has logged out, and is subject to the same login timeout as a new client.
    LoggedOut = 512,
    /// Waits for an element, perhaps forever.
    Blocked = 1024,
    /// Has a quota, by address or by user.
    Metered = 2048,
    /// Waits because its user has exceeded a rate limit.
    Throttled = 4096,
    /// Its send waits for a sync of the write-ahead log.
    AwaitingSync = 8192,
    /// Waits for its operations to end, and then moves to another core.
    Moving = 16384,
    /// Monitors other clients, with `MONITOR` or `watch`.
    Watching = 32768,
}

/// The set of lists that contain a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lists(u16);

impl Lists {
    /// Whether the connection is on `list`.
    #[inline]
    pub(crate) fn contains(self, list: List) -> bool {
        self.0 & list as u16 != 0
    }

    /// Whether the connection is queued for memory, so that its input resumes only in queue order.
    #[inline]
    pub(crate) fn has_place_in_queue(self) -> bool {
        self.contains(List::AwaitingItem) || self.contains(List::AwaitingUploadCapacity)
    }

    /// Marks the connection as on `list`. False if it already was; its entry then stays.
    #[inline]
    #[must_use]
    pub(crate) fn enter(&mut self, list: List) -> bool {
        let is_new = !self.contains(list);
        self.0 |= list as u16;
        is_new
    }

    /// Clears the mark for `list`, which need not be set: entries can outlive their connection.
    #[inline]
    pub(crate) fn leave(&mut self, list: List) {
        self.0 &= !(list as u16);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_receive_ends_once() {
        let mut receive = Receive::default();
        receive.arm();
        receive.cancel();
        assert!(!receive.end_into_item(), "that was not it");
        assert!(receive.end());
        assert!(!receive.end());
        receive.arm_into_item();
        assert!(!receive.end() && receive.end_into_item());
        assert_eq!(receive, Receive::Idle);
    }

    #[test]
    #[should_panic(expected = "one receive at a time")]
    fn a_second_receive_is_refused() {
        let mut receive = Receive::default();
        receive.arm();
        receive.arm_into_item();
    }

    #[test]
    fn input_after_a_node_command_waits_for_its_turn() {
        let mut input = Input::default();
        input.await_node();
        input.release();
        assert_eq!(input, Input::AwaitingNode, "only the reply ends the wait");
        assert!(input.end_command());
        assert_eq!(input, Input::HeldBack);
        assert!(!input.end_command());
        input.release();
        assert_eq!(input, Input::Flowing);
    }

    #[test]
    fn an_end_is_not_taken_back() {
        let mut life = Life::Open;
        for (stage, then) in [
            (Life::HalfClosed, Life::HalfClosed),
            (Life::Aborted, Life::Aborted),
            (Life::Draining, Life::Aborted),
        ] {
            life.advance(stage);
            assert_eq!(life, then);
        }
    }

    #[test]
    fn a_connection_is_on_a_list_once() {
        let mut lists = Lists::default();
        assert!(lists.enter(List::Dirty) && lists.enter(List::Ready));
        assert!(!lists.enter(List::Dirty));
        lists.leave(List::Dirty);
        assert!(!lists.contains(List::Dirty) && lists.contains(List::Ready));
        assert!(lists.enter(List::Dirty));
    }
}
