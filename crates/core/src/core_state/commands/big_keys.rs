//! Commands that report memory usage, such as `stats bigkeys` and `stats prefixes`.
//!
//! For these two, each core is queried until its scan has finished, a slice at a time.

use super::{Gather, PendingCommand, with_snapshot};
use crate::core_message::{CoreMessage, CoreQuery};
use crate::core_state::CoreState;
use crate::mesh::Mesh;
use ringlane_engine::{BigKeysReport, PrefixCounters};
use ringlane_io::Token;
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::{CoreStats, Snapshot, tree};
use ringlane_protocol::{encode_stat, encode_stats_end};
use ringlane_types::data::DataWriter;

impl CoreState {
    /// Replies with the report that `write` renders from the statistics.
    pub(super) fn reply_report(
        &mut self,
        token: Token,
        sequence: u32,
        write: fn(&Snapshot<'_>, &mut DataWriter<'_>),
        cores: &[CoreStats],
    ) {
        let mut reply = Vec::new();
        with_snapshot(&self.node, self.now, cores, |it| write(it, &mut DataWriter(&mut reply)));
        self.reply_data(token, sequence, &reply);
    }

    pub(super) fn begin_big_keys_scan(
        &mut self,
        token: Token,
        sequence: u32,
        topic: KeysTopic,
        mesh: &mut Mesh,
    ) {
        let mut queries = vec![CoreQuery::Survey(self.now)];
        queries.extend((topic == KeysTopic::Prefixes).then_some(CoreQuery::Prefixes));
        self.ask_all(token, sequence, Gather::BigKeys(topic, self.now), queries, mesh);
    }

    /// Asks a core whose walk has not ended again. False if the client has left.
    pub(super) fn continue_big_keys_scan(
        &mut self,
        core: u32,
        number: u32,
        mesh: &mut Mesh,
    ) -> bool {
        let PendingCommand { token, kind: Gather::BigKeys(_, asked), .. } =
            self.node_commands.pending[number as usize]
        else {
            unreachable!("no other command asks for a survey")
        };
        let is_wanted = self.connection(token).is_some();
        if is_wanted {
            mesh.send(core, CoreMessage::Query(number, CoreQuery::Survey(asked)));
        }
        is_wanted
    }

    pub(super) fn reply_big_keys(
        &mut self,
        token: Token,
        sequence: u32,
        topic: KeysTopic,
        (big_keys, requests): (&BigKeysReport, &PrefixCounters),
    ) {
        let is_counting = self.node.knobs().detail;
        let report = topic.report(big_keys, (requests, is_counting), self.now);
        self.finish(token, sequence, &|reply_context, mut out| {
            tree::render(&report, &mut |name, value| {
                let (name, value) = (name.to_string(), value.to_string());
                encode_stat(reply_context, name.as_bytes(), value.as_bytes(), &mut out);
            });
            encode_stats_end(reply_context, &mut out);
        });
    }
}
