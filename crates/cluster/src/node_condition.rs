//! The problems and the copy progress of a node, which members exchange so that the status of any node covers all of them.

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
}

/// How far a node has come in copying its keys. Both fields are estimates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    /// From 0 to 99.
    pub percent: u8,
    /// At the average rate so far; `None` until anything has arrived.
    pub seconds_left: Option<u32>,
}

/// The condition of one node. By default it has no problem, and copies nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCondition {
    problems: u32,
    /// Set while the node copies keys and can estimate the rest.
    pub copy: Option<CopyProgress>,
}

impl NodeCondition {
    /// Adds `problem` if it `is_present`.
    #[must_use]
    pub fn with(self, problem: Problem, is_present: bool) -> Self {
        Self { problems: self.problems | (u32::from(is_present) << problem as u32), ..self }
    }

    /// Whether the node has this problem.
    pub fn has(self, problem: Problem) -> bool {
        self.problems & (1 << problem as u32) != 0
    }

    /// Writes an absent value as all ones.
    pub(crate) fn write(self, out: &mut impl Writer) {
        out.put_u32(self.problems);
        out.put_u8(self.copy.map_or(u8::MAX, |copy| copy.percent));
        out.put_u32(self.copy.and_then(|copy| copy.seconds_left).unwrap_or(u32::MAX));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (problems, percent, seconds) = (reader.u32()?, reader.u8()?, reader.u32()?);
        let seconds_left = (seconds != u32::MAX).then_some(seconds);
        Ok(Self {
            problems,
            copy: (percent < 100).then_some(CopyProgress { percent, seconds_left }),
        })
    }
}
