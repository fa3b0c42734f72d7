//! The storage formats and commands of lists, sets, hashes, sorted sets, streams and Bloom filters, and the
//! storage of JSON documents.
//!
//! A small collection is *packed* into one byte string, which its owner stores like any other
//! value. A larger collection is stored in blocks that its owner provides ([`Memory`]), so changing
//! an element costs the same with a thousand elements as with ten million. This crate does not know
//! where the blocks come from, has no source of randomness of its own, and reads no clock.
//!
//! Semantics and error messages are those of Redis 7.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;
use ringlane_types::{PackedForm, ValueType};

mod blocks;
mod command_context;
mod copying;
mod hashes;
mod iter;
mod labels;
mod layout;
mod limits;
mod lists;
mod long_reply;
mod memory;
mod modules;
mod options;
mod progress;
mod relocation;
mod sampling;
mod scores;
mod sequence;
mod sets;
mod slices;
mod sorted_sets;
mod streams;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod thresholds;
mod validate;

pub use blocks::BlockList;
use command_context::CommandContext;
pub use command_context::fault_of_count;
pub use hashes::deadlines::{push_timed_call, timed_call};
pub use iter::{BlockReader, adding_function, longest_dumped};
use layout::Layout;
pub use layout::score_order;
pub use long_reply::LongReply;
pub use memory::{BlockId, BlockLabel, Memory};
pub use options::positions;
use progress::PAUSED;
pub use progress::{Pace, SliceProgress};
pub use relocation::LocatedBlock;
pub use scores::{read as read_score, write as write_score, written as written_score};
use sequence::fixed_width::Even;
use sequence::{Index, Sequence};
pub use sequence::{WIDE_BLOCK_BYTES_MAX, hash as member_hash};
pub use streams::{Kept, Trim, name_missing_group};
pub use thresholds::Thresholds;

/// The size of the elements at which a collection can become packed again.
const SHRUNKEN_BYTES_MAX: usize = 500;

/// A collection, either packed or stored in blocks.
#[derive(Clone, Debug)]
pub struct Collection {
    value_type: ValueType,
    /// The elements; in score order for a sorted set.
    elements: Sequence,
    /// The secondary index: a large sorted set's scores by member name, unless it has few members, or a large hash's expiring
    /// fields in deadline order.
    scores: Index,
    /// Buffer for the [fixed-width](PackedForm::Even) packed form.
    even: Vec<u8>,
    /// The time of the last sweep. Fields that had expired by then may be gone from the blocks.
    swept: Instant,
    /// The number of a stream's consumer groups, if they have been counted.
    group_count: Option<u32>,
    last_uses: Option<Box<streams::LastUses>>,
}

/// What a command may use besides the collection.
#[derive(Clone, Copy, Debug)]
pub struct CollectionContext {
    /// The seed for hashing elements: constant for the life of the memory, and unknown to clients.
    pub seed: u64,
    /// Marks the cursors of this process. If it is 0, a hash of the seed does.
    pub scan_tag: u16,
    /// An unpredictable random number.
    pub random: u64,
    /// Maximum element size in bytes.
    pub element_bytes_max: usize,
    /// Maximum reply size, larger than the longest element. The number of elements that a command
    /// may handle is derived from this size.
    pub reply_bytes_max: usize,
    /// How much of the command is done now.
    pub pace: Pace,
    /// Commands cannot run in slices, so long ones are rejected.
    pub is_bounded: bool,
    /// Packed collections are sent to other nodes, and so keep to the forms of link version 18.
    pub is_replicated: bool,
    /// The remainder of a long reply may be deferred to [`SliceProgress::rest`].
    pub sends_parts: bool,
    /// The command's execution time, the same in all its slices; see [`timed_call`].
    pub now: Instant,
    /// The limits up to which a collection stays packed.
    pub thresholds: Thresholds,
}

impl CollectionContext {
    fn fits(&self, reply: &DataWriter<'_>) -> bool {
        reply.0.len() <= self.reply_bytes_max
    }
}

