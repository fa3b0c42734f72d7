//! Decodes the CLUSTER subcommands, for clients that route each key to its node themselves.
//!
//! CLUSTER KEYSLOT works on every port. The other subcommands work only on ports that present
//! Redis' cluster mode, which the node checks.

use super::Decoded;
use super::invocation::Invocation;
use crate::resp::options::integer;
use crate::resp::{ClusterQuery, RespCommand, RespQuery};

/// Number of slots, numbered from 0.
const SLOTS: i64 = 1 << 14;

impl<'b> Invocation<'b, '_> {
    /// Decodes a subcommand of CLUSTER.
    pub(super) fn about_cluster(mut self) -> Decoded<'b> {
        use RespCommand::*;
        let query = match self.command {
            ClusterKeySlot => {
                let key = self.argument()?;
                return Ok(self.ask(RespQuery::KeySlot(key)));
            }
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
}

fn slot(number: i64) -> Option<u16> {
    (0..SLOTS).contains(&number).then_some(number as u16)
}
