//! A large collection as it was before a transaction of a cluster, which may have to be undone in the same turn.
//!
//! Its item is pinned and the list of its blocks is copied: 24 bytes for each 2 KiB. A block is copied before it
//! first changes, and none is freed until the end. Refused: an inverse for each command.

use std::collections::BTreeMap;

use crate::item::{self, Head};
use crate::record::naming;
use crate::{LiveRecord, Shard};
use ringlane_collections::{BlockId, Collection};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request, Value};
use ringlane_types::time::{Deadline, Instant};

/// What is needed to bring one collection back.
pub(super) struct Checkpoint {
    key: Vec<u8>,
    hash: KeyHash,
    head: Head,
    deadline: Deadline,
    collection: Box<Collection>,
    /// The chunks that have changed, as they were; `None` for new ones.
    chunks: BTreeMap<u32, Option<Box<[u8]>>>,
    /// Those that it has given up.
    freed: Vec<BlockId>,
    /// How long the journal was.
    journal_bytes: usize,
}

impl Shard {
    /// Remembers the large collection of a key until [`Shard::end_checkpoints`], which is due in the same turn.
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
            journal_bytes: self.journal_records().len(),
        };
        self.collections.replication.checkpoints.push(checkpoint);
    }

    /// Lets a checkpoint copy a block of the item `owner` that is about to change.
    pub(crate) fn preserve_for_checkpoint(&mut self, owner: ItemRef, block: BlockId, is_new: bool) {
        let mut checkpoints = self.collections.replication.checkpoints.iter_mut();
        if let Some(checkpoint) = checkpoints.find(|it| it.head.item == owner) {
            let (slab, chunk) = (&self.slab, ItemRef(block.0));
            let copy = || slab.memory()[item::offset(chunk)..][..slab.chunk_bytes_of(chunk)].into();
            checkpoint.chunks.entry(block.0).or_insert_with(|| (!is_new).then(copy));
        }
    }

    /// Frees a block of the item `owner`, unless a checkpoint may need it.
    pub(super) fn free_block(&mut self, owner: ItemRef, block: BlockId) {
        let mut checkpoints = self.collections.replication.checkpoints.iter_mut();
        match checkpoints.find(|it| it.head.item == owner) {
            Some(checkpoint) => checkpoint.freed.push(block),
            None => drop(self.slab.free(ItemRef(block.0))),
        }
    }

    /// Ends all checkpoints. If it `restores`, their keys have what they had then.
    pub fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        // The latest first: the journal gets shorter only behind the others.
        while let Some(checkpoint) = self.collections.replication.checkpoints.pop() {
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
        self.unjournal(request.full_key(), checkpoint.journal_bytes);
        for (chunk, copy) in chunks {
            let Some(copy) = copy else {
                self.slab.free(ItemRef(chunk));
                continue;
            };
            self.slab.memory_mut()[item::offset(ItemRef(chunk))..][..copy.len()]
                .copy_from_slice(&copy);
        }
        let chain = head.chain(self.slab.memory()).expect("it is large");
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