impl Collection {
    /// Creates an empty collection.
    pub fn new(value_type: ValueType) -> Self {
        let elements = Sequence::new(layout_of(value_type));
        let scores = Index::new(index_layout_of(value_type));
        Self {
            value_type,
            elements,
            scores,
            even: Vec::new(),
            swept: Instant::default(),
            group_count: None,
            last_uses: None,
        }
    }

    /// Replaces the contents with `packed`; an empty string means an empty collection.
    ///
    /// # Panics
    /// If this collection has blocks.
    #[inline]
    pub fn load(&mut self, value_type: ValueType, packed: &[u8]) {
        if std::mem::replace(&mut self.value_type, value_type) != value_type {
            self.scores.load(index_layout_of(value_type), &[0, 0]);
        }
        self.swept = Instant::default();
        self.group_count = None;
        self.last_uses = None;
        let packed = if packed.is_empty() { &[0, 0] } else { packed };
        self.elements.load(layout_of(value_type), packed);
    }

    /// Returns the packed form, or `None` if the collection has blocks. See
    /// [`CollectionContext::is_replicated`].
    #[inline]
    pub fn packed(&mut self, is_replicated: bool) -> Option<&[u8]> {
        if !is_replicated && self.elements.narrow().is_some() {
            return self.elements.narrow();
        }
        let plain = self.elements.packed()?;
        let is_even = match layout_of(self.value_type) {
            Layout::Ranked => {
                !is_replicated && sequence::narrow_scores::compact(plain, &mut self.even)
            }
            layout => Even::compact(layout, plain, &mut self.even),
        };
        Some(if is_even { &self.even } else { plain })
    }

    /// Frees the secondary index, if this type has none. A collection with blocks keeps its type.
    pub fn drop_unused_index(&mut self) {
        if !matches!(self.value_type, ValueType::Hash | ValueType::SortedSet) {
            self.scores = Index::NONE;
        }
    }

    /// Returns a packed copy of a collection with blocks that has become very small.
    pub fn shrunken(&self, thresholds: &Thresholds, memory: &impl Memory) -> Option<Self> {
        if self.elements.bytes() > SHRUNKEN_BYTES_MAX || self.is_timed() {
            return None;
        }
        let (mut plain, mut longest) = (PackedForm::Plain.header(self.count()).to_vec(), 0);
        self.elements.visit(0, memory, |element| {
            plain.extend_from_slice(element);
            longest = longest.max(element.len());
            true
        });
        // Half of the threshold, so that a collection near it does not change its form all the time.
        thresholds.allow(self.value_type, 2 * self.count(), longest).then(|| {
            let mut packed = Self::new(self.value_type);
            packed.load(self.value_type, &plain);
            packed
        })
    }

    /// The first or last element of a list, unless that is so long that it lies in several chunks.
    pub fn list_end<'m>(&'m self, is_first: bool, memory: &'m impl Memory) -> Option<&'m [u8]> {
        let index = if is_first { 0 } else { self.count().checked_sub(1)? };
        let beginning = self.elements.beginning_at(index, memory);
        let (start, end) = layout::string(beginning);
        beginning.get(start..end)
    }

    /// Like [`Collection::list_end`], for the packed form of a list.
    pub fn packed_list_end(packed: &[u8], is_first: bool) -> Option<&[u8]> {
        let elements = packed.get(layout::COUNT_BYTES..).filter(|it| !it.is_empty())?;
        Some(match Even::of(packed) {
            Some(even) if is_first => &elements[..even.first],
            Some(even) => &elements[elements.len() - even.first..],
            None if is_first => layout::text(elements),
            None => layout::text(&elements[layout::listed_before(elements, elements.len())..]),
        })
    }

    /// Number of the elements of a packed form.
    pub fn packed_count(packed: &[u8]) -> usize {
        let reported = || PackedForm::of(packed).map_or(0, |(_, count)| count);
        Even::of(packed).map_or_else(reported, |even| even.count(packed))
    }

