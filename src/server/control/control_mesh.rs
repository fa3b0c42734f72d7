//! The message queues between the cores and the control executor, the thread that serves the admin
//! port and runs gossip.
//!
//! The queues are of the same kind as those between cores (the mesh). The executor's tasks wait for
//! replies such as statistics, for events from the cores, and for the node to stop; an eventfd (the
//! doorbell) wakes them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_lock::Mutex;
use event_listener::Event;
use futures_lite::future::or;

use super::tasks;
use crate::server::core_message::{
    ClientsQuery, CoreEvent, CoreMessage, CoreQuery, CoreReply, PageRequest, Slice,
};
use crate::server::mesh::MessageLane;
use crate::server::node::Node;
use ringlane_metrics::stats::{ConnectionStats, CoreStats};
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_protocol::resp::ClientAction;
use ringlane_shard::stats::big_keys::BigKeysReport;
use ringlane_types::time::Instant;

/// Longest wait for the statistics of all cores.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum clients listed across all cores; each core finishes the slice that reaches its share.
const CLIENTS_MAX: usize = 1024;

/// The control executor's lanes to all cores.
pub(crate) struct ControlMesh {
    node: Arc<Node>,
    /// In core order.
    lanes: RefCell<Vec<MessageLane>>,
    /// What the cores have reported for the cluster driver.
    events: RefCell<VecDeque<CoreEvent>>,
    /// Requests from the HTTP port, each with its core. The admin port's task takes all at once.
    pages: RefCell<Vec<(usize, PageRequest)>>,
    collection: RefCell<Collection>,
    /// Statistics are collected for one task at a time.
    collecting: Mutex<()>,
    news: Event,
}

/// Which statistics to collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatsRequest {
    /// Per-core statistics.
    Totals,
    /// Per-core and per-connection statistics.
    Connections,
    /// Per-core statistics, and the `CLIENT LIST` lines of about [`CLIENTS_MAX`] connections.
    Clients,
    /// Only each core's big-keys scan, first requested at this time, or a further slice of that
    /// scan.
    BigKeys(Instant),
    /// Only each core's requests by prefix.
    Prefixes,
}

/// The statistics of a core.
#[derive(Debug, Default)]
pub(crate) struct CoreReport {
    /// The core's totals.
    pub stats: Box<CoreStats>,
    /// The core's connections, if requested.
    pub connections: Vec<ConnectionStats>,
    /// `CLIENT LIST` lines for the core's first clients, if requested.
    pub clients: Vec<String>,
    /// The result of its big-keys scan, if requested and finished.
    pub big_keys: Option<Arc<BigKeysReport>>,
    /// The core's request counts by key prefix, if requested.
    pub prefixes: PrefixCounters,
}

/// A statistics collection in progress.
#[derive(Default)]
struct Collection {
    /// Distinguishes replies to this request from late replies to an earlier request.
    number: u32,
    reports: Vec<CoreReport>,
    /// Replies that each core still owes.
    awaited: Vec<u32>,
}

impl ControlMesh {
    /// The control executor of `node`, with its lanes to the cores.
    pub(crate) fn new(node: Arc<Node>, lanes: Vec<MessageLane>) -> Self {
        Self {
            node,
            lanes: RefCell::new(lanes),
            events: RefCell::default(),
            pages: RefCell::default(),
            collection: RefCell::default(),
            collecting: Mutex::new(()),
            news: Event::new(),
        }
    }

    /// Sends a message to core `core`.
    pub(crate) fn send(&self, core: usize, message: CoreMessage) {
        let lane = &mut self.lanes.borrow_mut()[core];
        lane.waiting().push_back(message);
        self.publish(core, lane);
    }

    fn publish(&self, core: usize, lane: &mut MessageLane) {
        if lane.publish() {
            self.node.host.wake(core);
        }
    }

    /// Drains the cores' messages and wakes waiting tasks. Call it whenever the doorbell rings.
    pub(crate) fn receive(&self) {
        for core in 0..self.node.config.core_count() {
            loop {
                let message = self.lanes.borrow_mut()[core].take();
                match message {
                    Some(CoreMessage::Event(event)) => self.record_event(event),
                    Some(CoreMessage::Reply(number, reply)) => {
                        self.record_reply(core, number, reply)
                    }
                    Some(CoreMessage::PageRequest(request)) => {
                        self.pages.borrow_mut().push((core, *request));
                    }
                    Some(message) => unreachable!("between cores only: {message:?}"),
                    None => break,
                }
            }
            self.publish(core, &mut self.lanes.borrow_mut()[core]);
        }
        self.news.notify(usize::MAX);
    }

    /// Queues an event for the cluster driver, which may start late. Consecutive flushes merge.
    fn record_event(&self, event: CoreEvent) {
        let mut events = self.events.borrow_mut();
        if let (Some(CoreEvent::Flush(before)), CoreEvent::Flush(flushed)) =
            (events.back_mut(), &event)
        {
            before.add(flushed);
        } else {
            events.push_back(event);
        }
    }

    /// The next event that a core has reported for the cluster driver.
    pub(crate) fn next_event(&self) -> Option<CoreEvent> {
        self.events.borrow_mut().pop_front()
    }

    /// Waits for requests for pages, and returns each with its core.
    pub(crate) async fn page_requests(&self) -> Vec<(usize, PageRequest)> {
        self.until(|| !self.pages.borrow().is_empty()).await;
        self.pages.take()
    }

    /// Wakes the tasks that wait for a condition which has changed here.
    pub(crate) fn notify(&self) {
        self.news.notify(usize::MAX);
    }

