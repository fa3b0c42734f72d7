//! Passes received bytes through a transport layer, such as TLS, and limits the time that one
//! event-loop iteration spends on expensive handshake steps.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use crate::connection::transport::Transport;
use crate::connection::{Connection, List};
use crate::node::clock::Clock;
use ringlane_io::layer::{LayerEvent, ReceiveOutcome, Steps};

/// Capacity that the buffer for received bytes may retain.
const INPUT_BYTES_KEPT: usize = 64 << 10;
/// A turn begins no expensive step once its steps have taken this long. A signature takes from 20
/// µs to milliseconds, by the kind of its key.
const STEPS_TIME: Duration = Duration::from_micros(100);

/// The budget for TLS handshakes in one turn, and the connections that wait for the next.
#[derive(Debug)]
pub(crate) struct LayerTurn {
    steps: Steps,
    /// When the first step of this turn began.
    first_step: Option<Duration>,
    /// A buffer for what was received, reused.
    input: Vec<u8>,
    /// Connections that wait for an expensive step, in order.
    postponed: VecDeque<u32>,
}

impl Default for LayerTurn {
    fn default() -> Self {
        Self {
            steps: Steps::of_a_turn(),
            first_step: None,
            input: Vec::new(),
            postponed: VecDeque::new(),
        }
    }
}

/// The result of passing received bytes through a layer.
pub(crate) struct LayerInput {
    /// The client's plain bytes. The buffer goes back to [`LayerTurn::recycle`].
    pub(crate) bytes: Vec<u8>,
    pub(crate) outcome: ReceiveOutcome,
    pub(crate) event: Option<LayerEvent>,
}

impl LayerTurn {
    /// Renews the budget. Returns the number of connections that wait for a step.
    #[inline]
    pub(crate) fn begin_turn(&mut self) -> usize {
        (self.steps, self.first_step) = (Steps::of_a_turn(), None);
        self.postponed.len()
    }

    /// Passes `bytes` to a connection's layer, and queues the connection if the budget is used up.
    pub(crate) fn receive(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        clock: &Clock,
    ) -> LayerInput {
        let Transport::Layered(layered) = &mut connection.transport else {
            unreachable!("the connection has a layer")
        };
        let mut input = mem::take(&mut self.input);
        let (steps, begun) = (self.steps, clock.uptime());
        let outcome = layered.layer.receive(bytes, &mut input, &mut self.steps);
        if self.steps != steps
            && clock.uptime() - *self.first_step.get_or_insert(begun) >= STEPS_TIME
        {
            self.steps = Steps::at_most(0);
        }
        if outcome == ReceiveOutcome::Postponed && connection.lists.enter(List::AwaitingStep) {
            self.postponed.push_back(connection.token.index);
        }
        LayerInput { bytes: input, outcome, event: layered.layer.take_event() }
    }

    /// Keeps the buffer of a [`LayerInput`] for the next one.
    pub(crate) fn recycle(&mut self, mut input: Vec<u8>) {
        input.clear();
        input.shrink_to(INPUT_BYTES_KEPT);
        self.input = input;
    }

    /// Takes the slot that has waited longest for a step, if the turn has budget left.
    pub(crate) fn next_postponed(&mut self) -> Option<u32> {
        if self.steps.are_left() { self.postponed.pop_front() } else { None }
    }

    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }
}
