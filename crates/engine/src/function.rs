//! Key commands and hash-field expiry that a core runs on its own initiative, not for a newly
//! arrived request.

use super::Engine;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::{Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

impl Engine {
    /// Runs a function without arguments on a key of this core, for a client that may wait. `None` while the key
    /// belongs to a transaction.
    pub fn run_function(
        &mut self,
        key: Key<'_>,
        function: KeyCommand,
        reply_limit: ReplyLimit,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) -> Option<()> {
        let hash = self.stored_hash(key);
        let operation =
            Operation::Call(Call { reply_limit, ..Call::new(function, Arguments(b"")) });
        let is_free = !self.transactions.locks.hold(hash);
        is_free.then(|| {
            self.execute_standalone(&Request { key: key.bytes, hash, operation }, now, reply)
        })
    }

    /// Removes a slice of the fields of hashes that have expired. True if there are more.
    #[inline]
    pub fn sweep_fields(&mut self, now: Instant) -> bool {
        // What is loaded in parts must stay as it is until the last one.
        self.service == crate::LoadingState::Full
            && !self.shard.is_mid_transaction()
            && self.shard.sweep_fields(now, |hash| self.transactions.locks.hold(hash))
    }

    /// The hash under which a key is stored that clients know in this database.
    pub fn stored_hash(&self, key: Key<'_>) -> KeyHash {
        self.databases().stored_hash(KeyHash::of_key(key, &self.config.hash_secret))
    }
}
