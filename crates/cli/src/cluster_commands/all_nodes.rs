//! Collects node-local statistics from every node of a cluster.

use std::collections::BTreeMap;

use super::{Cluster, Target};
use crate::CliError;
use crate::client::Port;

/// Names and values.
pub(super) type Stats = BTreeMap<String, String>;

/// The cluster as the first node sees it, and the statistics of `topic` by node. Where only a client port is
/// known, nodes that are not alive or want a login are left out.
pub(super) fn ask(
    target: &Target,
    topic: &str,
) -> Result<(Cluster, BTreeMap<String, Stats>), CliError> {
    let Some(admins) = &target.admin else {
        let cluster = Cluster::ask(target.port())?;
        let alive = cluster.members.iter().filter(|(_, member)| member["state"] == "alive");
        let reported = alive.filter_map(|(id, member)| {
            let stats = Port::Client(member.get("clients")?, &target.dialling).stats(topic).ok()?;
            Some((id.clone(), stats.into_iter().collect()))
        });
        let reported = reported.collect();
        return Ok((cluster, reported));
    };
    let (mut first, mut reported) = (None, BTreeMap::new());
    for port in admins.split(',').map(|admin| Port::Admin(admin, &target.dialling)) {
        let cluster = Cluster::ask(port)?;
        let stats = port.stats(topic)?.into_iter().collect();
        reported.insert(cluster.stat("node_id").to_owned(), stats);
        first.get_or_insert(cluster);
    }
    Ok((first.expect("a text has at least one part"), reported))
}
