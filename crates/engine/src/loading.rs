//! Handles requests while a node loads its data: clients get a LOADING error, or misses if the node
//! serves during the load.
//!
//! Like ACL permissions, this state is checked on the connection's core, and only on the path for
//! adjusted requests. Logins, statistics, settings and pub/sub work as usual.

use crate::{Batch, BoundedOutput, Engine, Session};
use ringlane_protocol::resp::RespQuery;
use ringlane_protocol::{AdminCommand, AdminReply, ImmediateReply, Step, encode_admin};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// What Redis' protocol says.
pub(crate) const LOADING: &[u8] = b"-LOADING Redis is loading the dataset in memory\r\n";

/// What a core does with requests for items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoadingState {
    /// Requests execute normally.
    #[default]
    Full,
    /// The node loads, and its shards [hide](ringlane_shard::Shard::hide_loaded) what they have got so far. Only
    /// commands that list keys are refused.
    Misses,
    /// The node loads, and all are refused.
    Refusals,
}

impl Engine {
    /// What it does with requests for items.
    pub fn service(&self) -> LoadingState {
        self.service
    }

    /// Changes that.
    pub fn set_service(&mut self, service: LoadingState) {
        self.service = service;
        self.record_adjustments();
    }

    /// Rejects the requests that cannot execute while the node loads, and leaves the rest in
    /// `batch` and `beyond`.
    pub(crate) fn refuse_while_loading<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl crate::Outbox,
    ) {
        let refuses_all = self.service == LoadingState::Refusals;
        if refuses_all {
            session.spend(batch.len() as u32);
            for asked in batch.drain(..) {
                self.refuse_request(session, (&asked.reply_context, Response::Loading), now, out);
            }
        }
        let (consumed, reply, skip) = match *beyond {
            Some(Step::StoreHeader {
                consumed, reply_context, value_bytes, trailer_bytes, ..
            }) if refuses_all => {
                self.refuse_request(session, (&reply_context, Response::Loading), now, out);
                (
                    consumed,
                    ImmediateReply::Silence,
                    u64::from(value_bytes) + u64::from(trailer_bytes),
                )
            }
            // Scripts wait for the end of loading by PING.
            Some(Step::Reply { consumed, reply: ImmediateReply::Bytes(b"+PONG\r\n"), skip })
                if refuses_all =>
            {
                (consumed, ImmediateReply::Bytes(LOADING), skip)
            }
            Some(Step::Admin { consumed, command, reply_context })
                if lists_keys(&command) || refuses_all && changes_items(&command) =>
            {
                // Earlier requests get their replies first.
                self.authorize_rights(session, (batch, &mut None), now, out, outbox);
                self.execute_among_locks(batch, session, now, out, outbox);
                batch.clear();
                if reply_context.form.has_reply() {
                    self.reply(&mut session.pipeline, out, |mut out| {
                        encode_admin(&reply_context, AdminReply::Loading, &mut out);
                    });
                }
                (consumed, ImmediateReply::Silence, 0)
            }
            _ => return,
        };
        *beyond = Some(Step::Reply { consumed, reply, skip });
    }
}

fn lists_keys(command: &AdminCommand<'_>) -> bool {
    use RespQuery::{ItemCount, Keys, RandomKey, Scan};
    matches!(
        command,
        AdminCommand::Dump { .. }
            | AdminCommand::CacheDump { .. }
            | AdminCommand::Resp(ItemCount(_) | Keys(..) | RandomKey(_) | Scan(..))
    )
}

fn changes_items(command: &AdminCommand<'_>) -> bool {
    matches!(
        command,
        AdminCommand::FlushAll { .. }
            | AdminCommand::Resp(
                RespQuery::Pop(_) | RespQuery::Await(_) | RespQuery::SwapDatabases(_)
            )
    )
}
