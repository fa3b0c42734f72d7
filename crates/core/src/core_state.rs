//! `CoreState`: owns the components of a core that serve client requests, such as the engine, the
//! connections and the scheduler, and calls them in order.
//!
//! Each component owns its state and gets the others as arguments. The submodules connect the
//! components: `events` takes received bytes, `input` feeds them to the engine, `commands`
//! dispatches commands about the whole node, `resume` continues waiting connections, `uploads`
//! finds memory for long values, `moves` passes connections between cores, and `phases` has the
//! other steps of an event-loop iteration.

use std::rc::Rc;
use std::sync::Arc;

use bumpalo::Bump;

use crate::blocking::BlockedPops;
use crate::blocking::replica_waits::ReplicaWaits;
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::lendable::Lendable;
use crate::limits::layer_steps::LayerTurn;
use crate::limits::rate_limiting::RateLimiters;
use crate::limits::uploads::Uploads;
use crate::monitors::MonitorClients;
use crate::node::SharedNode;
use crate::node::node_view::NodeView;
use crate::node_commands::NodeCommands;
use crate::node_commands::users::CoreLogins;
use crate::scheduler::Scheduler;
use crate::sending::SendContext;
use crate::stats::Statistics;
use crate::stats::event_loop::LoopHandle;
use crate::stats::request_timer::RequestTimer;
use backing::Sidecars;
use connection_moves::Departures;
use maintenance_notifications::MaintenanceNotifications;
use ringlane_engine::Engine;
use ringlane_metrics::latency::StallCause;
use ringlane_metrics::stats::ConnectionStats;
use ringlane_types::hash::HashSecret;
use ringlane_types::time::Instant;

pub(crate) mod backing;
mod commands;
pub(crate) mod connection_moves;
mod events;
mod input;
pub(crate) mod maintenance_notifications;
mod moves;
mod phases;
mod resume;
mod uploads;

/// How many requests a node command counts as, for the turn and for the connection, since it
/// involves all cores.
const COMMAND_REQUESTS: u32 = 512;

/// A core's engine and clients.
pub(crate) struct CoreState {
    engine: Lendable<Engine>,
    clients: Clients,
    view: NodeView,
    /// Memory for decoders, reset in every turn.
    scratch: Rc<Bump>,
    /// A copy of the engine's secret, which decoders hold without an atomic operation.
    hash_secret: Rc<HashSecret>,
    scheduler: Scheduler,
    uploads: Uploads,
    layers: LayerTurn,
    rate_limiters: RateLimiters,
    logins: CoreLogins,
    /// The orders that this core has carried out.
    orders: crate::node::live_changes::CoreOrders,
    node_commands: NodeCommands,
    blocked_pops: BlockedPops,
    replica_waits: ReplicaWaits,
    monitors: MonitorClients,
    maintenance: MaintenanceNotifications,
    departures: Departures,
    sidecars: Sidecars,
    /// Whether requests may wait for other nodes or for a database.
    pub(crate) has_remote_work: bool,
    statistics: Statistics,
    request_timer: RequestTimer,
    event_loop: LoopHandle,
}

impl CoreState {
    /// A core without connections.
    pub(crate) fn new(
        mut engine: Engine,
        node: Arc<SharedNode>,
        listeners: Vec<ConnectionStats>,
    ) -> Self {
        let view = NodeView::new(node, &mut engine);
        let config = &view.node().config;
        Self {
            clients: Clients::new(engine.config().core, config),
            scratch: Rc::new(Bump::new()),
            hash_secret: Rc::new(HashSecret::clone(&engine.config().hash_secret)),
            scheduler: Scheduler::default(),
            uploads: Uploads::default(),
            layers: LayerTurn::default(),
            rate_limiters: RateLimiters::new(config.per_address),
            logins: CoreLogins::default(),
            orders: Default::default(),
            node_commands: NodeCommands::default(),
            blocked_pops: BlockedPops::new(config, engine.coordinator().is_some()),
            replica_waits: ReplicaWaits::default(),
            monitors: MonitorClients::default(),
            maintenance: MaintenanceNotifications::default(),
            departures: Departures::default(),
            sidecars: Sidecars::default(),
            has_remote_work: config.cluster.is_some() || engine.has_backed_keys(),
            statistics: Statistics::new(listeners, view.now()),
            request_timer: RequestTimer::default(),
            event_loop: LoopHandle::new(),
            engine: Lendable::new(engine),
            view,
        }
    }

    #[inline]
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    #[inline]
    pub(crate) fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    pub(crate) fn into_engine(mut self) -> Engine {
        *self.engine.take()
    }

    pub(crate) fn lend_engine(&mut self) -> Box<Engine> {
        self.engine.take()
    }

    /// Takes back the engine, which others have used up to `now`.
    pub(crate) fn reclaim_engine(&mut self, engine: Box<Engine>, now: Instant) {
        self.engine.restore(engine);
        self.view.advance_time(now);
    }

    pub(crate) fn clients_mut(&mut self) -> &mut Clients {
        &mut self.clients
    }

    #[inline]
    pub(crate) fn view(&self) -> &NodeView {
        &self.view
    }

    #[inline]
    pub(crate) fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    pub(crate) fn statistics(&mut self) -> &mut Statistics {
        &mut self.statistics
    }

    #[inline]
    pub(crate) fn event_loop(&mut self) -> &mut LoopHandle {
        &mut self.event_loop
    }

    /// Lends the engine and the clients to a part outside this type.
    #[inline]
    pub(crate) fn context(&mut self) -> CoreContext<'_> {
        CoreContext::new(&mut self.engine, &mut self.clients, &self.view)
    }

    /// Lends the parts that sending replies and closing connections need.
    #[inline]
    pub(crate) fn send_context(&mut self) -> SendContext<'_> {
        SendContext {
            core: CoreContext::new(&mut self.engine, &mut self.clients, &self.view),
            request_timer: &mut self.request_timer,
            monitors: &mut self.monitors,
            rate_limiters: &mut self.rate_limiters,
        }
    }

    /// Attributes the time since the last part of the turn to `work`.
    #[inline]
    pub(crate) fn end_part(&mut self, work: StallCause) {
        self.event_loop.current().turns.end_part(self.view.node(), work);
    }

    /// Begins rare work among the requests, which is timed as a part of its own.
    pub(crate) fn begin_rare_part(&mut self) {
        self.event_loop.current().turns.begin_rare_part(self.view.node());
    }
}
