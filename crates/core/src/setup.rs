//! Builds a node's state machines from its settings: each core's engine, and the cluster manager.

use ringlane_shard::Shard;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use ringlane_cluster::handshake::Party;
use ringlane_cluster::manager::{ClusterManager, ManagerSettings};
use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_cluster_types::link::BODY_BYTES_MAX;
use ringlane_cluster_types::settings::CoordinatorSettings;
use ringlane_config::{ClusterConfig, Config};
use ringlane_coordinator::Coordinator;
use ringlane_engine::{Engine, EngineConfig, HotKeySampler};
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_pubsub::PubSub;
use ringlane_types::hash::HashSecret;

use crate::mesh::Mesh;
use crate::node::SharedNode;
pub use crate::node::node_view::apply_limits;
use crate::node_commands::script_facts::ScriptFacts;
use ringlane_cluster_types::settings::MembershipSettings;
use ringlane_engine::ScriptHost;
use std::sync::Arc;

/// Extra space in a frame for an item's framing and for small messages beside it.
const AROUND_BYTES: u64 = 64 << 10;

/// Gives the shard of `core` its addresses, and what it shares with the other shards.
fn connect_shard(shard: &mut Shard, node: &SharedNode, core: usize) {
    if node.shard_capacity_bytes > node.config.shard().memory_bytes {
        shard.make_space_for(node.shard_capacity_bytes);
    }
    if let Some(pool) = &node.page_pool {
        shard.join_pool(pool.clone(), core, &node.config.shard());
    }
    if let Some(gate) = node.rename_gate() {
        shard.set_rename_gate(gate.clone());
    }
}

/// The engine of core `core`.
pub fn engine(
    node: &SharedNode,
    core: usize,
    hash_seed: u64,
    hash_secret: Rc<HashSecret>,
) -> Engine {
    let config = &node.config;
    let mut engine = Engine::new(EngineConfig {
        core: core as u32,
        core_count: config.core_count() as u32,
        hash_seed,
        hash_secret: Arc::new(HashSecret::clone(&hash_secret)),
        shard: config.shard(),
        default_ttl: config.default_ttl,
        pipeline_requests_max: config.queues.pipeline_depth_max as usize,
        pipeline_bytes_max: config.queues.pipeline_bytes_max as usize,
    });
    connect_shard(engine.shard_mut(), node, core);
    engine.micro_clock = node.micro_clock.clone();
    *engine.pubsub_mut() = PubSub::new(config.pubsub());
    engine.pubsub_mut().set_change_channel(config.notifications.change_channel.as_deref());
    engine.shard_mut().put_off_long_calls();
    // Stored data is loaded before the core takes its settings.
    engine.shard_mut().set_thresholds(config.thresholds);
    engine.pin_databases(node.config.databases_on_one_core());
    let followed = config.followed_prefixes();
    if !config.backed.is_empty() || !followed.is_empty() {
        engine.back_keys(config.backed.clone(), followed);
    }
    if config.journal.is_some() {
        engine.shard_mut().expect_replay();
    }
    if config.auth_file.is_some() {
        engine.check_rights();
    }
    if !config.permissions.flush {
        engine.forbid_flushes();
    }
    if !config.permissions.dump {
        engine.forbid_listings();
    }
    engine.response_hooks_mut().hides_cas = !config.permissions.cas;
    engine.response_hooks_mut().prefixes = config.prefix_delimiter.map(|delimiter| {
        let mut prefixes = PrefixCounters::new(delimiter);
        prefixes.switch(true);
        prefixes
    });
    if let Some(cluster) = &config.cluster {
        *engine.asked_keys_mut() = HotKeySampler::new(cluster.hot_keys.window, &hash_secret);
    }
    if let Some(cluster) = config.cluster.as_ref().filter(|it| it.mode().spreads_keys()) {
        engine.split_transactions(cluster.split_transactions);
        let settings = CoordinatorSettings {
            transaction_bytes_max: cluster.transaction_bytes_max(config.value_bytes_max()),
            reply_bytes_max: cluster.effect_bytes_max(config.value_bytes_max()),
            effect_bytes_max: cluster.effect_bytes_max(config.value_bytes_max()),
            may_have_groups: node.replication.is_some(),
            syncs_every_write: config
                .journal
                .as_ref()
                .is_some_and(|it| it.fsync == ringlane_config::Fsync::Always),
            ..cluster.coordinator(core, config.core_count(), hash_secret)
        };
        let me = NodeKey::of(&cluster.node_id);
        let mut coordinator = Coordinator::new(me, node.boot, settings);
        coordinator.share_silences(node.silences.clone());
        let tombstone_bytes =
            cluster.core_tombstone_bytes(config.memory_bytes, config.core_count());
        engine.join_cluster(coordinator, &cluster.retention(), tombstone_bytes);
    }
    engine
}

