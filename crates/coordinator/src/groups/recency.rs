//! Notifies a group's followers of a sample of the keys that clients read, while the cluster evicts.
//!
//! Only the leader executes reads. A full follower would otherwise evict the keys that are read most, and those
//! would miss after a change of leader.

use crate::records::Records;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::{Message, OperationId};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::request::{Get, Operation, Purpose, Request};

/// The step of a Weyl sequence, which no cycle of keys keeps in step with.
const GOLDEN_RATIO: u32 = 0x9e37_79b9;
/// The followers hear of one read in so many.
const READS_PER_SAMPLE: u32 = 8;

/// Chooses the reads to report.
#[derive(Debug, Default)]
pub(crate) struct Recency {
    sequence: u32,
    /// Takes the responses that nobody gets.
    response: Vec<u8>,
}

impl Coordinator {
    /// Counts a read of `key` that this leader executes.
    #[inline]
    pub(crate) fn sample_read<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.recency.sequence = self.recency.sequence.wrapping_add(GOLDEN_RATIO);
        if self.recency.sequence < u32::MAX / READS_PER_SAMPLE && turn.store.is_evicting() {
            self.report_read(key, turn.effects);
        }
    }

    /// Sends the read of a coordinator, which gets no reply here, and which release 0.3.0 ignores.
    #[cold]
    fn report_read(&self, key: Key<'_>, effects: &mut impl Effects) {
        let members = self.topology.present_in_group(self.point_of(key));
        let followers = members.iter().filter(|(node, _)| *node != self.topology.me);
        for to in followers.filter_map(|(node, _)| self.topology.peer(*node, key)) {
            if let Some(out) = effects.request_buffer(to, 0).open() {
                let operation = OperationId::default();
                let none = Version::NONE;
                Message::Read { operation, stamp: 0, known: none, promise: none, key }.write(out);
            }
        }
    }

    /// Counts a read that the leader has reported as a use of this replica's `key`.
    pub(crate) fn on_read_reported<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !self.tag_lock.is_active() && !turn.store.is_busy(key) {
            let get = Get { purpose: Purpose::Inspect, omits_value: true, ..Get::default() };
            let hash = self.settings.hash(key);
            let request = Request { key: key.bytes, hash, operation: Operation::Get(get) };
            turn.store.execute(&request, Version::NONE, turn.now, &mut self.recency.response);
            self.recency.response.clear();
        }
    }
}
