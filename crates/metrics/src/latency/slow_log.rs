//! The slow log (SLOWLOG): the most recent slow calls of all cores and protocols.
//!
//! An entry holds only the beginning of the call's first key, never a value or a password.

use std::collections::VecDeque;

use arrayvec::ArrayVec;

use ringlane_config::SlowLogConfig;
use ringlane_protocol::command_stats::CommandId;
use ringlane_types::time::Instant;

/// Bytes of a key that are kept.
pub(super) const KEY_BYTES_MAX: usize = 64;

/// Slow calls of one command that arrived together and whose replies were sent together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCalls {
    /// The command.
    pub command: CommandId,
    /// The number of calls.
    pub count: u32,
    /// A prefix of the first call's first key; empty if there is no key.
    pub key: ArrayVec<u8, KEY_BYTES_MAX>,
    /// The length of that key.
    pub key_bytes: u32,
    /// Size of the receive that carried the calls, plus the rest of a long value.
    pub received_bytes: u32,
    /// Microseconds from their arrival to the turn that decoded them: their connection was held back.
    pub queued_micros: u32,
    /// Microseconds from the start of that turn to the start of the turn that sent the replies.
    pub waited_micros: u32,
    /// Whether the replies were still pending after decoding: waiting for another core or node, or
    /// for buffer space. Otherwise the replies were already encoded and only waited to be sent.
    pub were_pending: bool,
    /// Microseconds of that last turn, which served other connections too.
    pub turn_micros: u32,
}

impl SlowCalls {
    /// The total latency in microseconds.
    pub fn micros(&self) -> u64 {
        [self.queued_micros, self.waited_micros, self.turn_micros].map(u64::from).iter().sum()
    }
}

/// A slow log entry: the calls and their client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowEntry {
    /// The calls.
    pub calls: SlowCalls,
    /// When the replies were sent.
    pub at: Instant,
    /// The core of their connection.
    pub core: u32,
    /// The client's address.
    pub client: String,
    /// A prefix of the client's name; empty if it has none.
    pub client_name: String,
    /// Size of the send that carried the replies, and possibly other replies.
    pub sent_bytes: u64,
}

/// The slow log of a node.
#[derive(Clone, Debug, Default)]
pub struct SlowLog {
    config: SlowLogConfig,
    /// The latest first.
    entries: VecDeque<SlowEntry>,
    /// The number of entries ever added.
    added: u64,
}

impl SlowLog {
    /// Creates an empty slow log.
    pub fn new(config: SlowLogConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// The current settings.
    pub fn config(&self) -> SlowLogConfig {
        self.config
    }

    /// Changes the settings, and drops the oldest entries if there are too many.
    pub fn configure(&mut self, config: SlowLogConfig) {
        self.config = config;
        self.entries.truncate(config.entries_max as usize);
    }

    /// Adds an entry, replacing the oldest if the log is full.
    pub fn add(&mut self, entry: SlowEntry) {
        self.entries.push_front(entry);
        self.entries.truncate(self.config.entries_max as usize);
        self.added += 1;
    }

    /// Removes all entries. Their ids are not reused.
    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The entries with their numbers, the latest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = (u64, &SlowEntry)> {
        self.entries.iter().enumerate().map(|(age, entry)| (self.added - 1 - age as u64, entry))
    }
}
