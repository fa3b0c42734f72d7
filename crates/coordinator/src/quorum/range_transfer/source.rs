//! Source side of a range transfer: serves this core's records to a node that has gained their ring
//! range.

use super::{PASS_SHIFT, PULL_BYTES, RangeTransfers};
use crate::records::{Records, Scanned};
use crate::{Effects, Shared, Turn};
use ringlane_cluster::message::{Message, NodeMessage};
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::{Key, is_intent};
use ringlane_types::time::Instant;

/// Maximum number of records examined for one reply, whether or not they are wanted.
const SCAN_RECORDS_MAX: usize = 4096;
/// Number of records examined between checks whether the reply is full. The number is small, since
/// every record may be wanted and large.
const LOOK_STEP: usize = 16;
/// Records sampled to estimate when records were used.
const SAMPLE: usize = 256;

const _: () = assert!(SCAN_RECORDS_MAX.is_multiple_of(LOOK_STEP) && SAMPLE <= SCAN_RECORDS_MAX);

impl RangeTransfers {
    /// Serves another node's pull of the ranges that it gained in the epoch in `tag`.
    pub(crate) fn on_pull<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        tag: u64,
        cursor: u64,
        bytes_max: u32,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let epoch = tag & ((1 << PASS_SHIFT) - 1);
        shared.replica.attempts().expose_all();
        let Some(placement) = &shared.topology.placement else { return };
        let incomplete = placement.transfers.iter().any(|transfer| transfer.epoch() < epoch);
        let Some(facts) = shared.topology.facts(from.node) else { return };
        let is_served =
            shared.topology.serves_transfer(epoch, from.node, turn.store.tombstone_horizon());
        if placement.view.epoch() < epoch || incomplete || !is_served {
            return;
        }
        let is_exchange = shared.topology.restored_with(epoch, shared.topology.me).is_some()
            && !shared.settings.mode().relies_on_quorums();
        let change = shared.topology.change_of(epoch);
        if let Some((before, after)) = change {
            assert!(before.epoch() < after.epoch() && after.epoch() == epoch);
        }
        let boot = facts.boot;
        let wants = |key: Key<'_>| {
            let placed = shared.topology.placed_as(key);
            if facts.core_of(placed) != from.core || is_intent(key.bytes) {
                return false;
            }
            let point = placement.view.ring().point_of(placed);
            match change {
                Some((before, after)) => {
                    after.holds(from.node, boot, point)
                        && (is_exchange || !before.holds(from.node, boot, point))
                }
                None => placement.view.holds(from.node, boot, point),
            }
        };
        let Some(out) = turn.effects.buffer_for(from) else { return };
        let store = &mut *turn.store;
        let now = turn.now;
        let position = self.divisions.position(epoch, cursor, now, || {
            let mut used = Vec::with_capacity(SAMPLE);
            store.scan(0, SAMPLE, now, &mut |scanned: Scanned<'_>| used.push(scanned.used));
            used
        });
        let mut merges = Vec::new();
        let mut wanted = 0;
        let bytes_max = bytes_max.min(PULL_BYTES) as usize;
        let mut at = Some(position.cursor);
        // Bounds steps rather than records: a store may have more slots than records.
        for _ in 0..SCAN_RECORDS_MAX / LOOK_STEP {
            let Some(from_here) = at.filter(|_| merges.len() < bytes_max) else { break };
            at = turn.store.scan(from_here, LOOK_STEP, turn.now, &mut |scanned: Scanned<'_>| {
                if position.shows(scanned.used) && wants(scanned.key) {
                    wanted += 1;
                    let Scanned { key, record, .. } = scanned;
                    let record = shared.legacy.redact(key, record);
                    Message::Merge { ticket: 0, key, record }.write(&mut merges);
                }
            });
        }
        let expected_bytes = if cursor == 0 { estimate(turn.store, now, wants) } else { 0 };
        let next = position.after(at);
        NodeMessage::Pulled { epoch: tag, cursor, next, expected_bytes, merges: &merges }
            .write(out);
        shared.counters.handed_records += wanted;
        shared.counters.handed_bytes += merges.len() as u64;
    }
}

/// Estimates from a sample the bytes on a link of the records that another node `wants`.
fn estimate(store: &mut impl Records, now: Instant, wants: impl Fn(Key<'_>) -> bool) -> u64 {
    const AROUND_BYTES: usize = 24;
    let mut seen = 0;
    let mut bytes = 0;
    store.scan(0, SAMPLE, now, &mut |Scanned { key, record, .. }: Scanned<'_>| {
        seen += 1;
        if wants(key) {
            bytes += (AROUND_BYTES + key.len() + record.value_bytes()) as u64;
        }
    });
    bytes.saturating_mul(store.record_count()) / seen.max(1)
}
