//! `stats bigkeys` and `stats prefixes`, which report the largest keys and the memory per key
//! prefix: queries each core repeatedly until its incremental key scan has finished.

use crate::clients::Clients;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, CoreQuery, ReplyTo};
use crate::mesh::Mesh;
use crate::node_commands::{Gather, NodeCommands, PendingCommand, write_stat};
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::tree;
use ringlane_protocol::encode_stats_end;
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_shard::stats::big_keys::BigKeysReport;

impl NodeCommands {
    /// Repeats the query to a core whose scan is unfinished. False if the client has left.
    pub(crate) fn continue_big_keys_scan(
        &mut self,
        clients: &mut Clients,
        core: u32,
        number: u32,
        mesh: &mut Mesh,
    ) -> bool {
        let PendingCommand { to, kind: Gather::BigKeys(_, asked), .. } =
            self.pending[number as usize]
        else {
            unreachable!("no other command asks for a survey")
        };
        let is_wanted = clients.named(to.token).is_some();
        if is_wanted {
            mesh.send(core, CoreMessage::Query(number, CoreQuery::Survey(asked)));
        }
        is_wanted
    }
}

pub(crate) fn reply_big_keys(
    cx: &mut CoreContext<'_>,
    to: ReplyTo,
    topic: KeysTopic,
    big_keys: &BigKeysReport,
    requests: &PrefixCounters,
) {
    let is_counting = cx.node.knobs().detail;
    let report = topic.report(big_keys, (requests, is_counting), cx.now);
    cx.finish(to, &|reply_context, mut out| {
        tree::render(&report, &mut |name, value| write_stat(reply_context, name, value, out));
        encode_stats_end(reply_context, &mut out);
    });
}