    /// Waits for a condition. Code that changes the condition must ring the control executor's
    /// doorbell, or call [`ControlMesh::notify`].
    pub(crate) async fn until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.news.listen().await;
        }
    }

    /// The statistics of all cores, in core order.
    ///
    /// # Errors
    /// The first core that does not reply in time.
    pub(crate) async fn collect(&self, request: StatsRequest) -> Result<Vec<CoreReport>, usize> {
        let _turn = self.collecting.lock().await;
        let mut queries = vec![match request {
            StatsRequest::BigKeys(asked) => CoreQuery::Survey(asked),
            StatsRequest::Prefixes => CoreQuery::Prefixes,
            _ => CoreQuery::Stats,
        }];
        if request == StatsRequest::Connections {
            queries.push(CoreQuery::Connections { from: 0 });
        }
        if request == StatsRequest::Clients {
            queries.push(clients_from(0));
        }
        let number = self.begin_collection(queries.len() as u32);
        for core in 0..self.node.config.core_count() {
            for query in &queries {
                self.send(core, CoreMessage::Query(number, query.clone()));
            }
        }
        let has_all = || self.collection.borrow().awaited.iter().all(|awaited| *awaited == 0);
        let timeout = async {
            tasks::sleep(TIMEOUT).await;
        };
        or(self.until(has_all), timeout).await;
        let collection = &mut *self.collection.borrow_mut();
        match collection.awaited.iter().position(|awaited| *awaited > 0) {
            Some(core) => Err(core),
            None => Ok(std::mem::take(&mut collection.reports)),
        }
    }

    fn begin_collection(&self, queries: u32) -> u32 {
        let cores = self.node.config.core_count();
        let collection = &mut *self.collection.borrow_mut();
        let number = collection.number.wrapping_add(1);
        let reports = (0..cores).map(|_| CoreReport::default()).collect();
        *collection = Collection { number, reports, awaited: vec![queries; cores] };
        number
    }

    fn record_reply(&self, core: usize, number: u32, reply: CoreReply) {
        let collection = &mut *self.collection.borrow_mut();
        if number != collection.number || collection.awaited[core] == 0 {
            return;
        }
        let report = &mut collection.reports[core];
        match reply {
            CoreReply::Stats(stats) => report.stats = stats,
            CoreReply::Survey(big_keys) => report.big_keys = big_keys,
            CoreReply::Prefixes(prefixes) => report.prefixes = *prefixes,
            CoreReply::Connections { connections, next } => {
                report.connections.extend(connections);
                if let Some(from) = next {
                    let query = CoreQuery::Connections { from };
                    return self.send(core, CoreMessage::Query(number, query));
                }
            }
            CoreReply::Slice(Slice { bytes, next, .. }) => {
                report.clients.extend(String::from_utf8_lossy(&bytes).lines().map(String::from));
                let has_capacity =
                    report.clients.len() < CLIENTS_MAX / self.node.config.core_count();
                if let Some(from) = next.filter(|_| has_capacity) {
                    return self
                        .send(core, CoreMessage::Query(number, clients_from(from as usize)));
                }
            }
            reply => unreachable!("not asked for: {reply:?}"),
        }
        collection.awaited[core] -= 1;
    }
}

/// Builds the query that lists a core's clients, starting at slot `from`.
fn clients_from(from: usize) -> CoreQuery {
    let action = ClientAction::List;
    let filter = Arc::default();
    // No client has a negative number.
    CoreQuery::Clients(ClientsQuery { action, filter, asker: -1, from })
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use ringlane_cluster_types::flushed::Flushed;
    use ringlane_cluster_types::version::Version;
    use ringlane_config::Config;
    use ringlane_sys::doorbell::Doorbell;
    use ringlane_types::key::Databases;

    /// The control executor and the other end of its lane to the only core.
    fn pair() -> (ControlMesh, MessageLane) {
        let bell = || Doorbell::new(File::open("/dev/null").expect("/dev/null opens").into());
        let config = Config { cpus: vec![0], ..Config::default() };
        let node = Arc::new(Node::new(
            config.into(),
            [bell(), bell()].into(),
            None,
            0,
            ringlane_config::ShardLayout { is_pooled: true, has_overdraft: false },
        ));
        let (near, far) = MessageLane::pair();
        (ControlMesh::new(node, vec![near]), far)
    }

    fn receive(mesh: &ControlMesh, core: &mut MessageLane, message: CoreMessage) {
        core.waiting().push_back(message);
        assert!(core.publish());
        mesh.receive();
    }

    #[test]
    fn a_late_reply_is_not_taken_for_one_to_a_new_request() {
        let (mesh, mut core) = pair();
        let (first, second) = (mesh.begin_collection(1), mesh.begin_collection(1));
        for (number, awaited) in [(first, 1), (second, 0), (second, 0)] {
            let reply = CoreReply::Stats(Box::default());
            receive(&mesh, &mut core, CoreMessage::Reply(number, reply));
            assert_eq!(mesh.collection.borrow().awaited, [awaited]);
        }
    }

    #[test]
    fn flushes_before_the_cluster_is_there_are_one() {
        let (mesh, mut core) = pair();
        for version in 1..=100 {
            let flushed = Flushed::of(Databases::ALL, Version(version));
            receive(&mesh, &mut core, CoreMessage::Event(CoreEvent::Flush(flushed)));
        }
        let all = Flushed::of(Databases::ALL, Version(100));
        assert_eq!(mesh.next_event(), Some(CoreEvent::Flush(all)));
        assert_eq!(mesh.next_event(), None);
    }
}
