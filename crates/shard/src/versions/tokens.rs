//! Stores client-chosen CAS tokens (memcached's meta flag `E`) in a replicated shard.
//!
//! In a replicated shard an item's version orders the writes to its key, so no client may choose
//! the version. The client's token is stored separately and translated to and from the version in
//! requests and responses. Few items have a token, so the tokens are in a table keyed by hash and
//! version, which no other code has to keep up to date. An entry without a matching item has no
//! effect, and is swept.

use std::collections::BTreeMap;

use super::Versions;
use crate::items::Items;
use ringlane_memory::item::Head;
use ringlane_memory::restart_metadata::tokens::Owner;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::Operation;

/// Bytes of item memory per allowed token. A token itself takes about 50 bytes.
const BYTES_PER_TOKEN: usize = 256;

/// The tokens of one shard's items.
#[derive(Default)]
pub(crate) struct Tokens {
    /// Each token with its slot in the restart metadata, if the memory is persistent and a slot was
    /// free.
    by_owner: BTreeMap<Owner, (u64, Option<u32>)>,
    free_slots: Vec<u32>,

    /// Where the sweep continues.
    cursor: Owner,
}

impl Tokens {
    #[inline]
    pub(crate) fn get(&self, hash: impl FnOnce() -> KeyHash, version: u64) -> Option<u64> {
        if self.by_owner.is_empty() {
            return None;
        }
        self.by_owner.get(&(hash().to_bits(), version)).map(|(token, _)| *token)
    }
}

/// The token that the item is to have if `operation` changes it.
#[inline]
pub(crate) fn asked_for(operation: &Operation<'_>) -> Option<u64> {
    let token = match operation {
        Operation::Get(get) => get.vivify.and_then(|vivify| vivify.cas),
        Operation::Store(store) => store.cas,
        Operation::Delete(delete) => delete.cas,
        Operation::Arithmetic(arithmetic) => arithmetic.cas,
        Operation::Call(_) => None,
    };
    token.filter(|token| *token != 0)
}

/// Rewrites a comparison with `token` into one with `version`, preserving the ordering.
pub(crate) fn compare_versions(operation: &mut Operation<'_>, token: u64, version: u64) {
    let compare = match operation {
        Operation::Store(store) => &mut store.compare,
        Operation::Delete(delete) => &mut delete.compare,
        Operation::Arithmetic(arithmetic) => &mut arithmetic.compare,
        Operation::Get(_) | Operation::Call(_) => return,
    };
    if let Some(given) = compare.as_mut().filter(|given| **given != 0) {
        *given = version.saturating_add_signed((*given).cmp(&token) as i64);
    }
}

impl Versions {
    /// Whether `operation` may involve tokens.
    #[inline]
    pub(crate) fn concerns_tokens(&self, operation: &Operation<'_>) -> bool {
        !self.tokens.by_owner.is_empty() || asked_for(operation).is_some()
    }

    /// The client-chosen token of an item.
    #[inline]
    pub(crate) fn token_of(&self, head: &Head, items: &Items) -> Option<u64> {
        self.tokens.get(|| items.hash_of(head), head.version)
    }

    /// The owners of all tokens, starting at the sweep's position.
    pub(crate) fn token_owners(&self) -> impl Iterator<Item = Owner> {
        let Tokens { by_owner, cursor, .. } = &self.tokens;
        by_owner.range(*cursor..).chain(by_owner).map(|(owner, _)| *owner)
    }

    #[inline]
    pub(crate) fn clear_token(&mut self, owner: Owner, items: &mut Items) {
        if !self.tokens.by_owner.is_empty() {
            self.forget_token(owner, items);
        }
    }

    /// Drops the obsolete tokens of a key. Returns whether the table has space for its next token.
    pub(crate) fn make_way_for_token(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        items: &mut Items,
    ) -> bool {
        let bits = hash.to_bits();
        self.sweep_tokens(4, items);
        // A key has two at most: that of its item, and this one.
        let current = items.find_any(key, hash).map(|(_, head)| (bits, head.version));
        let of_key = (bits, 0)..=(bits, u64::MAX);
        while let Some((&former, _)) =
            self.tokens.by_owner.range(of_key.clone()).find(|(it, _)| Some(**it) != current)
        {
            self.forget_token(former, items);
        }
        let replaces = current.is_some_and(|current| self.tokens.by_owner.contains_key(&current));
        replaces || self.tokens.by_owner.len() < items.slab().limit_bytes() / BYTES_PER_TOKEN
    }

    pub(crate) fn insert_token(&mut self, owner: Owner, token: u64, items: &mut Items) {
        items.changing(|items| {
            self.forget_token(owner, items);
            let slot = items.slab_mut().restart_metadata.as_mut().and_then(|restart_metadata| {
                let slot =
                    self.tokens.free_slots.pop().or_else(|| restart_metadata.new_token_slot());
                match slot {
                    Some(slot) => restart_metadata.record_token(slot, Some((owner, token))),
                    None => restart_metadata.unkept_tokens += 1,
                }
                slot
            });
            self.tokens.by_owner.insert(owner, (token, slot));
        });
    }

    /// Loads the tokens from inherited memory.
    pub(crate) fn replay_tokens(&mut self, items: &mut Items) {
        let restart_metadata =
            items.slab_mut().restart_metadata.as_mut().expect("its memory lasts");
        for (slot, entry) in (0..).zip(restart_metadata.token_slots()) {
            match entry {
                Some((owner, token)) => _ = self.tokens.by_owner.insert(owner, (token, Some(slot))),
                None => self.tokens.free_slots.push(slot),
            }
        }
    }

    #[cold]
    pub(crate) fn forget_token(&mut self, owner: Owner, items: &mut Items) {
        match self.tokens.by_owner.remove(&owner) {
            Some((_, Some(slot))) => {
                items.changing(|items| items.restart_metadata().record_token(slot, None));
                self.tokens.free_slots.push(slot);
            }
            Some((_, None)) if items.is_persistent() => items.restart_metadata().unkept_tokens -= 1,
            _ => {}
        }
    }

    /// Looks at the next `count` tokens, and drops those whose items are gone.
    pub(crate) fn sweep_tokens(&mut self, count: usize, items: &mut Items) {
        for _ in 0..count.min(self.tokens.by_owner.len()) {
            let owner = self.token_owners().next().expect("not empty");
            self.tokens.cursor = (owner.0, owner.1.saturating_add(1));
            if item_of(owner, items).is_none() {
                self.forget_token(owner, items);
            }
        }
    }
}

pub(crate) fn item_of((hash, version): Owner, items: &Items) -> Option<Head> {
    let (memory, hash) = (items.memory(), KeyHash::from_bits(hash));
    let is_it = |item| Head::read(memory, item).version == version;
    items.index().find(memory, hash, is_it).map(|(_, item)| Head::read(memory, item))
}
