//! The lock table of a core: the keys that transactions hold until they finish.
//!
//! A lock covers one key, or all keys of the core, as for a script or a flush.

use std::collections::HashMap;

use ringlane_cluster::coordinator::ClientRef;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::request::Request;

/// The locked keys.
pub(crate) struct Locks {
    owners: HashMap<KeyHash, ClientRef, ahash::RandomState>,
    /// The client that has locked all keys, including keys that do not exist yet.
    owner_of_all: Option<ClientRef>,
    /// The lock on all keys was released, and has not been requested since.
    owes_turn: bool,
    /// Collections that programs change piece by piece: the last [`PARTIAL_MAX`] of each owner.
    partial: Vec<(ClientRef, KeyHash)>,
}

impl Locks {
    pub(crate) fn new(secret: &HashSecret) -> Self {
        Self {
            owners: HashMap::with_hasher(secret.table_hasher()),
            owner_of_all: None,
            owes_turn: false,
            partial: Vec::new(),
        }
    }

    /// Whether no key is locked.
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.owners.is_empty() & self.owner_of_all.is_none()
    }

    /// Whether one owner has locked all keys.
    pub(super) fn are_all_taken(&self) -> bool {
        self.owner_of_all.is_some()
    }

    /// Whether any owner has locked the key with this hash.
    #[inline]
    pub(crate) fn hold(&self, hash: KeyHash) -> bool {
        !self.are_none() && (self.owner_of_all.is_some() || self.owners.contains_key(&hash))
    }

    /// Whether the key is free, or locked for `owner` already.
    pub(super) fn admit(&self, hash: KeyHash, owner: ClientRef) -> bool {
        self.owner_of_all.is_none() && self.owners.get(&hash).is_none_or(|other| *other == owner)
    }

    /// Whether the key is locked for `owner`.
    pub(super) fn belongs_to(&self, hash: KeyHash, owner: ClientRef) -> bool {
        self.owner_of_all == Some(owner) || self.owners.get(&hash) == Some(&owner)
    }

    /// Locks a key for `owner`, which may already hold it. Returns false if another owner holds the
    /// key.
    pub(super) fn take(&mut self, hash: KeyHash, owner: ClientRef) -> bool {
        self.owner_of_all.is_none() && *self.owners.entry(hash).or_insert(owner) == owner
    }

    /// Locks all keys for `owner`. Returns false if any key is locked.
    pub(super) fn take_all(&mut self, owner: ClientRef) -> bool {
        let is_free = self.are_none();
        if is_free {
            self.owner_of_all = Some(owner);
        }
        is_free
    }

    /// Records one of several requests by `owner` that form a single change. A collection that it
    /// changes is [partial](Locks::is_partial) until the owner unlocks.
    pub(super) fn record_piece(&mut self, request: &Request<'_>, owner: ClientRef) {
        let changes = request.operation.is_on_collection() && request.operation.may_change();
        if changes && !self.partial.contains(&(owner, request.hash)) {
            let mut own = (0..self.partial.len()).rev().filter(|at| self.partial[*at].0 == owner);
            if let Some(oldest) = own.nth(PARTIAL_MAX - 1) {
                self.partial.remove(oldest);
            }
            self.partial.push((owner, request.hash));
        }
    }

    /// Whether the key may hold only part of a program's result.
    pub(super) fn is_partial(&self, hash: KeyHash) -> bool {
        self.partial.iter().any(|(_, other)| *other == hash)
    }

    /// Clears all partial keys, because the only program on this core has ended.
    pub(super) fn record_all_whole(&mut self) {
        self.partial.clear();
    }

    /// Releases the lock on all keys.
    pub(super) fn give_back_all(&mut self) {
        self.record_all_whole();
        (self.owner_of_all, self.owes_turn) = (None, true);
    }

    /// Whether a transaction that needs all keys must yield this turn to the requests that waited
    /// for the previous one. Otherwise a series of such transactions would starve them.
    pub(super) fn yields_turn(&mut self) -> bool {
        std::mem::take(&mut self.owes_turn)
    }

    /// Unlocks a key of `owner`, unless that has been done.
    pub(super) fn give_back(&mut self, hash: KeyHash, owner: ClientRef) {
        self.partial.retain(|(other, _)| *other != owner);
        let was = self.owners.remove(&hash);
        assert!(was.is_none_or(|other| other == owner), "a lock is given back by its owner");
        if self.owners.is_empty() {
            self.owners.shrink_to(KEPT);
        }
    }
}

/// Collections that one command fills at a time: its target and its staging key.
const PARTIAL_MAX: usize = 2;
/// Capacity that the lock table retains when it is empty.
const KEPT: usize = 4096;
