//! Enforces the per-address and per-user quotas on connections.
//!
//! Requests beyond a quota are delayed, not refused, since every client copes with a delay, in
//! every protocol. The usage counters are stored outside the connections, since most connections
//! have no quota.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use log::Level;

use crate::clients::Clients;
use crate::clients::wait_queue::WaitQueue;
use crate::connection::{Connection, List};
use crate::context::CoreContext;
use crate::node::SharedNode;
use crate::node::quota::{Meter, Owner, QuotaShare, Resource, UserShare};
use ringlane_config::{AddressLimits, ListenerKind, TransportKind};
use ringlane_engine::Stop;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_types::Budget;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;
use ringlane_types::users::{User, network};

/// A connection may use 1/N of its per-second rate before its requests are counted.
const SLICES_PER_SECOND: u32 = 1000;
/// A connection that would wait longer for its rate is closed: its client may be long gone by then.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A login that would wait longer is refused: reconnecting clients would grow the queue forever.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(2);

/// The meters of a core's connections.
pub(crate) struct RateLimiters {
    limits: AddressLimits,
    /// The meters of the connections on [`List::Metered`], by slot.
    meters: HashMap<u32, Meter, ahash::RandomState>,
    /// The slots on [`List::Throttled`], each due at its [`Meter::due`].
    throttled: WaitQueue<u32, ()>,
    /// The engine's request count before the current connection was fed.
    counted: u64,
}

/// A quota is used up.
pub(crate) struct OverQuota;

impl RateLimiters {
    pub(crate) fn new(limits: AddressLimits) -> Self {
        Self { limits, meters: HashMap::default(), throttled: WaitQueue::default(), counted: 0 }
    }

    fn of(&mut self, connection: &mut Connection) -> &mut Meter {
        let _ = connection.lists.enter(List::Metered);
        self.meters.entry(connection.token.index).or_default()
    }

    /// Moves all delays back with a clock that was set back by `step`.
    pub(crate) fn rewind(&mut self, step: Duration) {
        self.throttled.rewind(step);
        self.meters.values_mut().for_each(|meter| meter.due = meter.due.before(step));
    }

    /// Takes the quota shares of a connection that closes or moves. Dropping them releases them.
    pub(crate) fn remove(&mut self, index: u32) -> Option<Meter> {
        self.throttled.remove(index);
        self.meters.remove(&index)
    }

    /// Keeps the quota shares of a connection that has come from another core.
    pub(crate) fn take_over(&mut self, connection: &mut Connection, meter: Meter) {
        *self.of(connection) = meter;
    }

    /// Cuts the quantum of a connection that is about to be fed to what its quotas allow.
    #[cold]
    pub(crate) fn before_feed(&mut self, connection: &mut Connection, requests: u64, now: Instant) {
        self.counted = requests;
        let capacity = self.capacity(connection);
        let meter = self.of(connection);
        let slice = match meter.user.as_ref().and_then(|user| user.rate) {
            _ if connection.session.has_transaction() => return,
            _ if meter.due > now => 0,
            Some(rate) => rate.get().div_ceil(SLICES_PER_SECOND),
            None => u32::MAX,
        };
        let quantum = &mut connection.session.quantum;
        *quantum = Budget::new(quantum.left().min(capacity).min(slice));
    }

    /// Counts a connection's requests, and holds it back if a quota has stopped it. True if it has
    /// just begun to wait for its rate.
    #[cold]
    pub(crate) fn after_feed(
        &mut self,
        connection: &mut Connection,
        stop: &mut Stop<'_>,
        requests: u64,
        now: Instant,
    ) -> bool {
        let (made, index, capacity) =
            (requests - self.counted, connection.token.index, self.capacity(connection));
        let meter = self.meters.get_mut(&index).expect("the connection has a meter");
        if made > 0
            && let Some(UserShare { share, rate: Some(rate), .. }) = &meter.user
        {
            self.throttled.remove(index);
            connection.lists.leave(List::Throttled);
            meter.due = share.spend(made, *rate, now);
        }
        if !connection.session.has_ever_logged_in() {
            // After RESET on an open node, the connection no longer counts for its former user.
            meter.user = None;
        }
        let is_early = meter.due > now;
        let is_exempt = connection.session.has_transaction();
        if !matches!(stop, Stop::QuantumUsed) || is_exempt || !(is_early || capacity == 0) {
            return false;
        }
        if meter.due.since(now) > WAIT_MAX {
            *stop = Stop::Close;
            return true;
        }
        *stop = Stop::HeldBack;
        connection.pace();
        let is_new = is_early && connection.lists.enter(List::Throttled);
        if is_new {
            self.throttled.insert(index, ());
            self.throttled.schedule(index, Some(meter.due));
        }
        is_new
    }

    /// How many more requests a connection may have in flight. A connection with no outstanding
    /// reply may always have one, so that every waiting connection is woken by a reply of its own.
    fn capacity(&mut self, connection: &mut Connection) -> u32 {
        let (Some(max), Some(address)) = (self.limits.requests, &mut self.of(connection).address)
        else {
            return u32::MAX;
        };
        address.set(Resource::Requests, connection.session.pipeline.len() as u64, None);
        let capacity = u64::from(max).saturating_sub(address.total(Resource::Requests));
        (capacity as u32).max(u32::from(!connection.owes_replies()))
    }

