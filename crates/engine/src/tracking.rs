//! Client-side caching (CLIENT TRACKING): sends invalidations to clients when keys that they have
//! read change.
//!
//! A key is recorded before it is read, and invalidations are written after the pending replies. A
//! client therefore never keeps a stale value, though it may have to drop a current one.

use super::{Engine, ParsedRequest, Session};
use ringlane_cluster::coordinator::ClientRef;
use ringlane_protocol::resp::{Tracking, TrackingMode};
use ringlane_protocol::{Decoder, ReplyContext, ReplyForm};
use ringlane_types::key::{Key, KeyBuf};

/// Bytes of keys that other nodes may report in one turn. With more, all are taken to have changed.
const INVALIDATED_BYTES_MAX: usize = 256 << 10;

/// What other nodes have reported as changed.
#[derive(Debug, Default)]
pub struct Invalidated {
    /// The keys.
    pub keys: Vec<KeyBuf>,
    /// Any key may have.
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

impl Engine {
    /// Queues what another client has redirected to the session of `connection`. In version 2 only a subscriber can
    /// take it.
    pub fn take_redirected(&mut self, session: &mut Session, connection: u32, push: &[u8]) {
        let Decoder::Resp(decoder) = &session.decoder else { return };
        let version3 = decoder.is_version3();
        if version3 || self.subscriptions(session) != [0; 3] {
            let id = *session.subscriber.get_or_insert_with(|| self.pubsub.join(connection));
            self.pubsub.queue_redirected(id, push, version3);
        }
    }

    /// Turns tracking on or off for a connection. Returns the reply.
    pub fn choose_tracking(
        &mut self,
        session: &mut Session,
        tracking: &Tracking<'_>,
        client: ClientRef,
    ) -> &'static [u8] {
        if tracking.mode != TrackingMode::Off {
            let id = *session.subscriber.get_or_insert_with(|| self.pubsub.join(client.connection));
            for prefix in tracking.prefixes {
                if self.pubsub.track_prefix(id, prefix).is_err() {
                    return b"-ERR too many prefixes, or one is too long\r\n";
                }
            }
            self.pubsub.start_tracking(id, if tracking.no_loop { client.number() } else { 0 });
            self.pubsub.set_redirect(id, tracking.redirect);
            // Its next request may come before this core looks around.
            self.shard.track_changes(true);
        } else if let Some(id) = session.subscriber {
            self.pubsub.end_tracking(id);
        }
        self.record_adjustments();
        if let Decoder::Resp(decoder) = &mut session.decoder {
            decoder.record_tracking(tracking);
        }
        b"+OK\r\n"
    }

    /// Whether a connection has tracking on.
    #[inline]
    pub(super) fn is_tracking(&self, session: &Session) -> bool {
        session.subscriber.is_some_and(|id| self.pubsub.is_tracking(id))
    }

    /// Notes that a connection has made the changes behind the first `from`, if it might not want to hear of
    /// its own.
    #[inline]
    pub fn set_change_origin(
        &mut self,
        session: &Session,
        from: usize,
        client: impl FnOnce() -> ClientRef,
    ) {
        if self.is_tracking(session) {
            self.shard.set_change_origin(from, client().number());
        }
    }

    /// Notes what a connection is about to read, if it wants to hear when that changes.
    pub(super) fn record_reads(&mut self, session: &Session, batch: &[ParsedRequest<'_>]) {
        for ParsedRequest { request, reply_context, .. } in batch {
            if is_tracked(reply_context) {
                self.record_read(session, request.key);
            }
        }
    }

    /// Notifies a connection that it must not cache the value just returned for `key`, because the
    /// key was not recorded before the read.
    pub fn decline_read(&mut self, session: &Session, key: &[u8]) {
        if let Some(id) = session.subscriber {
            self.pubsub.decline_to_track(id, key);
        }
    }

    /// Notes one key that a connection is about to read.
    pub(super) fn record_read(&mut self, session: &Session, key: &[u8]) {
        if let Some(id) = session.subscriber {
            self.pubsub.track(id, key);
        }
    }
}

fn is_tracked(reply_context: &ReplyContext<'_>) -> bool {
    matches!(reply_context.form, ReplyForm::Resp(form) if form.is_tracked())
}
