//! Replies to the commands about the node that a Lua script calls, such as INFO and SLOWLOG.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;

use super::command_plan::CommandPlan;
use super::{resp_queries, saves, with_snapshot};
use crate::context::encoded;
use crate::node::SharedNode;
use ringlane_engine::NodeFacts;
use ringlane_metrics::stats::{Snapshot, info, memory};
use ringlane_protocol::AdminCommand;
use ringlane_protocol::resp::RespQuery;
use ringlane_pubsub::Interests;
use ringlane_ring::slot_of;
use ringlane_types::backing::BackingError;
use ringlane_types::data::DataWriter;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;

/// The node, as its scripts see it.
pub(crate) struct ScriptFacts {
    pub(crate) node: Arc<SharedNode>,
    pub(crate) interests: Arc<Interests>,
}

impl ScriptFacts {
    fn report(
        &self,
        now: Instant,
        write: impl FnOnce(&Snapshot<'_>, &mut DataWriter<'_>),
    ) -> Poll<Vec<u8>> {
        self.node.script_stats.read(self.node.config.core_count(), now, |cores| {
            encoded(|data| with_snapshot(&self.node, now, cores, |it| write(it, data)))
        })
    }
}

impl NodeFacts for ScriptFacts {
    fn reply(&self, command: &AdminCommand<'_>, now: Instant) -> Option<Poll<Vec<u8>>> {
        use RespQuery::*;
        let (node, permissions) = (&*self.node, self.node.config.permissions);
        let (is_backed, first) = (!node.config.backed.is_empty(), Database::FIRST);
        let error = |text: &str| encoded(|data| data.error(text));
        Some(Poll::Ready(match *command {
            AdminCommand::FlushAll { .. } if !permissions.flush => {
                error("NOPERM flushing is switched off")
            }
            AdminCommand::FlushAll { databases, .. } if is_backed && databases.contains(first) => {
                error(&BackingError::WholeDatabase.coded())
            }
            AdminCommand::Resp(query) => match query {
                SwapDatabases(databases) if is_backed && databases.contains(&first) => {
                    error(&BackingError::WholeDatabase.coded())
                }
                Keys(..) | Scan(..) | RandomKey(_) if !permissions.dump => {
                    error("NOPERM listing keys is switched off")
                }
                Info(sections) => {
                    let write = |it: &Snapshot<'_>, data: &mut DataWriter<'_>| {
                        data.bytes(info::render(sections, it).as_bytes());
                    };
                    return Some(self.report(now, write));
                }
                MemoryStats => return Some(self.report(now, memory::write_stats)),
                MemoryDoctor => return Some(self.report(now, memory::write_advice)),
                SlowLog(query) => resp_queries::reply_to_slow_log(node, query),
                KeySlot(key) => encoded(|data| data.integer(slot_of(key).into())),
                Cluster(_) => error("ERR This instance has cluster support disabled"),
                Save(query) => match saves::plan_save(node, query) {
                    CommandPlan::Data(reply) => reply,
                    _ => unreachable!("a script can only call LASTSAVE"),
                },
                _ => return None,
            },
            _ => return None,
        }))
    }

    fn scan_tag(&self) -> u16 {
        self.node.replication.as_ref().map_or(0, |it| it.scan_tag.load(SeqCst))
    }

    fn may_subscribe(&self, core: u32, channel: &[u8]) -> bool {
        self.interests.of(core).wants(ringlane_pubsub::slot_of(channel))
    }
}
