//! Makes a command that adds several elements, such as HSET, change nothing if memory runs out.
//!
//! A packed collection is changed in a copy, which is then dropped. A large collection is changed in
//! place, so its command gets an undo log. That costs a copy of each changed block, and is left out
//! while memory is ample. Transactions and long commands bring their own undo log. A replica
//! uses a [checkpoint](crate::collection::checkpoint) instead, which also restores the version.
//!
//! A short transaction needs no undo log either, if its [`WriteBound`] fits into the free memory.

use crate::Shard;
use crate::collection::checkpoint::Checkpoints;
use crate::collection::is_out_of_memory;
use crate::keyspace::keyspace;
use crate::undo::UndoLog;
use ringlane_collections::WIDE_BLOCK_BYTES_MAX;
use ringlane_memory::item::Head;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::{Body, Operation, Request, Response, Store, StoreMode};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, ValueType};

/// The chunks that one argument can need, and their size apart from the argument itself.
const CHUNKS_PER_ARGUMENT: usize = 2;
const CHUNK_BYTES: usize = 4 << 10;

/// The most memory that some writes can need.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteBound {
    bytes: usize,
    chunks: usize,
}

impl Shard {
    /// Adds a request to `bound`. Returns false if it could meet another limit than that of the memory.
    #[inline]
    pub fn bound_write(&self, bound: &mut WriteBound, request: &Request<'_>) -> bool {
        let (own_bytes, may_move_item) = match &request.operation {
            Operation::Get(get) => return get.touch.is_none() && get.vivify.is_none(),
            Operation::Delete(_) => return true,
            Operation::Store(Store { mode, value: Body::Bytes(value), .. })
                if !matches!(mode, StoreMode::Append | StoreMode::Prepend) =>
            {
                (value.len(), false)
            }
            Operation::Call(call) if call.is_short_write() => {
                (call.arguments.0.len(), call.function != KeyCommand::IncrBy)
            }
            Operation::Call(call) => return call.function.is_short_read(),
            Operation::Store(_) | Operation::Arithmetic(_) => return false,
        };
        let own_bytes = request.key.len() + own_bytes;
        bound.bytes += 3 * own_bytes;
        bound.chunks += 1;
        if let (true, Operation::Call(call)) = (may_move_item, &request.operation) {
            let held_bytes = if call.function.value_type() == ValueType::List {
                // A write copies one block of a list at most.
                WIDE_BLOCK_BYTES_MAX
            } else {
                let found = self.items.find_any(request.key, request.hash);
                found.map_or(0, |(_, head)| head.value_bytes(self.items.memory()))
            };
            let chunks = CHUNKS_PER_ARGUMENT * call.arguments.count();
            bound.bytes +=
                held_bytes.min(self.items.item_bytes_max() as usize) + chunks * CHUNK_BYTES;
            bound.chunks += chunks;
        }
        self.items.has_chunk_for(2 * own_bytes)
            && 2 * own_bytes <= self.items.item_bytes_max() as usize
    }

    /// Takes free memory for the writes of `bound`, so that none of them can fail. False if there is too little.
    pub fn secure_writes(&mut self, bound: WriteBound) -> bool {
        bound.chunks == 0
            || self.allocator.secure_writes(bound.bytes, bound.chunks, &mut self.items)
    }

    /// Whether nothing would take back a command on a large collection that fails midway. A key that
    /// cannot be loaded is removed, and so is one on which a replica cannot repeat a command.
    fn lacks_undo(&self, request: &Request<'_>, call: &Call<'_>, head: &Head) -> bool {
        call.may_fail_midway()
            && matches!(request.operation, Operation::Call(_))
            && !self.observers.saves_blocks_of(head.item)
            && !self.allocator.is_restoring()
            && !self.undo.contains(request.hash)
    }

    /// Whether a command on the large collection of `head` must go through [`Shard::call_with_undo`].
    #[inline(never)]
    pub(crate) fn needs_undo(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        head: &Head,
    ) -> bool {
        self.lacks_undo(request, call, head) && {
            let chunks = CHUNKS_PER_ARGUMENT * call.arguments.count();
            let bytes = chunks * CHUNK_BYTES + 3 * call.arguments.0.len();
            let own_bytes = head.value_bytes(self.items.memory());
            !self.allocator.has_space_beside(own_bytes, bytes, chunks, &mut self.items)
        }
    }

    /// Executes a command, and rolls it back if memory runs out.
    #[cold]
    pub(crate) fn call_with_undo(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        let mut log = UndoLog::default();
        let budget = &mut { Budget::UNLIMITED };
        let mut checkpoints = Checkpoints::default();
        if !self.versions.has_tombstones() {
            self.save_for_undo(&mut log, request, now);
        } else if let Some(head) = self.collection_of(request, now) {
            checkpoints.add_checkpoint(request.hash, head, &mut keyspace!(self));
        }
        let other = match self.execute(request, now) {
            Response::Data(_) => None,
            Response::OutOfMemory => Some(Response::OutOfMemory),
            Response::ReplyTooLarge { value_bytes, .. } => {
                Some(Response::ReplyTooLarge { value_bytes, request: &[] })
            }
            other => unreachable!("a command that has found its collection replies {other:?}"),
        };
        let has_failed = other.is_none() && is_out_of_memory(&self.scratch.reply);
        let Self { allocator, collections, .. } = self;
        checkpoints.end_checkpoints(has_failed, now, allocator, collections, &mut keyspace!(self));
        let is_settled = match has_failed {
            true => self.roll_back(&mut log, budget, now),
            false => self.commit(&mut log, budget),
        };
        assert!(is_settled, "the budget has no limit");
        other.unwrap_or(Response::Data(EncodedResp(&self.scratch.reply)))
    }

    /// Evicts a large collection that a command without an undo log has left half changed. That
    /// takes a policy that evicts any key, and a chunk that must stay on every page.
    #[cold]
    pub(crate) fn evict_if_torn(&mut self, request: &Request<'_>, call: &Call<'_>, now: Instant) {
        if self.allocator.evicts_any_key()
            && let Some((_, head)) = self.items.find_any(request.key, request.hash)
            && self.lacks_undo(request, call, &head)
        {
            self.allocator.evict(&head, now, &mut keyspace!(self));
        }
    }
}
