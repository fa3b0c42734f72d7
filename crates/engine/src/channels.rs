//! Executes pub/sub commands (PUBLISH, SUBSCRIBE and their variants) and delivers messages to this
//! core's subscribers.
//!
//! A message is queued for local subscribers at once, and sent to each other core that may have
//! subscribers. The cores' receiver counts are summed into the reply to PUBLISH, like the per-key
//! results of DEL. Queued messages are written between replies, as far as the output has space. See
//! [`message_order`](crate::message_order) for their order.

use std::collections::BTreeSet;
use std::mem;

use super::{BoundedOutput, Engine, Outbox, Session, Stop};
use crate::admission::BUSY;
use crate::message_order::Place;
use ringlane_coordinator::ClientRef;
use ringlane_protocol::compact::push::encode_invalidation;
use ringlane_protocol::pipeline::{Allowed, Order};
use ringlane_protocol::resp::{
    ChannelCommand, PortRole, RespForm, Tracking, TrackingMode, encode_confirmation, encode_push,
    encode_receivers,
};
use ringlane_protocol::{Context, Decoder, Output, ReplyContext, ReplyForm};
use ringlane_pubsub::{Refused, SubscriberId, slot_of};
use ringlane_types::channel::{ChannelKind, Publication};
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::{KEY_BYTES_MAX, Key, hash_tag};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// Messages queued for subscribers that count as one request.
pub const MESSAGES_PER_REQUEST: u32 = 8;
/// Extra cost, in requests, of subscribing or unsubscribing, which changes several tables.
const SUBSCRIPTION_REQUESTS: u32 = 3;

impl Engine {
    /// Sets whether subscribers of a standalone node get keyspace notifications about commands. A
    /// connection's writes that they may hear of then execute one after another, also on different cores,
    /// and its messages wait for the notifications.
    #[inline]
    pub fn order_events(&mut self, orders: bool) {
        self.router.orders_events = orders && self.storage.cluster.is_none();
    }

    /// Returns how many channels, patterns and shard channels a connection is subscribed to.
    pub fn subscriptions(&self, session: &Session) -> [usize; 3] {
        [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard]
            .map(|kind| session.subscriber.map_or(0, |id| self.pubsub.count(id, kind)))
    }

    /// Executes a pub/sub command outside a transaction, or returns why the command has to wait.
    #[cold]
    #[inline(never)]
    pub(super) fn try_on_channel(
        &mut self,
        session: &mut Session,
        (command, reply_context): (ChannelCommand<'_>, &ReplyContext<'_>),
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<Stop<'static>> {
        let now = context.now;
        if let ChannelCommand::Publish { channel, message, .. } = command {
            let is_transaction = match self.coordinator() {
                Some(coordinator) => {
                    let key = Key { database: session.decoder.database(), bytes: channel };
                    has_hash_tag(channel) && coordinator.orders_messages_of(key)
                }
                None => self.router.orders_events || self.router.message_order.has_publishers(),
            };
            if let (true, ReplyForm::Resp(form)) = (is_transaction, reply_context.form) {
                if !session.pipeline.is_empty() {
                    return Some(Stop::HeldBack);
                }
                if !self.admission.has_busy_script() {
                    self.caller(session, context, out, outbox)
                        .begin_alone(form, &[channel, message]);
                } else if form.has_reply() {
                    self.commands.record_code(&BUSY[1..]);
                    out.bytes(BUSY);
                }
                return None;
            }
            // Subscribers must find what the connection has written before the message.
            let is_serial = self.storage.cluster.is_none();
            if session.pipeline.has_writes() || is_serial && session.pipeline.has_loose() {
                return Some(Stop::HeldBack);
            }
            let mut waits = false;
            self.storage.coordinate(now, outbox, |coordinator, turn| {
                waits = has_hash_tag(channel) && coordinator.holds_messages(now)
                    || coordinator.would_drop(channel, message.len(), turn.effects);
            });
            if waits {
                return self.hold_for_links(outbox);
            }
        } else if self.awaits_event_sources(session, command, now, outbox) {
            return self.hold_for_links(outbox);
        } else if self.router.message_order.has_pending() && !session.pipeline.is_empty() {
            // The connection's own messages precede a change of its subscriptions.
            return Some(Stop::HeldBack);
        }
        if self.execute_on_channel(session, command, reply_context, now, out, outbox) {
            return None;
        }
        // Earlier messages or replies are waiting for the client to read.
        let waits = session.has_messages || out.is_full();
        Some(if waits { Stop::HeldBack } else { Stop::QuantumUsed })
    }

