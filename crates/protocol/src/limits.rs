//! The configured limits on the input that decoders accept.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::hosts::AllowedHosts;
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Consistency;

/// Limits of the decoders.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Longest accepted item: key, value and memcached's own per-item overhead of about 50 bytes.
    /// In the Redis protocol only the value counts. A larger store is rejected as too large and its
    /// data is skipped.
    pub item_bytes_max: u32,
    /// Replaces a lower `item_bytes_max` in the Redis protocol.
    pub redis_value_bytes_max: u32,
    /// Replaces a lower `multiget_line_bytes_max` in the Redis protocol.
    pub redis_command_bytes_max: usize,
    /// A line that has no end after this many bytes closes the connection (memcached: 2048),
    /// except `get` and `gets`, which `multiget_line_bytes_max` bounds.
    pub line_bytes_max: usize,
    /// Longest accepted `get` or `gets` line, in bytes; a longer one closes the connection. Also
    /// limits a Redis command, unless [`Limits::query_bytes_max`] raises it.
    pub multiget_line_bytes_max: usize,
    /// Maximum words in a Redis command array, [`Limits::WORDS_LEAST`] to [`Limits::WORDS_MOST`];
    /// more close the connection.
    pub words_max: usize,
    /// A store whose data block is at least this long is returned before its data has arrived, as
    /// [`Step::StoreHeader`](crate::Step::StoreHeader).
    pub body_bytes_streamed: u32,
    /// Maximum bytes of commands that a connection may queue for one transaction.
    pub transaction_bytes_max: usize,
    /// `MGET`, `MSET`, `DEL` and similar commands on one hash tag are transactions up to this
    /// length. Zero outside a strict cluster.
    pub atomic_write_bytes_max: usize,
    /// Whether `MGET`, `MSET`, `DEL` and similar commands are atomic for any keys: on a standalone
    /// node.
    pub isolates_multi_key: bool,
    /// Number of databases that can be selected, 1 to
    /// [`Database::COUNT_MAX`].
    pub databases: u8,
    /// The databases that are pinned to one core, and so cannot be swapped.
    pub pinned: Databases,
    /// The host names that the HTTP port accepts.
    pub hosts: AllowedHosts,
    /// The read and write quorums, indexed by the code of their [`Consistency`].
    pub quorums: [(u8, u8); Consistency::COUNT],
    /// Set while the cluster may have nodes that lack the commands and types of Redis' modules.
    pub has_older_nodes: Option<Arc<AtomicBool>>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            item_bytes_max: 1 << 20,
            redis_value_bytes_max: 0,
            redis_command_bytes_max: 0,
            line_bytes_max: 2048,
            multiget_line_bytes_max: 8 << 20,
            words_max: Self::WORDS_MOST,
            body_bytes_streamed: 16 << 10,
            transaction_bytes_max: 8 << 20,
            atomic_write_bytes_max: 0,
            isolates_multi_key: false,
            databases: Database::COUNT_MAX as u8,
            pinned: Databases::NONE,
            hosts: AllowedHosts::default(),
            quorums: [(1, 1); Consistency::COUNT],
            has_older_nodes: None,
        }
    }
}

impl Limits {
    #[inline]
    pub(crate) fn refuses_modules(&self) -> bool {
        self.has_older_nodes.as_ref().is_some_and(|it| it.load(Ordering::Acquire))
    }

    /// The lowest [`Limits::words_max`]: shorter commands are not counted.
    pub const WORDS_LEAST: usize = 16;
    /// The highest `words_max`, as in Redis 6.
    pub const WORDS_MOST: usize = 1 << 20;

    /// Maximum bytes of a Redis command that is buffered whole.
    pub fn query_bytes_max(&self) -> usize {
        (self.multiget_line_bytes_max.max(self.redis_command_bytes_max))
            .max(self.value_bytes_max() + (64 << 10))
    }

    /// Database `number`, if there is one.
    pub fn database(&self, number: u64) -> Option<Database> {
        let number = u8::try_from(number).ok().filter(|number| *number < self.databases)?;
        Database::new(number)
    }

    /// The longest value in the Redis protocol.
    #[inline]
    pub fn value_bytes_max(&self) -> usize {
        self.item_bytes_max.max(self.redis_value_bytes_max) as usize
    }

    /// Whether the Redis protocol accepts a value of this length.
    #[inline]
    pub fn value_fits(&self, value_bytes: usize) -> bool {
        value_bytes <= self.item_bytes_max as usize || value_bytes <= self.value_bytes_max()
    }

    /// Whether an item of these lengths is within [`Limits::item_bytes_max`], as memcached counts.
    #[inline]
    pub fn item_fits(&self, key_bytes: usize, flags: u32, value_bytes: u64) -> bool {
        ringlane_types::item_fits(key_bytes, flags, value_bytes, self.item_bytes_max)
    }
}
