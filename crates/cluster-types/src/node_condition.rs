//! The problems, the copy progress, the evictions and the additional ports of a node. Members exchange
//! them, so that any node can describe all of them.

use ringlane_types::wire::{CodecError, Reader, Writer};

/// A reason why a running node is not healthy. Its number is its bit in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// It has recently refused a write for lack of memory.
    RefusedWrites = 0,
    /// Its last snapshot has failed.
    FailingSnapshots = 1,
    /// Its write-ahead log cannot be written.
    FailingLog = 2,
    /// It has acknowledged writes that no quorum has yet.
    ProvisionalWrites = 3,
    /// Its disk has taken nothing of the write-ahead log for some seconds.
    StalledLog = 4,
    /// A replica of a group that it leads has been behind for some seconds.
    LaggingReplica = 5,
    /// Another node is alive, but does not reply to this node's health check.
    BrokenLink = 6,
    /// One of its cores has had no turn for some seconds.
    StuckCore = 7,
}

/// How far a node has come in copying its keys. Both fields are estimates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    /// From 0 to 99.
    pub percent: u8,
    /// At the average rate so far; `None` until anything has arrived.
    pub seconds_left: Option<u32>,
}

/// The ports on which a node presents itself in another role than that of a master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RolePorts {
    /// Its `--sentinel-port`.
    pub sentinel: Option<u16>,
    /// Its `--replica-port`.
    pub replica: Option<u16>,
}

/// The condition of one node. By default it has no problem, and copies nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCondition {
    problems: u32,
    /// Set while the node copies keys and can estimate the rest.
    pub copy: Option<CopyProgress>,
    /// These do not change while the node runs.
    pub ports: RolePorts,
    /// The keys that it has evicted.
    pub evictions: u64,
    entries_behind: u64,
}

impl NodeCondition {
    /// Adds `problem` if it `is_present`.
    #[must_use]
    pub fn with(self, problem: Problem, is_present: bool) -> Self {
        Self { problems: self.problems | (u32::from(is_present) << problem as u32), ..self }
    }

    /// Sets [`Self::entries_behind`].
    #[must_use]
    pub fn behind_by(self, entries: u64) -> Self {
        Self { entries_behind: entries, ..self }
    }

    /// In a store, the entries of the log that the node has yet to store. Its leader reports that.
    pub fn entries_behind(self) -> u64 {
        self.entries_behind
    }

    /// Whether the node has this problem.
    pub fn has(self, problem: Problem) -> bool {
        self.problems & (1 << problem as u32) != 0
    }

    /// What remains true of a node that no longer reports.
    pub fn after_silence(self) -> Self {
        Self { ports: self.ports, evictions: self.evictions, ..Self::default() }
    }

    /// Writes an absent port as 0, and any other absent value as all ones.
    pub fn write(self, out: &mut impl Writer) {
        out.put_u32(self.problems);
        out.put_u8(self.copy.map_or(u8::MAX, |copy| copy.percent));
        out.put_u32(self.copy.and_then(|copy| copy.seconds_left).unwrap_or(u32::MAX));
        out.put_u16(self.ports.sentinel.unwrap_or(0));
        out.put_u16(self.ports.replica.unwrap_or(0));
        out.put_u64(self.evictions);
    }

    /// Reads what [`Self::write`] has appended.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let problems = reader.u32()?;
        let percent = reader.u8()?;
        let seconds = reader.u32()?;
        let seconds_left = (seconds != u32::MAX).then_some(seconds);
        let [sentinel, replica] = [reader.u16()?, reader.u16()?].map(|it| (it > 0).then_some(it));
        Ok(Self {
            problems,
            evictions: reader.u64()?,
            entries_behind: 0,
            ports: RolePorts { sentinel, replica },
            copy: (percent < 100).then_some(CopyProgress { percent, seconds_left }),
        })
    }
}
