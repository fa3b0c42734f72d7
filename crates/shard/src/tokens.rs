//! Stores client-chosen CAS tokens (memcached's meta flag `E`) in a replicated shard.
//!
//! In a replicated shard an item's version orders the writes to its key, so no client may choose
//! the version. The client's token is stored separately and translated to and from the version in
//! requests and responses. Few items have a token, so the tokens are in a table keyed by hash and
//! version, which no other code has to keep up to date. An entry without a matching item has no
//! effect, and is swept.

use std::collections::BTreeMap;

use super::Shard;
use super::item::Head;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Body, Operation, Request, Response};
use ringlane_types::time::Instant;

/// Memory of items for each token that may be kept, which takes about 50 bytes itself.
const BYTES_PER_TOKEN: usize = 256;

/// A key's hash and an item's version.
pub(super) type Owner = (u64, u64);

/// The tokens of one shard's items.
#[derive(Default)]
pub(super) struct Tokens {
    /// Each token with its slot in the restart metadata, if the memory is persistent and a slot was
    /// free.
    by_owner: BTreeMap<Owner, (u64, Option<u32>)>,
    free_slots: Vec<u32>,
    /// How many have no slot.
    unkept: usize,
    /// Where the sweep continues.
    cursor: Owner,
}

impl Tokens {
    /// Whether the next process would find all of them.
    pub(super) fn are_all_kept(&self) -> bool {
        self.unkept == 0
    }

    #[inline]
    pub(super) fn get(&self, hash: impl FnOnce() -> KeyHash, version: u64) -> Option<u64> {
        if self.by_owner.is_empty() {
            return None;
        }
        self.by_owner.get(&(hash().to_bits(), version)).map(|(token, _)| *token)
    }

    /// Whether `operation` may have to do with tokens.
    #[inline]
    pub(super) fn concern(&self, operation: &Operation<'_>) -> bool {
        !self.by_owner.is_empty() || asked_for(operation).is_some()
    }
}

/// The token that the item is to have if `operation` changes it.
#[inline]
fn asked_for(operation: &Operation<'_>) -> Option<u64> {
    let token = match operation {
        Operation::Get(get) => get.vivify.and_then(|vivify| vivify.cas),
        Operation::Store(store) => store.cas,
        Operation::Delete(delete) => delete.cas,
        Operation::Arithmetic(arithmetic) => arithmetic.cas,
        Operation::Call(_) => None,
    };
    token.filter(|token| *token != 0)
}

