//! Client-side caching (CLIENT TRACKING, TRACKED_GET): sends invalidations to clients when keys
//! that they have read change.
//!
//! A key is recorded before it is read, and invalidations are written after the pending replies. A
//! client therefore never keeps a stale value, though it may have to drop a current one.

use crate::{ParsedRequest, Session};
use ringlane_protocol::ReplyForm;
use ringlane_protocol::compact::Opcode;
use ringlane_pubsub::PubSub;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::users::KeyUse;

/// Maximum bytes of keys that other nodes report per turn. Beyond that, all keys are invalidated.
const INVALIDATED_BYTES_MAX: usize = 256 << 10;

/// What other nodes have reported as changed.
#[derive(Debug, Default)]
pub struct Invalidated {
    /// The keys.
    pub keys: Vec<KeyBuf>,
    /// Whether any key may have changed.
    pub are_all: bool,
    bytes: usize,
}

impl Invalidated {
    pub(crate) fn add(&mut self, key: Option<Key<'_>>) {
        self.bytes += key.map_or(0, |key| key.len() + size_of::<KeyBuf>());
        match key {
            Some(key) if !self.are_all && self.bytes <= INVALIDATED_BYTES_MAX => {
                self.keys.push(key.into());
            }
            _ => *self = Self { are_all: true, ..Self::default() },
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.are_all && self.keys.is_empty()
    }
}

impl Session {
    /// Whether the connection has tracking on.
    #[inline]
    pub(crate) fn is_tracking(&self, pubsub: &PubSub) -> bool {
        self.subscriber.is_some_and(|id| pubsub.is_tracking(id))
    }

    /// Records the keys that a batch is about to read, if the client caches them.
    pub(crate) fn record_reads(&self, pubsub: &mut PubSub, batch: &[ParsedRequest<'_>]) {
        for asked in batch.iter().filter(|asked| self.is_tracked(asked)) {
            self.record_read(pubsub, asked.request.key);
        }
    }

    /// Records one key that the connection is about to read.
    pub(crate) fn record_read(&self, pubsub: &mut PubSub, key: &[u8]) {
        if let Some(id) = self.subscriber {
            pubsub.track(id, key);
        }
    }

    /// Records a key that a script has read for the connection. Unless the key was tracked all along,
    /// it may have changed since, so this reply must not be cached.
    pub(crate) fn record_past_read(&self, pubsub: &mut PubSub, key: &[u8]) {
        if let Some(id) = self.subscriber.filter(|id| !pubsub.tracks(*id, key)) {
            pubsub.decline_to_track(id, key);
            pubsub.track(id, key);
        }
    }

    fn is_tracked(&self, ParsedRequest { request, reply_context, .. }: &ParsedRequest<'_>) -> bool {
        match reply_context.form {
            ReplyForm::Resp(form) => form.is_tracked(),
            // Permissions are checked later, and a user must not learn when a forbidden key changes.
            ReplyForm::Compact(form) if form.opcode == Opcode::TrackedGet => {
                let spec = reply_context.form.command();
                self.limited_rights().is_none_or(|rights| {
                    rights.check_command(spec.name, spec.categories).is_ok()
                        && rights.check_key(request.key, KeyUse::Read).is_ok()
                })
            }
            _ => false,
        }
    }
}
