//! Plays the sidecar by hand.

use std::net::SocketAddr;

use ringlane_harness::wait_for;
use ringlane_protocol::compact::audit::{AuditQuery, RowCopy};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::work::{WorkQuery, read_core_time, read_entries, write_followed};
use ringlane_protocol::compact::{Opcode, Status, Topology};
use ringlane_types::backing::{FollowedPrefix, RowCondition, WorkKind, row_digest};

use crate::compact_features::wire::{Wire, connect, on};

#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    pub key: String,
    pub kind: WorkKind,
    pub value: String,
    pub version: u64,
    pub condition: Option<RowCondition>,
    pub is_repeated: bool,
    /// The connection that has taken it.
    pub wire: usize,
}

impl Work {
    /// Whether the write may replace a row with this version and value.
    pub fn admits(&self, version: u64, row: Option<&str>) -> bool {
        let digest = row_digest(row.map(str::as_bytes));
        self.condition.is_none_or(|it| it.admits(Some(version), digest))
    }
}

/// One connection for each core of each node.
pub struct Sidecar(pub Vec<Wire>);

impl Sidecar {
    pub fn of(nodes: &[SocketAddr]) -> Self {
        let mut wires = Vec::new();
        for &node in nodes {
            let list = connect(node).hello(None);
            for core in 0..Topology::from_bytes(&list).expect("a list").core_count {
                let (mut wire, value) = (connect(node), &core.to_le_bytes());
                wire.demand(Status::Ok, Frame { value, ..Frame::new(Opcode::Core, 1) });
                wires.push(wire);
            }
        }
        Self(wires)
    }

    /// The work that is due.
    pub fn take(&mut self) -> Vec<Work> {
        let query = WorkQuery { entries_max: 1000, is_urgent: false, wants_conditions: true };
        let value = &query.to_bytes();
        let (mut taken, text) = (Vec::new(), |bytes: &[u8]| String::from_utf8_lossy(bytes).into());
        for (wire, client) in self.0.iter_mut().enumerate() {
            let reply =
                client.demand(Status::Ok, Frame { value, ..Frame::new(Opcode::WorkTake, 1) });
            taken.extend(read_entries(&reply.value).expect("entries").iter().map(|it| Work {
                key: text(it.key),
                kind: it.kind,
                value: text(&it.value.to_vec()),
                version: it.version,
                condition: it.condition,
                is_repeated: it.is_repeated,
                wire,
            }));
        }
        taken
    }

    /// Waits for this many entries, and returns them ordered by key.
    pub fn take_all(&mut self, count: usize) -> Vec<Work> {
        let mut taken = Vec::new();
        wait_for("work", || {
            taken.extend(self.take());
            taken.sort_by_key(|it: &Work| (it.key.clone(), !it.version));
            taken.dedup_by_key(|it| it.key.clone());
            taken.len() >= count
        });
        assert_eq!(taken.len(), count, "{taken:?}");
        taken
    }

    /// Waits for work, which must be this one entry.
    #[track_caller]
    pub fn expect(&mut self, kind: WorkKind, key: &str, value: &str) -> Work {
        let work = self.take_all(1).remove(0);
        assert_eq!((work.kind, &*work.key, &*work.value), (kind, key, value));
        work
    }

    fn report(&mut self, opcode: Opcode, work: &Work, value: &[u8]) -> Status {
        self.send(work, Frame { value, ..Frame::new(opcode, 1) })
    }

    /// Sends a report with the key and the version of `work`.
    pub fn send(&mut self, work: &Work, report: Frame<'_>) -> Status {
        let wire = &mut self.0[work.wire];
        wire.send(&[Frame { key: work.key.as_bytes(), version: Some(work.version), ..report }]);
        wire.reply().status
    }

    pub fn conflict(&mut self, work: &Work, row_version: u64) -> Status {
        self.report(Opcode::WorkConflict, work, &row_version.to_le_bytes())
    }

    pub fn invalidate(&mut self, key: &str) -> Status {
        self.0[0].send(&[on(Opcode::WorkInvalidate, key)]);
        self.0[0].reply().status
    }

    /// Declares a prefix to all cores, and returns the time of the last.
    pub fn follow(&mut self, prefix: FollowedPrefix<'_>) -> Result<u64, Status> {
        let mut value = Vec::new();
        write_followed(&prefix, &mut value);
        self.0.iter_mut().try_fold(0, |_, wire| {
            wire.send(&[Frame { value: &value, ..Frame::new(Opcode::WorkFollow, 1) }]);
            let reply = wire.reply();
            read_core_time(&reply.value).filter(|_| reply.status == Status::Ok).ok_or(reply.status)
        })
    }

    /// Sends a query to all cores. Returns the key, the version and the digest of each copy in the
    /// replies.
    pub fn audit(&mut self, query: AuditQuery<'_>) -> Vec<(Vec<u8>, u64, u64)> {
        let value = &query.to_bytes();
        let mut found = Vec::new();
        for wire in &mut self.0 {
            let reply =
                wire.demand(Status::Ok, Frame { value, ..Frame::new(Opcode::WorkAudit, 1) });
            let copies = RowCopy::read_all(&reply.value).expect("copies");
            found.extend(copies.iter().map(|it| (it.key.to_vec(), it.version, it.digest)));
        }
        found
    }

    pub fn commit(&mut self, work: &Work) -> Status {
        self.report(Opcode::WorkDone, work, b"")
    }

    pub fn reject(&mut self, work: &Work, reason: &str) -> Status {
        self.report(Opcode::WorkReject, work, reason.as_bytes())
    }

    pub fn fill(&mut self, work: &Work, row: Option<&str>) -> Status {
        let value = [&[row.is_some().into()], row.unwrap_or("").as_bytes()].concat();
        self.report(Opcode::WorkFill, work, &value)
    }

    /// Waits for the load of `key`, and ends it.
    #[track_caller]
    pub fn load(&mut self, key: &str, row: Option<&str>) {
        let work = self.expect(WorkKind::Load, key, "");
        assert_eq!(self.fill(&work, row), Status::Ok);
    }
}
