//! Reports the keys that a core's clients ask for most to the cluster manager.

use std::time::Duration;

use crate::core_message::{CoreEvent, CoreMessage};
use crate::mesh::Mesh;
use crate::node::node_view::NodeView;
use ringlane_cluster::manager::{HOT_KEYS_REPORTED, HOT_POINTS_MAX};
use ringlane_config::cluster::HotKeyConfig;
use ringlane_engine::Engine;
use ringlane_types::time::Instant;

/// A key with this multiple of the hot-key threshold is worth serving from more nodes.
const STAYS_HOT: u32 = 60;

/// One core's reports.
#[derive(Default)]
pub(crate) struct HotKeyReports {
    next_at: Instant,
}

impl HotKeyReports {
    /// Sends a report, at most once a second.
    pub(crate) fn send(&mut self, engine: &Engine, view: &NodeView, mesh: &mut Mesh) {
        if view.now() < self.next_at {
            return;
        }
        self.next_at = view.now().after(Duration::from_secs(1));
        let mut report = |event| mesh.send(mesh.control(), CoreMessage::Event(event));
        let config = view.settings().cluster.as_ref().expect("the node is in a cluster");
        let keys = engine.asked_keys().list(view.now());
        let HotKeyConfig { threshold, window, .. } = config.hot_keys;
        let share = threshold.div_ceil(engine.config().core_count);
        let hot = keys.iter().filter(|hot| hot.requests >= share).take(HOT_KEYS_REPORTED);
        let per_minute = |requests| (f64::from(requests) * 60.0 / window.as_secs_f64()) as u32;
        let rates: Vec<_> = hot.map(|hot| (hot.key.clone(), per_minute(hot.requests))).collect();
        if !rates.is_empty() {
            report(CoreEvent::Asked(engine.config().core as u16, rates));
        }
        if config.hot_key_readers().is_some() {
            let requests_min = threshold.saturating_mul(STAYS_HOT);
            let hot = keys.iter().filter(|key| key.requests >= requests_min).take(HOT_POINTS_MAX);
            hot.filter_map(|hot| engine.point(hot.key.get()))
                .for_each(|it| report(CoreEvent::Hot(it)));
        }
    }
}