/// Makes `operation` compare with `version` what it was to compare with `token`, and in the same order.
fn compare_versions(operation: &mut Operation<'_>, token: u64, version: u64) {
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

impl Shard {
    /// [`Shard::execute_as`] for a request that may have to do with tokens.
    #[inline(never)]
    pub(super) fn execute_with_tokens(
        &mut self,
        request: &Request<'_>,
        version: u64,
        now: Instant,
    ) -> Response<'_> {
        let mut request = *request;
        let record = self.record(request.key, request.hash, now);
        let live = record.and_then(|record| Some((record.version, record.item?.token)));
        let former = live.and_then(|(version, token)| Some((version, token?)));
        let next = match (&request.operation, live) {
            // To touch an item, or to win it, leaves its token as it is.
            (Operation::Get(_), Some((_, token))) => token,
            (operation, _) => asked_for(operation),
        };
        if request.operation.may_change()
            && !self.set_token((request.key, request.hash), version, next, now)
        {
            if let Operation::Store(store) = request.operation
                && let Body::Staged(staged) = store.value
            {
                self.discard(staged);
            }
            self.counters.store_no_memory += 1;
            return Response::OutOfMemory;
        }
        if let Some((version, token)) = former {
            compare_versions(&mut request.operation, token, version);
        }
        let mut response = self.execute(&request, now);
        let cas = match &mut response {
            Response::Hit(hit) => &mut hit.cas,
            Response::Stored { cas, .. } => cas,
            Response::Number(number) => &mut number.cas,
            _ => return response,
        };
        let mut tokens = [next.map(|token| (version, token)), former].into_iter().flatten();
        *cas = tokens.find(|(version, _)| *version == *cas).map_or(*cas, |(_, token)| token);
        response
    }

    /// Sets or clears the token of the item with `version`, before the item is stored. Returns
    /// false if there is no space for the token.
    pub(super) fn set_token(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        version: u64,
        token: Option<u64>,
        now: Instant,
    ) -> bool {
        let owner = (hash.to_bits(), version);
        let Some(token) = token else {
            if !self.tokens.by_owner.is_empty() {
                self.forget_token(owner);
            }
            return true;
        };
        self.sweep_tokens(4);
        // A key has two at most: that of its item, and this one.
        let current = self.find_any(key, hash).map(|(_, head)| (owner.0, head.version));
        let of_key = (owner.0, 0)..=(owner.0, u64::MAX);
        while let Some((&former, _)) =
            self.tokens.by_owner.range(of_key.clone()).find(|(it, _)| Some(**it) != current)
        {
            self.forget_token(former);
        }
        let replaces = current.is_some_and(|current| self.tokens.by_owner.contains_key(&current));
        let is_full = self.tokens.by_owner.len() >= self.slab.limit_bytes() / BYTES_PER_TOKEN;
        if !replaces && is_full && !self.evict_for_token(hash, now) {
            return false;
        }
        self.changing(|shard| {
            shard.forget_token(owner);
            let Shard { tokens, slab, .. } = shard;
            let slot = slab.restart_metadata.as_mut().and_then(|restart_metadata| {
                let slot = tokens.free_slots.pop().or_else(|| restart_metadata.new_token_slot())?;
                restart_metadata.record_token(slot, Some((owner, token)));
                Some(slot)
            });
            tokens.unkept += usize::from(slot.is_none());
            tokens.by_owner.insert(owner, (token, slot));
        });
        true
    }

    /// Enters the tokens of a memory that is taken over.
    pub(super) fn replay_tokens(&mut self) {
        let restart_metadata = self.slab.restart_metadata.as_mut().expect("its memory lasts");
        for (slot, entry) in (0..).zip(restart_metadata.token_slots()) {
            match entry {
                Some((owner, token)) => _ = self.tokens.by_owner.insert(owner, (token, Some(slot))),
                None => self.tokens.free_slots.push(slot),
            }
        }
    }

    #[cold]
    fn forget_token(&mut self, owner: Owner) {
        match self.tokens.by_owner.remove(&owner) {
            Some((_, Some(slot))) => {
                self.changing(|shard| shard.restart_metadata().record_token(slot, None));
                self.tokens.free_slots.push(slot);
            }
            Some((_, None)) => self.tokens.unkept -= 1,
            None => {}
        }
    }

    /// Gives up a token and its item, of another key than that of `hash` if there is any.
    /// Returns false if the policy spares all candidates.
    fn evict_for_token(&mut self, hash: KeyHash, now: Instant) -> bool {
        const CANDIDATES: usize = 32;
        let Tokens { by_owner, cursor, .. } = &self.tokens;
        let owners = by_owner.range(*cursor..).chain(by_owner).map(|(owner, _)| *owner);
        let mut others = owners.filter(|owner| owner.0 != hash.to_bits()).take(CANDIDATES);
        let may_go = |owner: &Owner| self.item_of(*owner).is_none_or(|head| self.may_evict(&head));
        let Some(owner) = others.find(may_go) else { return self.evicts_any_key };
        if let Some(head) = self.item_of(owner) {
            self.run_deferred_free();
            self.resolve_changes();
            self.changing(|shard| shard.evict(&head, now));
        }
        self.forget_token(owner);
        true
    }

    /// Looks at the next `count` tokens, and drops those whose items are gone.
    pub(super) fn sweep_tokens(&mut self, count: usize) {
        for _ in 0..count.min(self.tokens.by_owner.len()) {
            let Tokens { by_owner, cursor, .. } = &self.tokens;
            let (&owner, _) = by_owner.range(*cursor..).chain(by_owner).next().expect("not empty");
            self.tokens.cursor = (owner.0, owner.1.saturating_add(1));
            if self.item_of(owner).is_none() {
                self.forget_token(owner);
            }
        }
    }

    fn item_of(&self, (hash, version): Owner) -> Option<Head> {
        let (memory, hash) = (self.slab.memory(), KeyHash::from_bits(hash));
        let is_it = |item| Head::read(memory, item).version == version;
        self.index.find(memory, hash, is_it).map(|(_, item)| Head::read(memory, item))
    }
}