    /// Whether a command at `time` would find all fields that had not expired then.
    pub fn is_whole_at(&self, time: Instant) -> bool {
        self.swept <= time
    }

    /// Whether the collection is packed, and so has no blocks.
    pub fn is_packed(&self) -> bool {
        self.elements.is_packed()
    }

    /// The kind of collection.
    pub fn value_type(&self) -> ValueType {
        self.value_type
    }

    /// Number of elements.
    pub fn count(&self) -> usize {
        self.elements.count()
    }

    /// Total size of the elements, including the secondary index.
    pub fn bytes(&self) -> usize {
        self.elements.bytes() + self.scores.bytes()
    }

    /// The ids of all blocks.
    pub fn blocks(&self) -> impl Iterator<Item = BlockId> {
        self.elements.blocks().iter().chain(self.scores.blocks().iter()).map(|block| block.id)
    }

    /// Number of blocks.
    pub fn block_count(&self) -> usize {
        self.elements.blocks().len() + self.scores.blocks().len()
    }

    /// Detaches one block from a collection that is being freed.
    pub fn take_block(&mut self) -> Option<BlockId> {
        let block = self.elements.blocks_mut().pop().or_else(|| self.scores.take_block());
        block.map(|block| block.id)
    }
}

fn index_layout_of(value_type: ValueType) -> Layout {
    if value_type == ValueType::Hash { Layout::Ranked } else { Layout::Scored }
}

fn layout_of(value_type: ValueType) -> Layout {
    match value_type {
        ValueType::List | ValueType::Stream | ValueType::Json | ValueType::Bloom => Layout::Listed,
        ValueType::Set => Layout::Member,
        ValueType::Hash => Layout::Field,
        ValueType::SortedSet => Layout::Ranked,
        ValueType::String => unreachable!("a string is no collection"),
    }
}

/// Executes a command on a collection, which is empty if the key did not exist. The reply, which
/// may be an error, is written to `reply`. Returns whether the collection has changed; the caller
/// must remove a collection left without elements. No elements are removed if the reply exceeds the
/// call's reply limit.
///
/// If `progress` is paused afterwards, at the pace [`Pace::Sliced`], call again with the same
/// `progress` and `reply`.
#[inline(always)]
pub fn run(
    call: &Call<'_>,
    collection: &mut Collection,
    memory: &mut impl Memory,
    context: &CollectionContext,
    reply: &mut Vec<u8>,
    progress: &mut SliceProgress,
) -> bool {
    reply.truncate(progress.paused_at.unwrap_or(0));
    let mut run =
        CommandContext::new(call, collection, memory, context, DataWriter(reply), progress);
    let outcome = match run.progress.removal.take() {
        Some(removal) => run.remove(removal),
        None if context.pace == Pace::IfShort && call.has_many_arguments() => Err(PAUSED),
        None => run.execute(call.function),
    };
    let has_changed = run.has_changed;
    // A dump piece may exceed the limit: it has at least one element, and repeats expiring fields.
    let is_piece = || call.function == KeyCommand::Dump && !call.arguments.0.is_empty();
    let is_given = has_changed || run.reply_fits() || is_piece();
    let outcome = if is_given { outcome } else { Err(limits::LONG_REPLY) };
    run.end();
    progress.paused_at = (outcome == Err(PAUSED)).then_some(reply.len());
    if progress.is_paused() {
        assert!(context.pace == Pace::Sliced || !has_changed, "what is put off has not begun");
    } else if let Err(refusal) = outcome {
        reply.clear();
        DataWriter(reply).error(refusal);
    }
    has_changed
}

