//! Helper functions with which the cluster manager (a node's membership logic) emits log lines and
//! sends Paxos messages to other nodes.

use core::net::{IpAddr, SocketAddr};

use super::{LogLine, ManagerEffect};
use crate::message::NodeMessage;
use crate::roster_consensus::ConsensusMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::log_limiter::LogKind;

pub(super) fn send_consensus(
    to: NodeKey,
    message: ConsensusMessage,
    effects: &mut Vec<ManagerEffect>,
) {
    let mut bytes = Vec::new();
    NodeMessage::Consensus(message).write(&mut bytes);
    effects.push(ManagerEffect::Send { to, bytes });
}

pub(super) fn log(effects: &mut Vec<ManagerEffect>, warning: bool, source: u64, text: String) {
    let kind = LogKind::Members;
    effects.push(ManagerEffect::Log(LogLine { warning, kind, source, text }));
}

/// A log line about a datagram from `from`. Keyed by host, since ports can be chosen freely.
pub(super) fn log_datagram(
    effects: &mut Vec<ManagerEffect>,
    kind: LogKind,
    from: SocketAddr,
    text: String,
) {
    let source = match from.ip() {
        IpAddr::V4(ip) => u64::from(u32::from(ip)),
        // A host with an IPv6 address controls a /64 network.
        IpAddr::V6(ip) => (u128::from(ip) >> 64) as u64,
    };
    effects.push(ManagerEffect::Log(LogLine { warning: true, kind, source, text }));
}
