//! The demo's two clients, each on a thread that ends with the process: one sends a light load, and
//! one polls the state of the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::client::{NodeClient, Port};
use crate::dialling::Dialling;

/// The load cycles through this many keys.
const KEYS: u64 = 1000;
/// The pause after each request.
const REQUEST_PAUSE: Duration = Duration::from_millis(5);
/// The pause between two polls of the state.
const POLL_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Clients {
    shared: Arc<Shared>,
    /// Holds one summary. The polling thread waits while it is full.
    summaries: Receiver<String>,
}

struct Shared {
    addresses: Vec<String>,
    dialling: Dialling,
    served: AtomicU64,
    /// Requests that no node has served.
    failed: AtomicU64,
}

impl Clients {
    /// Starts polling the nodes that have these client ports.
    pub(super) fn start(addresses: Vec<String>) -> Self {
        let dialling = Dialling::of(None, None, None, None);
        let shared = Arc::new(Shared { addresses, dialling, served: 0.into(), failed: 0.into() });
        let ((sender, summaries), polling) = (sync_channel(1), shared.clone());
        thread::spawn(move || polling.poll(&sender));
        Self { shared, summaries }
    }

    pub(super) fn start_load(&self) {
        let shared = self.shared.clone();
        thread::spawn(move || shared.send_load());
    }

    /// The first line of `ringlane cluster status`, if it has changed.
    pub(super) fn new_summary(&self) -> Option<String> {
        self.summaries.try_recv().ok()
    }

    pub(super) fn totals(&self) -> String {
        let Shared { served, failed, .. } = &*self.shared;
        let [served, failed] = [served, failed].map(|it| it.load(Ordering::Relaxed));
        format!("{served} requests served, {failed} failed")
    }
}

impl Shared {
    fn connections(&self) -> Vec<NodeClient<'_>> {
        let ports = self.addresses.iter().map(|it| Port::Client(it, &self.dialling));
        ports.map(|port| NodeClient::new(port, 0)).collect()
    }

    fn poll(&self, summaries: &SyncSender<String>) {
        let (mut nodes, mut last) = (self.connections(), String::new());
        loop {
            let summary = with_failover(&mut nodes, |node| {
                let stats = node.stats("cluster").ok()?;
                stats.into_iter().find(|(name, _)| name == "summary").map(|(_, value)| value)
            });
            let summary = summary.unwrap_or_else(|| "no node is in a cluster".into());
            if summary != last && summaries.send(summary.clone()).is_err() {
                return;
            }
            last = summary;
            thread::sleep(POLL_PAUSE);
        }
    }

    /// Every third request is a write. Both kinds are safe to repeat at another node.
    fn send_load(&self) {
        let mut nodes = self.connections();
        for number in 0..u64::MAX {
            let (key, value) = (format!("demo:{}", number % KEYS), format!("value {number}"));
            let command: &[&[u8]] = match number % 3 {
                0 => &[b"SET", key.as_bytes(), value.as_bytes()],
                _ => &[b"GET", key.as_bytes()],
            };
            let reply = with_failover(&mut nodes, |node| node.redis(command).ok());
            let counter = if reply.is_some() { &self.served } else { &self.failed };
            counter.fetch_add(1, Ordering::Relaxed);
            thread::sleep(REQUEST_PAUSE);
        }
    }
}

/// Tries each node in turn. The one that succeeds is the first for the next request.
fn with_failover<T>(
    nodes: &mut [NodeClient<'_>],
    request: impl Fn(&mut NodeClient<'_>) -> Option<T>,
) -> Option<T> {
    for _ in 0..nodes.len() {
        match request(&mut nodes[0]) {
            Some(reply) => return Some(reply),
            None => nodes.rotate_left(1),
        }
    }
    None
}
