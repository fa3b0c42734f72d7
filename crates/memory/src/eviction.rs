//! The common interface of the eviction policies, each of which has its own file.
//!
//! A policy selects a victim in one slab class, and the shard removes the victim. A policy keeps no
//! list of items but examines the items themselves through [`EvictionView`]. Eviction therefore
//! adds no bytes to an item, and a hit writes at most the item's access time, whose lowest bits
//! hold the use count if the policy needs it (`frequency`). Policies that spare keys without a TTL
//! count uses in the same way, but select their victims in `volatile`.

mod adaptive;
mod fifo;
pub mod frequency;
mod ghost;
mod hit_density;
mod lfu;
mod lru;
mod random;
mod s3fifo;
mod sweep;

use adaptive::Adaptive;
use fifo::Fifo;
use lfu::Lfu;
use lru::{LastUse, Lru};
use random::Any;
use s3fifo::S3Fifo;
use sweep::Order;

use crate::config::Eviction;
use crate::flush::Flush;
use crate::item::{self, Head, Kind};
use crate::keys_in_use::KeysInUse;
use crate::pins::Pins;
use crate::slab::Slab;
use crate::ttl_wheel::TtlWheel;
use ringlane_types::dump::Usage;
use ringlane_types::hash::{HashSecret, KeyHash, mix};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// A value of at least a shard's share divided by this is *huge*.
const HUGE_DIVISOR: usize = 8;

/// The chosen policy.
pub enum Policy {
    /// Least likely to be read.
    Adaptive(Box<Adaptive>),
    /// Least recently used.
    Lru(Lru),
    /// No state: nothing is evicted, or `volatile` ranks by deadline.
    None,
    /// First in, first out.
    Fifo(Fifo),
    /// Random.
    Random(Any),
    /// Least frequently used.
    Lfu(Lfu),
    /// Three queues.
    S3Fifo(Box<S3Fifo>),
}

impl Policy {
    /// The policy named by `eviction`, for `class_count` slab classes.
    pub fn new(eviction: Eviction, class_count: usize, seed: u64) -> Self {
        match eviction {
            Eviction::Adaptive => Policy::Adaptive(Box::new(Adaptive::new(class_count, seed))),
            Eviction::Lru | Eviction::VolatileLru => Policy::Lru(Lru::new(class_count, seed)),
            Eviction::None | Eviction::Ttl => Policy::None,
            Eviction::Fifo => Policy::Fifo(Fifo::new(class_count, seed)),
            Eviction::Random | Eviction::VolatileRandom => Policy::Random(Any::new(seed)),
            Eviction::Lfu | Eviction::VolatileLfu => Policy::Lfu(Lfu::new(class_count, seed)),
            Eviction::S3Fifo => Policy::S3Fifo(Box::new(S3Fifo::new(class_count, seed))),
        }
    }

    /// An item of `class` to evict, dead ones first. `None` if the class has no evictable item.
    #[inline]
    pub fn victim(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        match self {
            Policy::Adaptive(adaptive) => adaptive.victim(view, class),
            Policy::Lru(lru) => lru.victim(view, class),
            Policy::None => None,
            Policy::Fifo(fifo) => fifo.victim(view, class),
            Policy::Random(any) => any.victim(view, class),
            Policy::Lfu(lfu) => lfu.victim(view, class),
            Policy::S3Fifo(s3fifo) => s3fifo.victim(view, class),
        }
    }

    /// How long ago, in units of 8 ms, the next victims of `class` were used; for a policy not
    /// based on age, how long ago some of its older items were. A size-aware policy returns its
    /// next victims' bytes per unit of worth, which compares in the same way.
    pub fn eviction_age(&mut self, view: &EvictionView<'_>, class: u8) -> u64 {
        let age = match self {
            Policy::Adaptive(adaptive) => return adaptive.eviction_age(view, class),
            Policy::Lru(lru) => lru.eviction_age(view, class),
            Policy::None => 0,
            Policy::Fifo(fifo) => fifo.eviction_age(view, class),
            Policy::Random(any) => any.eviction_age(view, class),
            Policy::Lfu(lfu) => lfu.eviction_age(view, class),
            Policy::S3Fifo(s3fifo) => s3fifo.eviction_age(view, class),
        };
        age.into()
    }

    /// A class takes pages at once only from items above this age. The estimates of `adaptive` vary too
    /// much for that, so only abandoned items count.
    pub fn growth_age_min(&self) -> u64 {
        if matches!(self, Policy::Adaptive(_)) { hit_density::POWER_MAX } else { 0 }
    }

