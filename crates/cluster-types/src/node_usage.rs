//! Usage statistics of a node, which members exchange so that any node can report the cluster's
//! totals.

use ringlane_types::wire::{CodecError, Reader, Writer};

/// The usage of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeUsage {
    /// The number of items, replicas included.
    pub items: u64,
    /// The size of the items in bytes.
    pub bytes: u64,
    /// The memory limit in bytes.
    pub limit_bytes: u64,
    /// The number of open client connections.
    pub connections: u64,
    /// The rate of client requests.
    pub requests_per_second: u64,
}

impl NodeUsage {
    /// Returns each statistic with its name.
    pub fn stats(&self) -> [(&'static str, u64); 5] {
        [
            ("items", self.items),
            ("bytes", self.bytes),
            ("limit_bytes", self.limit_bytes),
            ("connections", self.connections),
            ("requests_per_second", self.requests_per_second),
        ]
    }

    /// Appends the statistics to a message.
    pub fn write(&self, out: &mut impl Writer) {
        self.stats().into_iter().for_each(|(_, value)| out.put_u64(value));
    }

    /// Reads what [`Self::write`] has appended.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            items: reader.u64()?,
            bytes: reader.u64()?,
            limit_bytes: reader.u64()?,
            connections: reader.u64()?,
            requests_per_second: reader.u64()?,
        })
    }
}