/// Command dispatch; see [`CommandContext::execute`].
impl<M: Memory> CommandContext<'_, '_, M> {
    fn execute(&mut self, function: KeyCommand) -> command_context::Outcome {
        use KeyCommand::*;
        match function {
            Dump => self.dump(),
            LPush => self.push(true, false),
            RPush => self.push(false, false),
            LPushX => self.push(true, true),
            RPushX => self.push(false, true),
            LPop => self.pop(true),
            RPop => self.pop(false),
            LLen | HLen | SCard | ZCard => self.count(),
            LIndex => self.element_at(),
            LRange => self.list_range(),
            LSet => self.set_element(),
            LInsert => self.insert_beside(),
            LRem => self.remove_equal(),
            LTrim => self.trim(),
            LPos => self.positions(),
            SIsMember => self.has_member(),
            SRem => self.remove_members(),
            HScan | SScan | ZScan => self.scan(),
            SAdd => self.add_members(),
            SMIsMember => self.list_each(Self::has_member),
            SMembers => self.members(),
            SPop => self.pop_members(),
            SRandMember => self.sample(),
            ZAdd => self.add_scored(),
            ZIncrBy => self.add_to_score(),
            ZRem => self.remove_scored(),
            ZScore => self.score(),
            ZMScore => self.list_each(Self::score),
            ZRank => self.rank(false),
            ZRevRank => self.rank(true),
            ZCount | ZLexCount => self.count_range(function == ZLexCount),
            ZRange | ZRangeByScore | ZRangeByLex | ZRevRange | ZRevRangeByScore
            | ZRevRangeByLex => self.ranked_range(function),
            ZPopMin => self.pop_ranked(false),
            ZPopMax => self.pop_ranked(true),
            ZRemRangeByRank | ZRemRangeByScore | ZRemRangeByLex => self.remove_ranked(function),
            ZRandMember => self.sample(),
            GeoAdd => self.add_places(),
            GeoPos => self.list_each(Self::place),
            GeoHash => self.list_each(Self::geohash),
            GeoDist => self.distance(),
            GeoSearch | GeoRadius | GeoRadiusByMember => self.search_places(function),
            GeoSearchScored | GeoRadiusScored | GeoRadiusByMemberScored => {
                self.search_places(function)
            }
            XAdd => self.add_entry(),
            XLoad => self.load_entries(),
            XTrim => self.trim_entries(),
            XDel => self.delete_entries(),
            XLen => self.count_entries(),
            XRange | XRevRange => self.entry_range(function == XRevRange),
            XSetId => self.set_last_id(),
            XLastId => self.reply_last_id(),
            JsonLoad | BloomLoad => self.push(false, false),
            _ if function.is_about_groups() => self.execute_on_groups(function),
            _ if function.value_type() == ValueType::Json => self.execute_on_json(function),
            _ if function.value_type() == ValueType::Bloom => self.execute_on_filter(function),
            _ => self.execute_on_hash(function),
        }
    }

    fn execute_on_hash(&mut self, function: KeyCommand) -> command_context::Outcome {
        use KeyCommand::*;
        match function {
            HSet => self.set_fields(false),
            HMSet => self.set_fields(true),
            HSetNx => self.set_new_field(),
            HGet => self.field(),
            HMGet => self.list_each(Self::field),
            HGetAll => self.whole_hash(true, true),
            HKeys => self.whole_hash(true, false),
            HVals => self.whole_hash(false, true),
            HExists => self.has_field(),
            HStrLen => self.field_bytes(),
            HDel => self.remove_fields(),
            HIncrBy => self.add_to_field(),
            HIncrByFloat => self.add_decimal_to_field(),
            HRandField => self.sample(),
            HExpire | HPExpire | HExpireAt | HPExpireAt => self.expire_fields(function),
            HTtl | HPTtl | HExpireTime | HPExpireTime => self.field_deadlines(function),
            HPersist => self.persist_fields(),
            HSetEx => self.set_fields_with_options(),
            HGetEx | HGetDel => self.get_and_change_fields(function),
            HSweep => self.sweep(),
            HLoad => self.load_fields(),
            // A valid `HAt` has already been unwrapped by `timed_call`.
            HAt => Err(command_context::SYNTAX),
            _ => unreachable!("{function:?} works on no collection"),
        }
    }
}