    /// Like `eviction_age` for one item, based on one chunk.
    pub fn age(&self, view: &EvictionView<'_>, chunk: ItemRef, head: &Head) -> u64 {
        match self {
            Policy::Adaptive(adaptive) => adaptive.age(view, chunk, head),
            _ => view.age(head).into(),
        }
    }

    /// An item's rank in a sample, of which the lowest is evicted; `None` if its deadline decides.
    pub fn rank(&self, view: &EvictionView<'_>, head: &Head, random: u32) -> Option<u64> {
        match self {
            Policy::Lru(_) => Some(LastUse.place(view, head)),
            Policy::Lfu(lfu) => Some(lfu.rank(view, head)),
            Policy::Random(_) => Some(mix(u64::from(random) << 32 | u64::from(head.item.0))),
            _ => None,
        }
    }

    /// The bits of an item's access time that belong to the policy; 0 for most.
    pub fn frequency_mask(&self) -> u32 {
        match self {
            Policy::Adaptive(_) => hit_density::USES_MASK,
            Policy::Lfu(_) | Policy::S3Fifo(_) => frequency::FREQUENCY_MASK,
            _ => 0,
        }
    }

    /// An item's recent use count, on the policy's scale; `None` unless it is frequency-based.
    pub fn frequency(&self, accessed: u32, now: Instant) -> Option<u32> {
        match self {
            Policy::Lfu(lfu) => Some(lfu.level(accessed, now)),
            Policy::S3Fifo(_) => Some(accessed & s3fifo::DEGREE_MAX),
            _ => None,
        }
    }

    /// Returns the number of reads until [`Policy::read`] must next be called. For earlier reads,
    /// [`frequency::count`] is enough.
    pub fn reads_until_learned(&mut self) -> u32 {
        match self {
            Policy::Lfu(_) | Policy::S3Fifo(_) => 1,
            Policy::Adaptive(adaptive) => adaptive.reads_until_learned(),
            _ => u32::MAX,
        }
    }

    /// The access time after a read of an item.
    #[inline(never)]
    pub fn read(&mut self, accessed: u32, now: Instant) -> u32 {
        match self {
            Policy::Adaptive(adaptive) => adaptive.read(accessed, item::stamp(now)),
            Policy::Lfu(lfu) => lfu.used(accessed, now),
            Policy::S3Fifo(_) => S3Fifo::used(accessed, now),
            _ => item::stamp(now),
        }
    }

    /// The access time of a new item about to be written at `item`.
    #[inline]
    pub fn entered(&mut self, view: &EvictionView<'_>, item: ItemRef, hash: KeyHash) -> u32 {
        match self {
            Policy::Adaptive(adaptive) => adaptive.entered(hash, item::stamp(view.now)),
            Policy::Lfu(_) => frequency::with(view.now, 0),
            Policy::S3Fifo(s3fifo) => s3fifo.entered(view, item, hash),
            _ => item::stamp(view.now),
        }
    }

    /// Records an eviction from a shard with `items` in `memory_bytes`.
    #[inline]
    pub fn evicted(&mut self, hash: KeyHash, items: u64, memory_bytes: usize) {
        if let Policy::Adaptive(adaptive) = self {
            adaptive.evicted(hash, items, memory_bytes);
        }
    }

    /// The access time of an item that replaces one with `before`.
    pub fn replaced(&mut self, accessed: u32, before: u32, now: Instant) -> u32 {
        match self {
            Policy::Adaptive(_) => {
                frequency::count(before, hit_density::USES_MASK, item::stamp(now))
            }
            Policy::Lfu(lfu) => lfu.used(before, now),
            Policy::S3Fifo(_) => S3Fifo::replaced(accessed, before, now),
            _ => accessed,
        }
    }

    /// The access time of a restored item. As in Redis, LFU takes only a frequency, and other
    /// policies only an idle time.
    pub fn restored(&self, accessed: u32, usage: Usage, now: Instant) -> u32 {
        match (self, usage) {
            (Policy::Lfu(_), Usage::Frequency(level)) => {
                frequency::with(now, u32::from(level).min(frequency::FREQUENCY_MASK))
            }
            (Policy::Lfu(_), Usage::IdleSeconds(_)) | (_, Usage::Frequency(_)) => accessed,
            (_, Usage::IdleSeconds(seconds)) => {
                item::stamp_idle(now, seconds) & !self.frequency_mask()
                    | accessed & self.frequency_mask()
            }
        }
    }

