//! A large collection as it was before a transaction of a cluster, which may have to be undone; and what else the
//! shard must know of one that takes several turns.
//!
//! Its item is pinned and the list of its blocks is copied: 24 bytes for each 2 KiB. A block is copied before it
//! first changes, and none is freed until the end. Refused: an inverse for each command.

use std::collections::{BTreeMap, BTreeSet};

use crate::item::{self, Head};
use crate::record::naming;
use crate::{LiveRecord, Shard};
use ringlane_collections::{BlockId, Collection};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request, Value};
use ringlane_types::time::{Deadline, Instant};

/// What is kept of a block besides its content, and of a checkpoint besides its blocks and its key.
const BLOCK_BYTES: usize = 24;
const CHECKPOINT_BYTES: usize = 512;

/// The checkpoints of the transaction that is at work.
#[derive(Default)]
pub(crate) struct Checkpoints {
    by_item: BTreeMap<u32, Checkpoint>,
    bytes: usize,
    /// How long the journal was before the first.
    journal_bytes: usize,
    /// It is between two slices.
    is_paused: bool,
    /// None may begin.
    is_held_back: bool,
}

impl Checkpoints {
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.by_item.is_empty()
    }
}

/// What is needed to bring one collection back.
struct Checkpoint {
    key: Vec<u8>,
    hash: KeyHash,
    head: Head,
    deadline: Deadline,
    collection: Box<Collection>,
    /// The chunks that have changed, as they were; `None` for new ones.
    chunks: BTreeMap<u32, Option<Box<[u8]>>>,
    /// Those that it has given up.
    freed: Vec<BlockId>,
}

impl Shard {
    /// Ends a slice of a transaction, which began with [`Shard::hold_change`]. It `pauses` if records are half changed.
    pub fn end_slice(&mut self, pauses: bool) {
        self.collections.replication.checkpoints.is_paused = pauses;
        self.hold_change(pauses);
    }

    /// Whether they are: then none may be saved.
    #[inline]
    pub fn is_mid_transaction(&self) -> bool {
        self.collections.replication.checkpoints.is_paused
    }

    /// Says whether transactions may begin: not while somebody waits for a position of the log at which none is open.
    pub fn admit_transactions(&mut self, admits: bool) {
        self.collections.replication.checkpoints.is_held_back = !admits;
    }

    /// See [`Shard::admit_transactions`].
    pub fn admits_transactions(&self) -> bool {
        !self.collections.replication.checkpoints.is_held_back
    }

    /// Bytes of the checkpoints, and of the journal's records that wait for their end.
    pub fn checkpoint_bytes(&self) -> usize {
        let checkpoints = &self.collections.replication.checkpoints;
        if checkpoints.are_none() { 0 } else { checkpoints.bytes + self.journal_bytes() }
    }

    /// Remembers the large collection of a key until [`Shard::end_checkpoints`].
    pub fn checkpoint(&mut self, (key, hash): (&[u8], KeyHash), now: Instant) {
        self.finish_backlog(key, hash, now);
        let Some(head) = self.collection_of(&naming((key, hash)), now) else { return };
        let Some(chain) = head.chain(self.slab.memory()) else { return };
        self.pin(head.item);
        let checkpoint = Checkpoint {
            key: key.to_vec(),
            hash,
            head,
            deadline: self.deadline_of(&head),
            collection: self.chains[chain as usize].collection.clone().expect("one of this type"),
            chunks: BTreeMap::new(),
            freed: Vec::new(),
        };
        let journal_bytes = self.journal_records().len();
        let checkpoints = &mut self.collections.replication.checkpoints;
        if checkpoints.are_none() {
            (checkpoints.bytes, checkpoints.journal_bytes) = (0, journal_bytes);
        }
        checkpoints.bytes +=
            CHECKPOINT_BYTES + key.len() + BLOCK_BYTES * checkpoint.collection.block_count();
        checkpoints.by_item.insert(head.item.0, checkpoint);
    }

