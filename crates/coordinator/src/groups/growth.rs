//! With several groups, keeps a core's writes within the memory that its followers have set aside for it, until
//! all of them have stored those.
//!
//! A write that exceeds the core's share changes nothing, and waits. It is executed again at each of its checks, and
//! when the core gets the *permit*, with which it may use most of the followers' free memory.
//!
//! Memory that a write frees is set off only within its transaction, since other writes may have other followers.

use std::collections::BTreeMap;

use crate::records::Records;
use crate::state::operation::Task;
use crate::state::topology::Topology;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_ring::Point;
use ringlane_types::GrowthLimit;

/// A core asks about its followers once committed writes have taken its share divided by this.
const COMMITTED_DIVISOR: u64 = 4;

/// What a core does about the permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermitReport {
    /// A write waits for it.
    Wanted,
    /// The writes that have used it are committed.
    Returned,
    /// Writes without it are committed, and keep their part of the share until all followers have stored them.
    AwaitsFollowers,
}

#[derive(Debug, Default)]
enum Permit {
    #[default]
    Unwanted,
    Requested,
    Held(HeldPermit),
    Committing,
}

#[derive(Debug)]
struct HeldPermit {
    /// The bytes that each node can store.
    spaces: BTreeMap<NodeKey, u64>,
    used_bytes: u64,
    /// Only this operation is refused if it does not fit. Later ones wait for the next permit.
    first_user: Option<OperationId>,
}

/// The memory that a write has taken, until its turn is committed.
#[derive(Debug)]
struct Uncommitted {
    /// Names the group.
    group: Point,
    point: Point,
    /// `None` until the write has been logged.
    turn: Option<u64>,
    /// The part of the core's share; `None` for a write with the permit.
    shared_bytes: Option<u64>,
}

/// The operation that a write belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    id: OperationId,
    point: Point,
    needs_permit: bool,
    is_transaction: bool,
}

impl Writer {
    #[inline]
    pub(crate) fn of(task: &Task) -> Self {
        Self {
            id: task.id,
            point: task.asked.point,
            needs_permit: task.needs_permit,
            is_transaction: task.transaction.is_some(),
        }
    }
}

/// By how much the uncommitted writes of a core have grown, and may grow.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// `None` if all nodes can evict any key.
    pub(crate) share: Option<u64>,
    /// The plain writes of a group share one entry in each turn.
    uncommitted: Vec<Uncommitted>,
    /// The part of the share that is in use, and the part of that which committed writes have.
    shared_bytes: u64,
    committed_bytes: u64,
    /// The part of that about which the core has [asked](PermitReport::AwaitsFollowers).
    awaited_bytes: Option<u64>,
    permit: Permit,
    wants_permit: bool,
    /// The latest transaction, and the bytes that it has freed and not taken again.
    credit: Option<(OperationId, u64)>,
    /// Whether the transaction that is between two slices needs the permit.
    pub(crate) is_permit_detained: bool,
}

impl Growth {
    /// Limits the next write.
    #[inline]
    pub(crate) fn begin_write(
        &mut self,
        writer: Writer,
        topology: &Topology,
        store: &mut impl Records,
    ) {
        let Some(bytes_max) = self.share else { return };
        let mut limit = match &mut self.permit {
            Permit::Held(permit) if writer.needs_permit => permit.limit_for(writer, topology),
            _ => GrowthLimit { bytes_max, used_bytes: self.shared_bytes, is_final: false },
        };
        let credit = self.credit_of(writer).map_or(0, |bytes| *bytes);
        limit.bytes_max = limit.bytes_max.saturating_add(credit);
        store.limit_growth(limit);
    }

    /// Records that a run of the transaction `id` begins.
    pub(crate) fn begin_transaction(&mut self, id: OperationId) {
        self.credit = Some((id, 0));
    }

    #[inline]
    fn credit_of(&mut self, writer: Writer) -> Option<&mut u64> {
        let (id, bytes) = self.credit.as_mut()?;
        (writer.is_transaction && *id == writer.id).then_some(bytes)
    }

    /// Counts what the write has taken. Returns whether it has to be repeated.
    #[inline]
    pub(crate) fn end_write(
        &mut self,
        writer: Writer,
        topology: &Topology,
        store: &mut impl Records,
    ) -> bool {
        if self.share.is_none() {
            return false;
        }
        let is_put_off = store.is_write_put_off();
        self.wants_permit |= is_put_off;
        let mut bytes = store.end_growth_limit();
        if let Some(credit) = self.credit_of(writer) {
            bytes -= *credit as i64;
            *credit = bytes.min(0).unsigned_abs();
        }
        if bytes > 0 {
            self.count(writer, bytes.unsigned_abs(), topology);
        }
        is_put_off
    }