    /// Whether `command` is the core's first subscription to keyspace notifications, and other nodes have yet to
    /// learn of it.
    fn awaits_event_sources(
        &mut self,
        session: &Session,
        command: ChannelCommand<'_>,
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> bool {
        let mut waits = false;
        if let ChannelCommand::Subscribe(kind, name) = command
            && !session.is_per_node
            && session.port_role() != PortRole::Sentinel
            && !self.pubsub.has_cluster_listeners()
            && self.pubsub.hears_of_keys(kind, name)
        {
            self.storage.coordinate(now, outbox, |coordinator, turn| {
                waits = coordinator.begin_listening(now, turn.effects);
            });
        }
        waits
    }

    fn hold_for_links(&mut self, outbox: &mut impl Outbox) -> Option<Stop<'static>> {
        let part = self.storage.cluster.as_mut()?;
        part.held_publishers.insert(outbox.requester(0).connection);
        Some(Stop::HeldBack)
    }

    /// Takes the connections that wait to publish or subscribe. The caller must feed them again when a link has
    /// capacity or closes, and when there are [news](Self::take_remote_events).
    pub fn take_held_publishers(&mut self) -> BTreeSet<u32> {
        self.storage
            .cluster
            .as_mut()
            .map(|part| mem::take(&mut part.held_publishers))
            .unwrap_or_default()
    }

