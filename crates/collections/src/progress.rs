//! The size of a slice (the part of a long command that runs without a pause), and the state kept
//! between slices.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::long_reply::LongReply;
use ringlane_types::program::EventOverride;

/// What an element counts besides its bytes: one that is passed, and one that is looked up or removed.
pub(crate) const PASSED_BYTES: usize = 32;
pub(crate) const SINGLED_BYTES: usize = 512;

/// No error: the slice has ended before the command.
pub(crate) const PAUSED: &str = "";

/// Elements that a slice looks up, adds or removes, at a few microseconds each. It passes 16 times as many.
pub(crate) const SLICE_ELEMENTS: usize = 128;
pub(crate) const SLICE_BYTES: usize = SLICE_ELEMENTS * SINGLED_BYTES;

/// How much of a command is done at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// All of it.
    #[default]
    Whole,
    /// All of it if that is about a slice, and else nothing.
    IfShort,
    /// A slice.
    Sliced,
}

/// How far a command has come.
#[derive(Debug, Default)]
pub struct SliceProgress {
    /// The reply's length at the end of the last slice, if the command is unfinished.
    pub(crate) paused_at: Option<usize>,
    /// Where its loop goes on: bytes of arguments that are left, or elements that are done.
    pub(crate) position: usize,
    /// What it counts.
    pub(crate) tally: usize,
    /// Bytes that it has searched.
    pub(crate) searched: usize,
    /// The elements that it has found or drawn.
    pub(crate) indexes: Vec<usize>,
    /// Geo members found but not yet written to the reply: the sort key and the rank of each.
    pub(crate) matches: BTreeSet<(u64, usize)>,
    pub(crate) removal: Option<Removal>,
    /// What keyspace notifications call what it has changed.
    pub reported: EventOverride,
    /// The remainder of the reply, if the reply is sent in parts.
    pub rest: Option<LongReply>,
}

/// What is left to be removed.
#[derive(Debug)]
pub(crate) enum Removal {
    /// These members of a sorted set.
    Ranks(Range<usize>),
    /// This many elements at the ends of a list.
    Ends { front: usize, back: usize },
    /// These elements of a stream.
    Span(Range<usize>),
    /// The elements at [`SliceProgress::indexes`], which ascend.
    Found,
}

impl SliceProgress {
    /// Whether the command has not been finished.
    pub fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }
}
