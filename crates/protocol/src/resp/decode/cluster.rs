//! Decodes CLUSTERSCAN and the CLUSTER subcommands, for clients that route each key to its node
//! themselves.
//!
//! CLUSTER KEYSLOT works on every port. The other subcommands work only on ports that present
//! Redis' cluster mode, which the node checks.

use super::Decoded;
use super::invocation::Invocation;
use super::node::read_scan_options;
use crate::resp::options::{Refusal, SYNTAX, integer};
use crate::resp::{ClusterQuery, RespCommand, RespQuery, Scan};
use ringlane_types::call;
use ringlane_types::scan_cursor::ClusterCursor;

pub(crate) mod maintenance;

/// Number of slots, numbered from 0.
const SLOTS: i64 = 1 << 14;

impl<'b> Invocation<'b, '_> {
    /// Decodes CLUSTERSCAN, or a subcommand of CLUSTER.
    pub(super) fn about_cluster(mut self) -> Decoded<'b> {
        use RespCommand::*;
        let query = match self.command {
            ClusterKeySlot => {
                let key = self.argument()?;
                return Ok(self.ask(RespQuery::KeySlot(key)));
            }
            ClusterScan => self.cluster_scan()?,
            ClusterSlots => ClusterQuery::Slots,
            ClusterShards => ClusterQuery::Shards,
            ClusterNodes => ClusterQuery::Nodes,
            ClusterInfo => ClusterQuery::Info,
            ClusterMyId => ClusterQuery::NodeId,
            ClusterMyShardId => ClusterQuery::ShardId,
            ClusterCountFailureReports => ClusterQuery::Failures(self.argument()?),
            ClusterCountKeysInSlot => {
                let slot = slot(integer(self.argument()?)?).ok_or("ERR Invalid slot")?;
                ClusterQuery::KeyCount(self.database, slot)
            }
            ClusterGetKeysInSlot => {
                let (number, count) = (integer(self.argument()?)?, integer(self.argument()?)?);
                let slot = slot(number).filter(|_| count >= 0);
                let slot = slot.ok_or("ERR Invalid slot or number of keys")?;
                let count = u32::try_from(count).unwrap_or(u32::MAX);
                ClusterQuery::Keys(self.database, slot, count)
            }
            _ => unreachable!("{:?} is not for the node", self.command),
        };
        Ok(self.ask(RespQuery::Cluster(query)))
    }

    /// `CLUSTERSCAN cursor [MATCH pattern] [COUNT number] [TYPE type] [SLOT slot]`
    fn cluster_scan(&mut self) -> Result<ClusterQuery<'b>, Refusal> {
        let (cursor, mut only) = (self.argument()?, None);
        let scan = read_scan_options(0, self.arguments, |option, value| match (option, only) {
            (b"SLOT", None) => {
                let number = call::integer(value).and_then(slot);
                only = Some(number.ok_or("ERR Invalid or out of range slot")?);
                Ok(())
            }
            (b"SLOT", Some(_)) => Err("ERR SLOT option can only be specified once".into()),
            _ => Err(SYNTAX),
        })?;
        let cursor = ClusterCursor::parse(cursor).ok_or("ERR Invalid cursor")?;
        if cursor.number != 0 && only.is_some_and(|only| only != cursor.slot) {
            return Err("ERR Cursor slot mismatch with SLOT argument".into());
        }
        Ok(ClusterQuery::Scan(self.database, Scan { cursor: cursor.number, ..scan }, only))
    }
}

fn slot(number: i64) -> Option<u16> {
    (0..SLOTS).contains(&number).then_some(number as u16)
}