    /// Updates a connection's usage. False if its address exceeds the memory limit.
    fn reconcile(&mut self, connection: &mut Connection) -> bool {
        self.capacity(connection);
        let max = self.limits.memory_bytes;
        let Some(address) = &mut self.of(connection).address else { return true };
        address.set(Resource::Handshakes, connection.is_unauthenticated().into(), None);
        let held = connection.holding();
        let bytes = (held.bytes + held.queued + held.upload).saturating_sub(UNCOUNTED_BYTES);
        // An aborted connection's memory is about to be freed: close no other because of it.
        address.set(Resource::Bytes, if connection.is_aborted() { 0 } else { bytes as u64 }, max)
    }

    /// Counts a connection that has just been accepted for its address, if addresses have limits.
    pub(crate) fn admit_address(
        &mut self,
        cx: &mut CoreContext<'_>,
        socket: &OwnedFd,
        kind: ListenerKind,
    ) -> Result<Option<Box<QuotaShare>>, OverQuota> {
        let limits = self.limits;
        if !limits.apply() {
            return Ok(None);
        }
        // A reset connection has no peer address, but its input could still be read.
        let peer = cx.node.host.peer_address(socket.as_fd()).or(Err(OverQuota))?;
        let Some(source) = peer.tcp().map(|peer| network(peer.ip())) else { return Ok(None) };
        let Some(mut share) =
            cx.node.quotas.join(Owner::Address(source), limits.connections, cx.now)
        else {
            return Err(record_over_quota(
                cx.clients,
                cx.node,
                Some(source),
                "--address-connections",
            ));
        };
        let is_unauthenticated = kind.guarded || kind.transport != TransportKind::Plain;
        if !share.set(
            Resource::Handshakes,
            is_unauthenticated.into(),
            limits.handshakes.map(u64::from),
        ) {
            return Err(record_over_quota(
                cx.clients,
                cx.node,
                Some(source),
                "--address-handshakes",
            ));
        }
        Ok(Some(Box::new(share)))
    }

    /// Subjects a new connection to the quota of its address.
    pub(crate) fn meter_address(&mut self, clients: &mut Clients, index: u32, share: QuotaShare) {
        self.of(clients.at(index)).address = Some(share);
    }

    /// Subjects a connection to the quota of the user that is about to log in.
    pub(crate) fn meter_user(
        &mut self,
        cx: &mut CoreContext<'_>,
        index: u32,
        user: &User,
    ) -> Result<(), OverQuota> {
        let (max, rate) = (user.rights().connections_max, user.rights().rate_max);
        let former = self.meters.get_mut(&index).map(|meter| &mut meter.user);
        match former {
            Some(Some(former)) if former.name == user.name && former.rate == rate => return Ok(()),
            Some(former) if max.or(rate).is_none() => *former = None,
            _ => {}
        }
        if max.or(rate).is_none() {
            return Ok(());
        }
        let owner = Owner::User(user.name.clone(), rate);
        let now = cx.now;
        let has_time = |share: &QuotaShare| {
            rate.is_none_or(|rate| share.spend(0, rate, now).since(now) <= LOGIN_WAIT_MAX)
        };
        let share = cx.node.quotas.join(owner, max.map(NonZeroU32::get), now);
        let Some(share) = share.filter(has_time) else {
            cx.clients.counters.quota_refusals += 1;
            return Err(OverQuota);
        };
        let meter = self.of(cx.clients.at(index));
        // A login counts as a request, or each new connection would get a free first batch.
        meter.due = rate.map_or(cx.now, |rate| share.spend(1, rate, cx.now));
        meter.user = Some(UserShare { name: user.name.clone(), share, rate });
        Ok(())
    }

    /// Whether any connection of this core has a quota.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.meters.is_empty()
    }

    /// Counts what active connections hold, and wakes those whose delay has passed.
    #[cold]
    pub(crate) fn end_turn(&mut self, cx: &mut CoreContext<'_>) {
        for at in 0..cx.clients.dirty().len() {
            let index = cx.clients.dirty()[at];
            if let Some(connection) = cx.clients.get_mut(index)
                && connection.lists.contains(List::Metered)
                && !self.reconcile(connection)
            {
                let source = cx.clients.at(index).source_ip().ok().flatten();
                record_over_quota(cx.clients, cx.node, source, "--address-memory");
                cx.clients.at(index).abort();
                self.reconcile(cx.clients.at(index));
            }
        }
        while let Some(index) = self.throttled.take_due(cx.now) {
            self.throttled.remove(index);
            cx.clients.at(index).lists.leave(List::Throttled);
            cx.clients.wake(index);
        }
    }

    /// The time until the next rate-limited connection may resume.
    #[inline]
    pub(crate) fn throttled_for(&self, now: Instant) -> Option<Duration> {
        self.throttled.next_due().map(|due| due.since(now))
    }
}

fn record_over_quota(
    clients: &mut Clients,
    node: &SharedNode,
    source: Option<IpAddr>,
    flag: &str,
) -> OverQuota {
    clients.counters.quota_refusals += 1;
    if let Some(source) = source {
        let line = format_args!("closed a connection from {source}, which is above {flag}");
        node.log_fields(Level::Warn, LogKind::Quota, source, &[("client", &source)], line);
    }
    OverQuota
}
