//! Applies changes of the node's settings to a core.

use std::rc::Rc;

use super::CoreState;
use ringlane_engine::HotKeySampler;

impl CoreState {
    /// Takes the settings of the node, if they have changed.
    #[inline]
    pub(crate) fn poll_settings(&mut self) {
        if self.node.settings_news() != self.settings_news {
            self.take_settings();
        }
        self.engine.poll_busy_scripts();
    }

    #[cold]
    pub(crate) fn take_settings(&mut self) {
        // First, so that a change in between is taken twice rather than not at all.
        self.settings_news = self.node.settings_news();
        let old = std::mem::replace(&mut self.settings, self.node.settings());
        let (new, engine) = (&*self.settings, &mut self.engine);
        let (core, secret) = (engine.config().core as usize, engine.config().hash_secret.clone());
        let is_possible = engine.shard.set_memory_limit(new.shard().memory_bytes);
        assert!(is_possible, "the limit was checked");
        engine.shard.set_eviction(new.eviction, new.lfu);
        engine.shard.set_items_max(new.core_items_max(core));
        engine.shard.set_thresholds(new.thresholds);
        engine.set_default_ttl(new.default_ttl);
        engine.set_oom(new.starved_bytes.is_some());
        if let Some(scripts) = &self.node.scripts {
            scripts.set_busy_after(new.scripts.busy_after);
            scripts.set_oom(new.starved_bytes.is_some());
        }
        let (Some(old), Some(cluster)) = (&old.cluster, &new.cluster) else { return };
        self.limits = Rc::new(new.limits());
        if cluster.hot_keys.window != old.hot_keys.window {
            engine.asked_keys = HotKeySampler::new(cluster.hot_keys.window, &secret);
        }
        if let Some(coordinator) = engine.coordinator_mut() {
            coordinator.reconfigure(&cluster.coordinator(core, new.core_count(), secret));
        }
    }
}