    fn count(&mut self, writer: Writer, bytes: u64, topology: &Topology) {
        let Some(group) = topology.leading.at(writer.point) else { return };
        let shared_bytes = match &mut self.permit {
            Permit::Held(permit) if writer.needs_permit => {
                permit.used_bytes += bytes;
                None
            }
            _ => Some(bytes),
        };
        self.shared_bytes += shared_bytes.unwrap_or(0);
        let group = group.arcs.first();
        let unlogged = self.uncommitted.iter_mut().rev().take_while(|write| write.turn.is_none());
        // A transaction may be logged after later writes, so it joins only the writes at its own point.
        let mut alike = unlogged.filter(|write| {
            write.group == group
                && write.shared_bytes.is_some() == shared_bytes.is_some()
                && (!writer.is_transaction || write.point == writer.point)
        });
        match alike.next() {
            Some(write) => write.shared_bytes = write.shared_bytes.map(|earlier| earlier + bytes),
            None => {
                self.uncommitted.push(Uncommitted {
                    group,
                    point: writer.point,
                    turn: None,
                    shared_bytes,
                });
            }
        }
    }

    /// Records that the writes of a `group` are logged with this `turn`. Without one they have changed nothing.
    /// Those at the `held` point are logged when their transaction has ended.
    #[inline]
    pub(crate) fn on_logged(&mut self, group: Point, turn: Option<u64>, held: Option<Point>) {
        if self.uncommitted.is_empty() {
            return;
        }
        let is_new = |write: &Uncommitted| {
            write.group == group && write.turn.is_none() && Some(write.point) != held
        };
        for write in self.uncommitted.iter_mut().filter(|write| is_new(write)) {
            write.turn = turn;
        }
        self.forget(is_new);
    }

    /// Records that a quorum has the writes of a `group` up to the turn `committed`.
    #[inline]
    pub(crate) fn on_committed(&mut self, group: Point, committed: u64) {
        let is_committed = |write: &mut Uncommitted| {
            write.group == group && write.turn.is_some_and(|turn| turn <= committed)
        };
        for write in self.uncommitted.extract_if(.., is_committed) {
            self.committed_bytes += write.shared_bytes.unwrap_or(0);
        }
    }

    /// Frees the share of the writes that were committed when the core last asked.
    pub(crate) fn on_stored(&mut self) {
        let bytes = self.awaited_bytes.take().expect("a core hears of it only on request");
        self.committed_bytes -= bytes;
        self.shared_bytes -= bytes;
    }

    pub(crate) fn on_resigned(&mut self, group: Point) {
        self.forget(|write| write.group == group);
    }

    #[inline]
    fn forget(&mut self, is_over: impl Fn(&Uncommitted) -> bool) {
        for write in self.uncommitted.extract_if(.., |write| is_over(write)) {
            self.shared_bytes -= write.shared_bytes.unwrap_or(0);
        }
    }

    pub(crate) fn on_permit(&mut self, spaces: BTreeMap<NodeKey, u64>) {
        assert!(matches!(self.permit, Permit::Requested), "a core gets the permit only on request");
        self.permit = Permit::Held(HeldPermit { spaces, used_bytes: 0, first_user: None });
        self.wants_permit = false;
    }

    /// Asks for the permit, returns it, or asks about the followers, at the end of a turn.
    #[inline]
    pub(crate) fn next_report(&mut self) -> Option<PermitReport> {
        if self.committed_bytes > self.share.unwrap_or(0) / COMMITTED_DIVISOR
            && self.awaited_bytes.is_none()
        {
            self.awaited_bytes = Some(self.committed_bytes);
            return Some(PermitReport::AwaitsFollowers);
        }
        if matches!(self.permit, Permit::Held(_)) && !self.is_permit_detained {
            self.permit = Permit::Committing;
        }
        match self.permit {
            Permit::Unwanted if self.wants_permit => {
                self.permit = Permit::Requested;
                Some(PermitReport::Wanted)
            }
            Permit::Committing
                if self.uncommitted.iter().all(|write| write.shared_bytes.is_some()) =>
            {
                self.permit = Permit::Unwanted;
                Some(PermitReport::Returned)
            }
            _ => None,
        }
    }
}

impl HeldPermit {
    /// The least space among the members of the writer's group.
    #[cold]
    fn limit_for(&mut self, writer: Writer, topology: &Topology) -> GrowthLimit {
        let members = topology.present_in_group(writer.point).into_iter();
        let least = members.filter_map(|(node, _)| self.spaces.get(&node).copied()).min();
        GrowthLimit {
            bytes_max: least.unwrap_or(u64::MAX),
            used_bytes: self.used_bytes,
            is_final: *self.first_user.get_or_insert(writer.id) == writer.id,
        }
    }
}
