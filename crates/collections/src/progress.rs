//! The size of a slice (the part of a long command that runs without a pause), and the state kept
//! between slices.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::long_reply::LongReply;
use ringlane_types::program::EventOverride;

/// The fixed cost, in budget bytes, of scanning an element, and of looking one up or removing it.
pub(crate) const PASSED_BYTES: usize = 32;
pub(crate) const SINGLED_BYTES: usize = 512;

/// Not an error: the slice ended before the command finished.
pub(crate) const PAUSED: &str = "";

/// Elements that a slice looks up, adds or removes, a few microseconds each; it scans 16x as many.
pub(crate) const SLICE_ELEMENTS: usize = 128;
pub(crate) const SLICE_BYTES: usize = SLICE_ELEMENTS * SINGLED_BYTES;

/// How much of a command is done at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// The whole command.
    #[default]
    Whole,
    /// The whole command if it fits in about one slice, and otherwise nothing.
    IfShort,
    /// A slice.
    Sliced,
}

/// A command's progress, kept between slices.
#[derive(Debug, Default)]
pub struct SliceProgress {
    /// The reply's length at the end of the last slice, if the command is unfinished.
    pub(crate) paused_at: Option<usize>,
    /// Where the command's loop resumes: argument bytes left, or elements done.
    pub(crate) position: usize,
    /// A counter whose meaning depends on the command.
    pub(crate) tally: usize,
    /// Bytes scanned so far.
    pub(crate) searched: usize,
    /// The indexes of the elements found or sampled.
    pub(crate) indexes: Vec<usize>,
    /// Geo members found but not yet written to the reply: the sort key and the rank of each.
    pub(crate) matches: BTreeSet<(u64, usize)>,
    pub(crate) removal: Option<Removal>,
    /// Whether a command that examines its arguments first has begun to make its changes.
    pub(crate) is_changing: bool,
    /// Whether the command alone brings more fields than a small hash holds.
    pub(crate) is_bulk: bool,
    /// Overrides the keyspace notification for the change.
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