    /// Executes a pub/sub command. Returns false if the call must be repeated in a later turn.
    #[cold]
    #[inline(never)]
    pub(super) fn execute_on_channel(
        &mut self,
        session: &mut Session,
        command: ChannelCommand<'_>,
        reply_context: &ReplyContext<'_>,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        let ReplyForm::Resp(form) = reply_context.form else {
            unreachable!("only Redis has channels")
        };
        // Messages published earlier must be delivered before the subscription ends.
        self.deliver(session, out);
        let is_publish = matches!(command, ChannelCommand::Publish { .. });
        // However, no message may come between the replies of a transaction.
        if session.has_messages && !is_publish && !session.is_in_transaction() {
            return false;
        }
        if !is_publish {
            session.spend(SUBSCRIPTION_REQUESTS);
        }
        match command {
            ChannelCommand::Publish { kind, channel, message } => {
                self.publish(session, form, (kind, channel, message), now, out, outbox);
                // As in Redis 7.2 and later, a publisher that is also subscribed gets the message
                // after the reply.
                self.deliver(session, out);
                return true;
            }
            ChannelCommand::Subscribe(kind, name) => {
                let id = self.subscriber_of(session, outbox.requester(0).connection);
                self.pubsub.set_per_node(id, session.is_per_node);
                match self.pubsub.subscribe(id, kind, name) {
                    Ok(()) => self.confirm(session, form, kind, Some(name), out),
                    Err(refused) => {
                        session.reply(out, |out| refuse(refused, out));
                    }
                }
            }
            ChannelCommand::Unsubscribe(kind, name) => {
                if let Some(id) = session.subscriber {
                    self.pubsub.unsubscribe(id, kind, name);
                }
                self.confirm(session, form, kind, Some(name), out);
            }
            ChannelCommand::UnsubscribeAll(kind) => {
                if !self.unsubscribe_all(session, form, kind, out) {
                    return false;
                }
            }
            ChannelCommand::Track(tracking) => {
                let reply = self.choose_tracking(session, &tracking, outbox.requester(0));
                if form.has_reply() {
                    session.reply(out, |out| out.bytes(reply));
                }
            }
            ChannelCommand::Forget => {
                self.forget_subscriber(session);
                session.reset(outbox.requires_login());
                session.reply(out, |out| out.bytes(b"+RESET\r\n"));
            }
        }
        if let Decoder::Resp(decoder) = &mut session.decoder {
            let pubsub = &self.pubsub;
            let has = |id| ChannelKind::ALL.iter().any(|kind| pubsub.count(id, *kind) > 0);
            let has_subscribed = session.subscriber.is_some_and(has);
            decoder.record_subscriptions(has_subscribed);
            if !has_subscribed && !session.has_messages && !session.is_tracking(&self.pubsub) {
                self.forget_subscriber(session);
            }
        }
        true
    }

    /// Ends and confirms all subscriptions of a kind. Returns false if some are left for later.
    fn unsubscribe_all(
        &mut self,
        session: &mut Session,
        form: RespForm,
        kind: ChannelKind,
        out: &mut impl BoundedOutput,
    ) -> bool {
        let mut any = false;
        while let Some(id) = session.subscriber
            && let Some(name) = self.pubsub.any_name(id, kind)
        {
            if session.quantum.is_spent() || out.is_full() {
                return false;
            }
            session.spend(1);
            self.pubsub.unsubscribe(id, kind, &name);
            self.confirm(session, form, kind, Some(&name), out);
            any = true;
        }
        if !any {
            self.confirm(session, form, kind, None, out);
        }
        true
    }

    /// Returns the pub/sub ID of the session in slot `connection`, which gets one if it has none.
    fn subscriber_of(&mut self, session: &mut Session, connection: u32) -> SubscriberId {
        let role = session.port_role();
        *session.subscriber.get_or_insert_with(|| match role {
            PortRole::Sentinel => self.pubsub.join_sentinel(connection),
            PortRole::Master | PortRole::Replica => self.pubsub.join(connection),
        })
    }

    /// Ends the subscriptions of a connection.
    pub(super) fn forget_subscriber(&mut self, session: &mut Session) {
        if let Some(id) = session.subscriber.take() {
            self.pubsub.leave(id);
        }
        session.has_messages = false;
        self.record_adjustments();
    }

    fn confirm(
        &self,
        session: &mut Session,
        form: RespForm,
        kind: ChannelKind,
        name: Option<&[u8]>,
        out: &mut impl BoundedOutput,
    ) {
        let count = |kind| session.subscriber.map_or(0, |id| self.pubsub.count(id, kind));
        let count = match kind {
            ChannelKind::Shard => count(kind),
            _ => count(ChannelKind::Channel) + count(ChannelKind::Pattern),
        };
        session.reply(out, |out| encode_confirmation(form, name, count, out));
    }

    fn publish(
        &mut self,
        session: &mut Session,
        form: RespForm,
        (kind, channel, message): (ChannelKind, &[u8], &[u8]),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        self.pubsub.counters.messages_published += 1;
        let (is_due_here, others) = self.take_places(session, slot_of(channel), outbox);
        let here = if is_due_here { self.pubsub.publish(kind, channel, message) } else { 0 };
        session.spend(here / MESSAGES_PER_REQUEST + self.pubsub.pattern_requests());
        let counts_nodes = form.has_reply() && !session.is_per_node;
        let nodes =
            self.coordinator().filter(|_| counts_nodes).map_or(0, |it| it.counting_nodes(now));
        let part = |number| ReplyForm::Resp(form.part_of(number, 1 + others.len() + nodes));
        if !others.is_empty() || nodes > 0 {
            let mut receivers = Vec::new();
            DataWriter(&mut receivers).integer(here.into());
            session.pipeline.push_part(part(0), &Response::Data(EncodedResp(&receivers)), out);
        } else if form.has_reply() {
            session.reply(out, |out| encode_receivers(here, out));
        }
        // The message's bytes are held until the last core has responded.
        let allowed = Allowed { bytes: message.len() as u32, reserved: 0, alone: false };
        let order = if self.storage.cluster.is_none() { Order::BARRIER } else { Order::default() };
        let mut sequences = (1..=others.len() + nodes).map(|number| {
            let reply_context = ReplyContext { form: part(number), key: &[], tail: &[] };
            session.pipeline.reserve_allowed(&reply_context, allowed, order)
        });
        if !others.is_empty() {
            let mut publication = Publication::new(kind, channel, message);
            for (&Place { core, number }, sequence) in others.iter().zip(&mut sequences) {
                publication.number = number;
                outbox.publish(core, sequence, &publication);
            }
        }
        let client = outbox.requester(0);
        let requesters = sequences.map(|sequence| ClientRef { sequence, ..client });
        self.storage.coordinate(now, outbox, |coordinator, turn| {
            coordinator.publish(kind, channel, message, requesters, now, turn.effects);
        });
    }

    /// Returns whether a message must be queued on this core now, and the places to which it must be
    /// sent. Those include this core, if earlier messages are on their way here.
    fn take_places(
        &self,
        session: &Session,
        slot: usize,
        outbox: &impl Outbox,
    ) -> (bool, Vec<Place>) {
        let (order, here) = (&self.router.message_order, self.router.core());
        // A transaction may change its client's subscriptions with its next reply.
        let needs_place = self.pubsub.subscribers() > 0 && !session.is_in_transaction();
        let is_wanted = |core: &u32| {
            if *core == here { needs_place } else { outbox.may_subscribe(*core, slot) }
        };
        let mut places = order.take_places((0..self.router.config().core_count).filter(is_wanted));
        let own = places.iter().position(|place| place.core == here);
        let is_due_here = own.is_none_or(|own| order.is_next(places[own]));
        if let Some(own) = own.filter(|_| is_due_here) {
            places.remove(own);
            order.record_queued();
        }
        (is_due_here, places)
    }

    /// Writes a push between two replies to a RESP3 or compact client. Returns false if the output is full or
    /// no push may be inserted at this point.
    pub fn push(
        &self,
        session: &mut Session,
        is_blocked: bool,
        push: &[u8],
        out: &mut impl BoundedOutput,
    ) -> bool {
        let is_possible = self.takes_push(session, out);
        if is_possible {
            self.write_push(session, is_blocked, out, |out| out.bytes(push));
        }
        is_possible
    }

    /// Writes a push after the pending replies. If the client `is_blocked`, as by BLPOP, the push
    /// does not wait for that command's reply, which may never come.
    fn write_push(
        &self,
        session: &mut Session,
        is_blocked: bool,
        out: &mut impl BoundedOutput,
        write: impl FnOnce(&mut dyn Output),
    ) {
        // A blocking command starts only after all earlier commands have their replies.
        match is_blocked && session.pipeline.len() == 1 {
            true => write(out),
            false => session.reply(out, write),
        }
    }

    fn takes_push(&self, session: &Session, out: &impl BoundedOutput) -> bool {
        let is_between_replies = match &session.decoder {
            Decoder::Resp(decoder) => !decoder.is_within_list(),
            other => matches!(other, Decoder::Compact(_)),
        };
        is_between_replies
            && !session.is_in_transaction()
            && !out.is_full()
            && session.pipeline.bytes_held() < self.router.config().pipeline_bytes_max
    }

    /// Writes a connection's queued messages to its output, as far as there is space. If messages
    /// remain ([`Session::has_messages`]), call again after a send or a reply.
    pub fn deliver(&mut self, session: &mut Session, out: &mut impl BoundedOutput) {
        self.deliver_pushes(session, false, out);
    }

    /// Like `deliver`, but if the client `is_blocked`, messages overtake the blocking command's
    /// reply.
    pub fn deliver_pushes(
        &mut self,
        session: &mut Session,
        is_blocked: bool,
        out: &mut impl BoundedOutput,
    ) {
        let Some(id) = session.subscriber else { return };
        let version3 = session.redis_decoder().is_some_and(|decoder| decoder.is_version3());
        session.has_messages = self.pubsub.has_messages(id);
        while session.has_messages
            && self.takes_push(session, out)
            && let Some(push) = self.pubsub.next_message(id)
        {
            if matches!(session.decoder, Decoder::Compact(_)) {
                let key = ringlane_pubsub::invalidated_key(&push);
                session.reply(out, |out| encode_invalidation(key, out));
            } else if version3 || !ringlane_pubsub::is_invalidation(&push) {
                // RESP2 cannot carry invalidation pushes.
                self.write_push(session, is_blocked, out, |out| encode_push(&push, version3, out));
            }
            session.has_messages = self.pubsub.has_messages(id);
        }
    }

    /// Queues an invalidation that another client has redirected to `connection`. Under RESP2 only
    /// a subscriber receives it.
    pub fn take_redirected(&mut self, session: &mut Session, connection: u32, push: &[u8]) {
        let Decoder::Resp(decoder) = &session.decoder else { return };
        let version3 = decoder.is_version3();
        if version3 || self.subscriptions(session) != [0; 3] {
            let id = self.subscriber_of(session, connection);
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
            let id = self.subscriber_of(session, client.connection);
            for prefix in tracking.prefixes {
                if self.pubsub.track_prefix(id, prefix).is_err() {
                    return b"-ERR too many prefixes, or one is too long\r\n";
                }
            }
            self.pubsub.start_tracking(id, if tracking.no_loop { client.number() } else { 0 });
            self.pubsub.set_redirect(id, tracking.redirect);
            // The client's next request may arrive before this core next polls for trackers.
            self.storage.shard.track_changes(true);
        } else if let Some(id) = session.subscriber {
            self.pubsub.end_tracking(id);
        }
        self.record_adjustments();
        if let Decoder::Resp(decoder) = &mut session.decoder {
            decoder.record_tracking(tracking);
        }
        b"+OK\r\n"
    }

    /// Turns tracking on for the compact connection in slot `connection`.
    pub fn begin_tracking(&mut self, session: &mut Session, connection: u32) {
        let id = self.subscriber_of(session, connection);
        self.pubsub.start_tracking(id, 0);
        self.record_adjustments();
    }

    /// Attributes the changes after the first `from` to a tracking connection, which may have asked
    /// not to be notified of its own writes (NOLOOP).
    #[inline]
    pub fn set_change_origin(
        &mut self,
        session: &Session,
        from: usize,
        client: impl FnOnce() -> ClientRef,
    ) {
        if session.is_tracking(&self.pubsub) {
            self.storage.shard.set_change_origin(from, client().number());
        }
    }

    /// Notifies a connection that it must not cache the value just returned for `key`, because the
    /// key was not recorded before the read.
    pub fn decline_read(&mut self, session: &Session, key: &[u8]) {
        if let Some(id) = session.subscriber {
            self.pubsub.decline_to_track(id, key);
        }
    }
}

/// Whether the messages of a `channel` are ordered with the keys of its hash tag.
pub(crate) fn has_hash_tag(channel: &[u8]) -> bool {
    channel.len() <= KEY_BYTES_MAX && hash_tag(channel).len() < channel.len()
}

fn refuse(refused: Refused, out: &mut dyn Output) {
    out.bytes(match refused {
        Refused::NameTooLong => b"-ERR a channel or pattern has at most 65536 bytes\r\n".as_slice(),
        Refused::TableFull => b"-ERR too many subscriptions: their memory is used up\r\n",
        Refused::TooManyPatterns => b"-ERR too many different patterns are subscribed to\r\n",
        Refused::TooComplex => b"-ERR the pattern has more than 64 bytes between its stars\r\n",
    });
}
