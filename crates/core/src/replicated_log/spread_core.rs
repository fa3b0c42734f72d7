//! What a core does only with several groups, when its shard has keys that it leads beside keys that it
//! follows, and its coordinator chooses their versions.

use std::collections::VecDeque;

use super::cores::Cores;
use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::shared_replication::Report;
use ringlane_cluster::coordinator::ServedKeys;
use ringlane_cluster::flushed::Flushed;
use ringlane_cluster::version::Version;
use ringlane_engine::Engine;
use ringlane_engine::cluster::NoPeers;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_ring::KeySet;
use ringlane_types::key::{Database, Databases};

/// The groups whose keys a core is removing, and the cursor of the first.
#[derive(Default)]
pub(super) struct Drops {
    groups: VecDeque<KeySet>,
    cursor: u64,
}

impl Drops {
    pub(super) fn add(&mut self, keys: KeySet) {
        self.groups.push_back(keys);
    }

    /// Removes a slice of the keys. True if more are left.
    pub(super) fn advance(&mut self, cx: &mut CoreContext<'_>, cores: &mut Cores<'_>) -> bool {
        let Some(keys) = self.groups.front() else { return false };
        let time = cx.engine.shard().expiry_time(cx.now);
        let next = cx.engine.shard_mut().drop_keys(keys, self.cursor, time);
        if next.is_none() {
            cores.report(
                cx.engine.config().core,
                Report::Applied { group: keys.arcs.first(), is_stored: true },
            );
            self.groups.pop_front();
        }
        self.cursor = next.unwrap_or(0);
        !self.groups.is_empty()
    }
}

/// Has the coordinator execute the requests for these `keys`, and begin no others.
pub(super) fn serve(keys: ServedKeys, cx: &mut CoreContext<'_>, links: &mut LinkTable) {
    cx.engine.coordinate(cx.now, links, |coordinator, turn| coordinator.serve(keys, turn));
}

/// Whether a request that has begun may still use the shard.
pub(super) fn is_executing(engine: &Engine) -> bool {
    engine.coordinator().is_some_and(|it| it.is_executing()) || engine.shard().has_backlogs()
}

/// Executes the flushes among another leader's `records`. Each also covers the keys that this node leads, so
/// it must reach their logs, and their later versions must pass it.
pub(super) fn take_flushes(records: &[u8], cx: &mut CoreContext<'_>) {
    for record in JournalRecords::new(records) {
        if let Ok(JournalRecord::Flush(databases, Some(version))) = record {
            let flushed = Flushed::of(databases, Version(version));
            cx.engine.coordinate(cx.now, &mut NoPeers, |coordinator, turn| {
                coordinator.flush(&flushed, turn)
            });
        }
    }
}

/// Prepares the coordinator to lead logs that have no version from `next_version` on. Returns the records
/// of the shard's flushes, which those logs may lack.
pub(super) fn prepare(next_version: u64, engine: &mut Engine) -> Vec<u8> {
    let (mut records, mut newest) = (Vec::new(), next_version);
    for database in Database::all() {
        if let version @ 1.. = engine.shard().flushed_records(database) {
            JournalRecord::Flush(Databases::only(database), Some(version)).put(&mut records);
            newest = newest.max(version);
        }
    }
    engine.coordinator_mut().expect("groups have coordinators").pass_version(Version(newest));
    records
}
