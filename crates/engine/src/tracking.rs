//! Client-side caching (CLIENT TRACKING): sends invalidations to clients when keys that they have
//! read change.
//!
//! A key is recorded before it is read, and invalidations are written after the pending replies. A
//! client therefore never keeps a stale value, though it may have to drop a current one.

use super::{ParsedRequest, Session};
use ringlane_protocol::{ReplyContext, ReplyForm};
use ringlane_pubsub::PubSub;
use ringlane_types::key::{Key, KeyBuf};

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
        for asked in batch.iter().filter(|asked| is_tracked(&asked.reply_context)) {
            self.record_read(pubsub, asked.request.key);
        }
    }

    /// Records one key that the connection is about to read.
    pub(crate) fn record_read(&self, pubsub: &mut PubSub, key: &[u8]) {
        if let Some(id) = self.subscriber {
            pubsub.track(id, key);
        }
    }
}

fn is_tracked(reply_context: &ReplyContext<'_>) -> bool {
    matches!(reply_context.form, ReplyForm::Resp(form) if form.is_tracked())
}
