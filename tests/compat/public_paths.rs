//! The public items of the crates `ringlane` and `ringlane-client`, as source that must compile.
//!
//! A compile error in an included file names an item that a released program may use. Restore the
//! item, with a re-export or a deprecated alias if it has moved.

#![allow(dead_code, deprecated, unreachable_code, unused_imports, unused_parens, clippy::all)]

/// The types of internal crates that occur in recorded signatures. Their paths are not promised:
/// when one of them moves or is renamed, update its line here.
mod internal {
    pub use ringlane_cluster::dialler::LinkId;
    pub use ringlane_cluster::manager::ManagerEvent;
    pub use ringlane_cluster::manager_notice::{
        ManagerNotice, ManagerNotice as GovernorNotice, Replicated,
    };
    pub use ringlane_cluster::message::{WaitNote, Waiter};
    pub use ringlane_cluster_types::breaker::{BreakerSettings, BreakerState};
    pub use ringlane_cluster_types::counters::BreakerCounters;
    pub use ringlane_cluster_types::counters::CoordinatorCounters;
    pub use ringlane_cluster_types::counters::HintCounters;
    pub use ringlane_cluster_types::fingerprint::{
        ClusterFingerprint, ClusterFingerprint as Terms,
    };
    pub use ringlane_cluster_types::flushed::Flushed;
    pub use ringlane_cluster_types::identity::{Boot, NodeKey};
    pub use ringlane_cluster_types::keys::{AuthKey, RotationRound};
    pub use ringlane_cluster_types::link::{ClientEndpoint, PeerFacts};
    pub use ringlane_cluster_types::node_usage::NodeUsage;
    pub use ringlane_cluster_types::quorum::Replication;
    pub use ringlane_cluster_types::record::RetentionTimes;
    pub use ringlane_cluster_types::settings::CoordinatorSettings;
    pub use ringlane_cluster_types::settings::{HealthCheckSettings, MembershipSettings};
    pub use ringlane_cluster_types::status::Health;
    pub use ringlane_cluster_types::status::HotKey;
    pub use ringlane_cluster_types::status::{Departure, KeyRates, MemberStatus};
    pub use ringlane_cluster_types::version::Version;
    pub use ringlane_config::settings::Setting;
    pub use ringlane_coordinator::{AckCount, AckCount as Census, ClientRef, Listers};
    pub use ringlane_core::NewLink;
    pub use ringlane_engine::cluster::{
        AckCountRequester, AckCountRequester as CensusAsker, PeerOutbox,
    };
    pub use ringlane_engine::{Engine, Transaction};
    pub use ringlane_io::PinnedValues;
    pub use ringlane_io::layer::{LayerAcceptor, Reload};
    pub use ringlane_protocol::admin_command::{Classes, MemcachedKnobs};
    pub use ringlane_protocol::command_stats::{CommandId, CommandStats};
    pub use ringlane_protocol::compact::topology::HotRoute;
    pub use ringlane_protocol::hosts::AllowedHosts;
    pub use ringlane_protocol::prefixes::PrefixCounters;
    pub use ringlane_protocol::resp::{ClientAction, ClientFilter, StallQuery};
    pub use ringlane_protocol::text::Dump;
    pub use ringlane_protocol::timed_calls::TimedCalls;
    pub use ringlane_protocol::{Limits, Protocols};
    pub use ringlane_pubsub::{ChangedKey, ChangedKeys, MessageCounters, PubSubLimits};
    pub use ringlane_ring::{Arcs, Point, Ring, RingHash, RingParameters};
    pub use ringlane_scripts::ScriptCounts;
    pub use ringlane_shard::counters::Counters;
    pub use ringlane_shard::stats::big_keys::{BigKeysReport, BigKeysReport as Survey};
    pub use ringlane_shard::{
        ClassStats, Eviction, Gauges, LfuConfig, ReassignOutcome, ScanCursor, Shard, ShardConfig,
        Thresholds, UsageByType,
    };
    pub use ringlane_snapshot::{SavedRecord, SnapshotCompression, SnapshotManifest};
    pub use ringlane_tls::TlsSession;
    pub use ringlane_types::ValueType;
    pub use ringlane_types::backing::BackedPrefix;
    pub use ringlane_types::call::{Arguments, KeyCommand, KeyCommand as Function};
    pub use ringlane_types::channel::{ChannelKind, Publication};
    pub use ringlane_types::data::DataWriter;
    pub use ringlane_types::hash::HashSecret;
    pub use ringlane_types::key::{Database, Databases, KeyBuf};
    pub use ringlane_types::key_event::KeyspaceEvents;
    pub use ringlane_types::request::{
        Consistency, ItemRef, ReplyLimit, ReplyLimit as Allowance, Request, Response,
    };
    pub use ringlane_types::time::Instant;
    pub use ringlane_types::users::{Credentials, Users};
}

/// Stands for any value of a type. The recorded code is never executed.
fn any<T>() -> T {
    unreachable!()
}

include!("../data/compat/180dc55/ringlane.rs.in");
include!("../data/compat/180dc55/ringlane_client.rs.in");
include!("../data/compat/28ad6141/ringlane.rs.in");
include!("../data/compat/28ad6141/ringlane_client.rs.in");
include!("../data/compat/b0aa4f13/ringlane.rs.in");
include!("../data/compat/b0aa4f13/ringlane_client.rs.in");

/// A program may match these without a wildcard, so a new variant must not compile.
#[cfg(feature = "server")]
const _: fn(ringlane::server::core_message::CoreEvent) = |event| {
    use ringlane::server::core_message::CoreEvent::*;
    let (Lost { .. }
    | Settled { .. }
    | Released { .. }
    | Hot(_)
    | Asked(..)
    | TombstonesLost(_)
    | Replicated(..)
    | Flush(_)) = event;
};
