//! Outcomes summed over all commands: hits and misses by protocol, and errors by code.
//!
//! Most requests are hits, so hits are not counted but derived: the requested keys minus the
//! misses.

use super::{CommandStats, ERROR_CODES, PROTOCOLS, REDIS, name};

/// The commands that read values, in any protocol.
const READS: [&str; 8] = ["get", "gets", "gat", "gats", "mg", "mget", "getex", "getdel"];

pub(super) fn is_read(name: &str) -> bool {
    READS.iter().any(|read| read.eq_ignore_ascii_case(name))
}

/// Read counts of one protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reads {
    /// Keys requested.
    pub keys: u64,
    /// Keys that were missing, or whose read returned an error.
    pub misses: u64,
}

/// Sums over all commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Calls, plus commands rejected as malformed.
    pub commands: u64,
    /// For each of [`PROTOCOLS`].
    pub reads: [Reads; PROTOCOLS.len()],
    /// For each of [`ERROR_CODES`].
    pub errors: [u64; ERROR_CODES.len()],
    /// Writes that were refused for lack of memory.
    pub refused_writes: u64,
}

impl Outcomes {
    /// Adds another core's sums.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::wrapping_add);
    }

    /// Returns the increase since `earlier`.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub);
        self
    }

    fn combine(&mut self, other: &Self, by: fn(u64, u64) -> u64) {
        self.commands = by(self.commands, other.commands);
        self.refused_writes = by(self.refused_writes, other.refused_writes);
        for (own, other) in self.reads.iter_mut().zip(other.reads) {
            *own = Reads { keys: by(own.keys, other.keys), misses: by(own.misses, other.misses) };
        }
        self.errors.iter_mut().zip(other.errors).for_each(|(own, other)| *own = by(*own, other));
    }
}

impl CommandStats {
    /// The sums so far.
    pub fn outcomes(&self) -> Outcomes {
        let mut sums = Outcomes { errors: self.errors, ..Outcomes::default() };
        sums.refused_writes = self.refusals.refused_writes;
        sums.reads[REDIS] = self.collection_reads;
        for protocol in 0..PROTOCOLS.len() {
            for (code, (&calls, rare)) in self.of_protocol(protocol).enumerate() {
                sums.commands += calls + rare.rejected;
                if calls > 0 && name(protocol, code).is_some_and(is_read) {
                    sums.reads[protocol].keys += calls + rare.further_keys;
                    sums.reads[protocol].misses += rare.missed + rare.failed;
                }
            }
        }
        sums
    }
}
