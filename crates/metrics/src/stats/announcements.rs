//! Builds the maintenance notifications (`MOVING` and `SMIGRATED` pushes) in the format that
//! redis-py, go-redis and lettuce read.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use super::ClusterView;
use ringlane_cluster_types::identity::Boot;
use ringlane_cluster_types::link::ClientEndpoint;
use ringlane_cluster_types::status::Health;
use ringlane_types::data::DataWriter;

/// The client endpoints of the live members other than `me`.
pub fn successors(view: &ClusterView, me: &str) -> Vec<ClientEndpoint> {
    let others = view.ring_nodes.iter().filter(|it| *it.id != *me && it.health == Health::Alive);
    others.filter_map(|node| view.clients_of(node)).filter(|clients| clients.port > 0).collect()
}

/// `MOVING number seconds endpoint`: the node that started as `boot` may stop `within` this time.
/// Without an endpoint, clients reconnect to their configured host name.
pub fn moving(boot: Boot, within: Duration, to: Option<SocketAddr>) -> Vec<u8> {
    let mut push = b">4\r\n".to_vec();
    let mut data = DataWriter(&mut push);
    data.bytes(b"MOVING");
    // Clients act once on each number, whichever node it comes from.
    data.integer((boot.0 & i64::MAX as u64) as i64);
    data.integer(within.as_secs().max(1) as i64);
    match to {
        Some(to) => data.bytes(endpoint(to).as_bytes()),
        None => data.null(),
    }
    push
}

/// `SMIGRATED number [[from to slots]...]`, for the node of each slot before and after the change to `epoch`. `None`
/// if no slot has moved.
pub fn migrated(
    epoch: u64,
    nodes: impl Iterator<Item = (Option<SocketAddr>, Option<SocketAddr>)>,
) -> Option<Vec<u8>> {
    let mut moves = BTreeMap::<_, Vec<(u16, u16)>>::new();
    for ((from, to), slot) in nodes.zip(0..) {
        let Some(pair) = from.zip(to).filter(|(from, to)| from != to) else { continue };
        let ranges = moves.entry(pair).or_default();
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    let mut push = b">3\r\n".to_vec();
    let mut data = DataWriter(&mut push);
    data.bytes(b"SMIGRATED");
    data.integer(epoch as i64);
    data.list(moves.len());
    for (&(from, to), ranges) in &moves {
        let mut slots = String::new();
        for &(first, last) in ranges {
            let _ = match first == last {
                true => write!(slots, ",{first}"),
                false => write!(slots, ",{first}-{last}"),
            };
        }
        data.list(3);
        for word in [&endpoint(from), &endpoint(to), &slots[1..]] {
            data.bytes(word.as_bytes());
        }
    }
    (!moves.is_empty()).then_some(push)
}

/// Formats `ip:port` without brackets: clients split at the last colon and do not strip them.
fn endpoint(address: SocketAddr) -> String {
    format!("{}:{}", address.ip(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_that_have_moved_are_told_in_ranges_by_both_their_nodes() {
        let at = |port| (port > 0).then(|| SocketAddr::from(([10, 0, 0, 1], port)));
        let nodes = [(1, 1), (1, 2), (1, 2), (3, 2), (1, 2), (0, 2), (2, 2)];
        let push = migrated(7, nodes.map(|(from, to)| (at(from), at(to))).into_iter()).unwrap();
        let text = String::from_utf8(push).unwrap();
        let words: Vec<_> = text.split_whitespace().filter(|it| !it.starts_with('$')).collect();
        assert_eq!(
            words.join(" "),
            ">3 SMIGRATED :7 *2 *3 10.0.0.1:1 10.0.0.1:2 1-2,4 *3 10.0.0.1:3 10.0.0.1:2 3"
        );
        assert_eq!(migrated(8, [(at(1), at(1))].into_iter()), None);
    }
}