    /// Lets a checkpoint copy a block of the item `owner` that is about to change.
    pub(crate) fn preserve_for_checkpoint(&mut self, owner: ItemRef, block: BlockId, is_new: bool) {
        let Checkpoints { by_item, bytes, .. } = &mut self.collections.replication.checkpoints;
        if let Some(checkpoint) = by_item.get_mut(&owner.0) {
            let (slab, chunk) = (&self.slab, ItemRef(block.0));
            let copy = || slab.memory()[item::offset(chunk)..][..slab.chunk_bytes_of(chunk)].into();
            checkpoint.chunks.entry(block.0).or_insert_with(|| {
                *bytes += BLOCK_BYTES + if is_new { 0 } else { slab.chunk_bytes_of(chunk) };
                (!is_new).then(copy)
            });
        }
    }

    /// Frees a block of the item `owner`, unless a checkpoint may need it.
    pub(super) fn free_block(&mut self, owner: ItemRef, block: BlockId) {
        match self.collections.replication.checkpoints.by_item.get_mut(&owner.0) {
            Some(checkpoint) => checkpoint.freed.push(block),
            None => drop(self.slab.free(ItemRef(block.0))),
        }
    }

    /// Ends all checkpoints. If it `restores`, their keys have what they had then.
    pub fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        let checkpoints = &mut self.collections.replication.checkpoints;
        let (all, journal_bytes) =
            (std::mem::take(&mut checkpoints.by_item), checkpoints.journal_bytes);
        if restores && self.has_journal() && !all.is_empty() {
            let keys: BTreeSet<_> = all.values().map(|it| (it.hash.database(), &*it.key)).collect();
            self.unjournal(|key| keys.contains(&(key.database, key.bytes)), journal_bytes);
        }
        for checkpoint in all.into_values() {
            let item = checkpoint.head.item;
            self.changing(|shard| {
                if restores {
                    shard.restore(checkpoint, now);
                } else {
                    checkpoint.freed.iter().for_each(|it| _ = shard.slab.free(ItemRef(it.0)));
                }
                shard.unpin(item);
            });
        }
    }

    fn restore(&mut self, checkpoint: Checkpoint, now: Instant) {
        let Checkpoint { key, hash, head, deadline, collection, chunks, .. } = checkpoint;
        let request = naming((&key, hash));
        self.note_replica(&key, hash, now);
        self.journal_later();
        // Who waits for elements may have found none between two slices.
        self.note_filled(&request);
        for (chunk, copy) in chunks {
            let Some(copy) = copy else {
                self.slab.free(ItemRef(chunk));
                continue;
            };
            self.slab.memory_mut()[item::offset(ItemRef(chunk))..][..copy.len()]
                .copy_from_slice(&copy);
        }
        let chain = head.chain(self.slab.memory()).expect("it is large");
        self.collections.backlogs.forget(chain);
        let bytes = collection.bytes();
        self.chains[chain as usize].collection = Some(collection);
        self.next_cas = head.version;
        if self.pins.is_dead(head.item) && !self.revive(&request, head.item, now) {
            return self.remove_record(&key, hash);
        }
        self.note_length(&Head::read(self.slab.memory(), head.item), bytes);
        let value = Value::Whole(b"");
        let live = LiveRecord { deadline, flags: 0, marks: head.marks, token: None, value };
        self.stamp(&request, head.version, &live, now)
            .expect("a large one has room for a deadline");
    }

    /// Makes a pinned item that was removed that of its key again. False if the index has no room.
    fn revive(&mut self, request: &Request<'_>, item: ItemRef, now: Instant) -> bool {
        self.drop_record(request.key, request.hash);
        if !self.make_index_room(request.hash, now) {
            return false;
        }
        self.pins.revive(item);
        let head = Head::read(self.slab.memory(), item);
        self.link(request, item, &head.shape(self.slab.memory()), self.deadline_of(&head));
        true
    }
}
