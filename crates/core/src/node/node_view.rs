//! A core's copy of the node's settings and time, refreshed once per event-loop iteration.

use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::node::SharedNode;
use ringlane_config::Config;
use ringlane_engine::{Engine, HotKeySampler};
use ringlane_protocol::Limits;
use ringlane_types::hash::HashSecret;
use ringlane_types::time::Instant;

/// The node, with the settings and the time that apply to the current turn.
pub(crate) struct NodeView {
    node: Arc<SharedNode>,
    settings: Arc<Config>,
    /// The number of changes that `settings` includes.
    settings_news: u64,
    limits: Rc<Limits>,
    now: Instant,
    /// The forward steps of the clock that this core has accounted for.
    skipped_millis: u64,
}

impl NodeView {
    /// Reads the node's clock, and applies its settings to `engine`.
    pub(crate) fn new(node: Arc<SharedNode>, engine: &mut Engine) -> Self {
        let settings = node.settings();
        let limits = node.limits(&node.config);
        let now = node.clock.now();
        let mut view = Self {
            node,
            settings,
            settings_news: 0,
            limits: Rc::new(limits),
            now,
            skipped_millis: 0,
        };
        view.take_settings(engine);
        view
    }

    #[inline]
    pub(crate) fn node(&self) -> &SharedNode {
        &self.node
    }

    #[inline]
    pub(crate) fn settings(&self) -> &Config {
        &self.settings
    }

    /// The limits for decoders.
    #[inline]
    pub(crate) fn limits(&self) -> Rc<Limits> {
        self.limits.clone()
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn settings_news(&self) -> u64 {
        self.settings_news
    }

    /// Records that the shard has been used at `now`, between two turns.
    pub(crate) fn advance_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Sets the time of a new turn. Returns the step if a standalone node's clock was set back.
    #[inline]
    pub(crate) fn set_time(&mut self, now: Instant, engine: &mut Engine) -> Option<Duration> {
        let has_stepped = now < self.now || self.node.clock.skipped_millis() != self.skipped_millis;
        let step = if has_stepped { self.account_for_step(now, engine) } else { None };
        self.now = now;
        step
    }

    #[cold]
    fn account_for_step(&mut self, now: Instant, engine: &mut Engine) -> Option<Duration> {
        let total = self.node.clock.skipped_millis();
        let skipped = total - mem::replace(&mut self.skipped_millis, total);
        if let Some(coordinator) = engine.coordinator_mut() {
            coordinator.clock_skipped(Duration::from_millis(skipped));
            return None;
        }
        (now < self.now).then(|| {
            engine.shard_mut().rewind(self.now, now);
            self.now.since(now)
        })
    }

    /// Takes the settings of the node, if they have changed.
    #[inline]
    pub(crate) fn poll_settings(&mut self, engine: &mut Engine) {
        if self.node.settings_news() != self.settings_news {
            self.take_settings(engine);
        }
        engine.poll_busy_scripts();
    }

    #[cold]
    fn take_settings(&mut self, engine: &mut Engine) {
        // Read the counter first, so that a concurrent change is applied twice, never missed.
        self.settings_news = self.node.settings_news();
        let old = mem::replace(&mut self.settings, self.node.settings());
        let new = &*self.settings;
        let core = engine.config().core as usize;
        apply_limits(engine, new);
        engine.shard_mut().set_thresholds(new.thresholds);
        engine.shard_mut().set_memcached_limit(new.item_bytes_max);
        engine.pubsub_mut().set_subscriber_limit(new.pubsub().subscriber_bytes_max);
        engine.set_default_ttl(new.default_ttl);
        review_memory(engine, &self.node, new);
        if let Some(scripts) = &self.node.scripts {
            scripts.set_busy_after(new.scripts.busy_after);
        }
        let (Some(old), Some(cluster)) = (&old.cluster, &new.cluster) else { return };
        self.limits = Rc::new(self.node.limits(new));
        let secret = Rc::new(HashSecret::clone(&engine.config().hash_secret));
        if cluster.hot_keys.window != old.hot_keys.window {
            *engine.asked_keys_mut() = HotKeySampler::new(cluster.hot_keys.window, &secret);
        }
        if let Some(coordinator) = engine.coordinator_mut() {
            coordinator.reconfigure(&cluster.coordinator(core, new.core_count(), secret));
        }
    }
}

/// Gives the shard of `engine` the `settings` that decide which keys it keeps.
pub fn apply_limits(engine: &mut Engine, settings: &Config) {
    let core = engine.config().core as usize;
    let shard = engine.shard_mut();
    let is_possible = shard.set_memory_limit(settings.shard().memory_bytes);
    assert!(is_possible, "the limit was checked");
    shard.set_eviction(settings.eviction, settings.lfu);
    shard.set_items_max(settings.core_items_max(core));
}

/// Makes commands and scripts that may add data fail, if the limit is too low or followers are full.
pub(crate) fn review_memory(engine: &mut Engine, node: &SharedNode, settings: &Config) {
    let is_oom = settings.starved_bytes.is_some()
        || node.replication.as_ref().is_some_and(|it| it.are_followers_full.load(SeqCst));
    engine.set_oom(is_oom);
    node.scripts.iter().for_each(|scripts| scripts.set_oom(is_oom));
}