/// The cluster manager of a cluster node that other nodes reach at `advertised`.
pub fn manager(node: &SharedNode, advertised: SocketAddr) -> ClusterManager {
    let config = node.config.cluster.as_ref().expect("the node is a cluster node");
    let settings = ManagerSettings {
        membership: MembershipSettings { link_version: node.link_version(), ..config.membership() },
        join_names: config.join_names(),
        ring: config.ring(),
        mode: config.mode(),
        replication: config.replication,
        replace_after: (!config.replace_after.is_zero()).then_some(config.replace_after),
        // The replicated log needs no tombstones, so stored data is never too old for it.
        hint_age: if config.mode().leads_all_keys() { Duration::MAX } else { config.hint_age_max },
        keeps_data: node.config.is_persistent(),
        is_join_only: node.config.is_join_only(),
        weight: config.weight,
        zone: config.zone.as_str().into(),
        core_count: node.config.core_count(),
    };
    let identity = Identity::new(&config.node_id, node.boot, advertised, advertised);
    let mut manager = ClusterManager::new(identity, settings, node.host.random());
    if let Some(loaded) = node.running_log().and_then(|log| log.take_loaded()) {
        manager.set_loaded_log(loaded.terms, loaded.is_complete);
        manager.load_delayed_flushes(loaded.lineage, loaded.delayed_flushes);
    }
    manager
}

/// The facts that a cluster node states in its handshakes.
pub fn party(node: &SharedNode, advertised: SocketAddr, hash_seed: u64) -> Party {
    let config = node.config.cluster.as_ref().expect("the node is a cluster node");
    Party {
        id: config.node_id.as_str().into(),
        boot: node.boot,
        core_count: node.config.core_count() as u16,
        hash_seed,
        frame_bytes_max: frame_bytes_max(&node.config, config),
        clients: node.config.client_endpoint_at(Some(advertised)),
        link_version: node.link_version(),
        affiliation: Default::default(),
        terms: config.terms(),
        key: config.key.clone().map(Into::into),
        listed: config.listed(),
    }
}

/// Longest message that this node accepts: the largest item with framing, or the longest command.
pub(crate) fn frame_bytes_max(config: &Config, cluster: &ClusterConfig) -> u32 {
    let items = cluster.link_queue_bytes_max + u64::from(config.value_bytes_max());
    let bytes = items.max(config.limits().query_bytes_max() as u64) + AROUND_BYTES;
    bytes.min(BODY_BYTES_MAX as u64) as u32
}

/// What the cores of a node share to run scripts, if it runs any. `mesh` is that of any core.
pub fn script_host(
    node: &Arc<SharedNode>,
    mesh: &Mesh,
    hash_secret: HashSecret,
) -> Option<Arc<ScriptHost>> {
    let scripts = node.scripts.clone()?;
    let config = &node.config;
    if config.mode().leads_all_keys() {
        scripts.begin_sharing_beside_log();
    } else if config.cluster.is_some() {
        scripts.begin_sharing();
    }
    let facts = ScriptFacts { node: node.clone(), interests: mesh.interests.clone() };
    let host = ScriptHost::new(scripts, node.limits(config), hash_secret, config.core_count());
    Some(Arc::new(host.with_node(Box::new(facts), node.micro_clock.clone())))
}