    /// The access time of an item that moves in memory.
    pub fn moved(&self, accessed: u32) -> u32 {
        match self {
            Policy::S3Fifo(_) => S3Fifo::moved(accessed),
            _ => accessed,
        }
    }

    /// The access time of an item inherited from a previous policy, with its use count cleared.
    pub fn adopted(&self, accessed: u32) -> u32 {
        self.moved(accessed & !self.frequency_mask())
    }

    /// Takes the access times changed by the search for a victim, or by a new item.
    #[inline]
    pub fn write_changes(&mut self, write: impl FnMut((ItemRef, u32))) {
        if let Policy::S3Fifo(s3fifo) = self {
            s3fifo.take_changes().for_each(write);
        }
    }
}

/// The content of a chunk for eviction.
#[derive(Clone, Copy, Debug)]
pub enum ChunkState {
    /// Nothing evictable.
    Unevictable,
    /// An expired or flushed item.
    Dead(Head),
    /// An item.
    Live(Head),
}

/// A view of a shard's chunks at one moment.
pub struct EvictionView<'a> {
    /// The items' memory.
    pub slab: &'a Slab,
    /// Their deadlines.
    pub wheel: &'a TtlWheel,
    /// The items that are being sent.
    pub pins: &'a Pins,
    /// The keys of running transactions.
    pub keys_in_use: &'a KeysInUse,
    /// The caller evicts no live item, so the item of a key in use counts as one.
    pub only_moves: bool,
    /// The item that an operation in progress still needs; `ItemRef(0)` for none.
    pub guard: ItemRef,
    /// Which items have been flushed.
    pub flush: &'a Flush,
    /// The key of their hashes.
    pub hash_secret: &'a HashSecret,
    /// See [`Policy::frequency_mask`].
    pub frequency_mask: u32,
    /// Number of items.
    pub items: u64,
    /// The time.
    pub now: Instant,
}

impl EvictionView<'_> {
    /// Examines the chunk at `chunk`; for a piece, the item it belongs to.
    #[inline]
    pub fn chunk_state(&self, chunk: ItemRef) -> ChunkState {
        let memory = self.slab.memory();
        let mut head = Head::read(memory, chunk);
        if !head.is_item() {
            if item::kind(memory, chunk) != Kind::Piece {
                return ChunkState::Unevictable;
            }
            let owner = item::piece_head(memory, chunk);
            if owner.0 == 0 {
                return ChunkState::Unevictable;
            }
            head = Head::read(memory, owner);
        }
        self.classify(head)
    }

    /// Classifies an item: dead, alive, or not evictable.
    #[inline(always)]
    pub fn classify(&self, head: Head) -> ChunkState {
        let held = self.slab.page(self.slab.page_of(head.item)).held > 0;
        if head.item == self.guard || !head.is_item() || held && self.pins.is_pinned(head.item) {
            return ChunkState::Unevictable;
        }
        if !self.keys_in_use.is_empty() && self.is_in_use(head.item) {
            return if self.only_moves { ChunkState::Live(head) } else { ChunkState::Unevictable };
        }
        if self.is_dead(&head) { ChunkState::Dead(head) } else { ChunkState::Live(head) }
    }

    /// Whether a running transaction uses the key of `item`.
    #[cold]
    #[inline(never)]
    pub fn is_in_use(&self, item: ItemRef) -> bool {
        let memory = self.slab.memory();
        let head = Head::read(self.slab.memory(), item);
        head.is_item() && self.keys_in_use.contains(head.hash(memory, self.hash_secret))
    }

    /// Whether an item has been flushed or has expired.
    #[inline]
    pub fn is_dead(&self, head: &Head) -> bool {
        self.flush.is_flushed(head, self.slab.memory())
            || head.has(item::HAS_TTL)
                && self.wheel.deadline_of(head, self.slab).is_past(self.wheel.expiry_time(self.now))
    }

    /// Whether an item's value takes a large part of the memory.
    pub fn is_huge(&self, head: &Head) -> bool {
        let share_bytes = self.slab.share_pages() as usize * self.slab.page_bytes();
        head.value_bytes(self.slab.memory()) >= share_bytes / HUGE_DIVISOR
    }

    /// How long ago the item was used, in units of 8 ms.
    #[inline]
    pub fn age(&self, head: &Head) -> u32 {
        item::stamp(self.now).wrapping_sub(head.accessed & !self.frequency_mask)
    }
}
