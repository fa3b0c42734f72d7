//! Replies BUSY to Redis clients while a script has held their keys for too long.
//!
//! Like ACL permissions, this state is checked on the connection's core, and only on the path for
//! adjusted requests. Other protocols have no such error, so their requests wait.

use std::sync::Arc;

use super::ScriptHost;
use crate::{Batch, BoundedOutput, Engine, ParsedRequest, Session};
use ringlane_protocol::resp::TransactionCommand;
use ringlane_protocol::{ImmediateReply, ReplyForm, Step};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

const BUSY: &[u8] = b"-BUSY a script is running: wait, or use SCRIPT KILL or FUNCTION KILL\r\n";

impl Engine {
    /// Has scripts be run from now on.
    pub fn allow_scripts(&mut self, host: Arc<ScriptHost>) {
        if let Some(cluster_part) = &mut self.cluster_part {
            cluster_part.programs.scripts = Some((Arc::clone(&host), self.config.core));
        }
        self.transactions.scripts = Some(host);
    }

    /// Looks whether a script has become busy, or has ended. Due in each turn.
    #[inline]
    pub fn poll_busy_scripts(&mut self) {
        if let Some(host) = &self.transactions.scripts
            && host.scripts.busy_cores() != self.transactions.busy_cores
        {
            self.transactions.busy_cores = host.scripts.busy_cores();
            self.record_adjustments();
        }
    }

    /// Rejects the requests that would only wait for a busy script, and leaves the rest in `batch`
    /// and `beyond`.
    pub(crate) fn refuse_while_busy<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        // The connection's own script may have ended in this very turn.
        self.poll_busy_scripts();
        if self.transactions.busy_cores == 0 {
            return;
        }
        let busy_cores = self.transactions.busy_cores;
        let is_busy = |core: u32| busy_cores >> (core % u64::BITS) & 1 == 1;
        // A command on several keys is not cut in two.
        let is_refused = |ParsedRequest { reply_context, owner, .. }: &ParsedRequest<'_>| {
            let is_redis = matches!(reply_context.form, ReplyForm::Resp(_));
            is_redis && !reply_context.form.command().keys.are_many() && is_busy(*owner)
        };
        let consumed = match *beyond {
            Some(Step::Reply { consumed, reply: ImmediateReply::Bytes(b"+PONG\r\n"), .. }) => {
                Some(consumed)
            }
            Some(Step::Transaction {
                consumed,
                command: TransactionCommand::Script(command, _),
                reply_context,
            }) if command.runs_script() && reply_context.form.has_reply() => Some(consumed),
            _ => None,
        };
        if batch.iter().all(is_refused) {
            session.spend(batch.len() as u32);
            for asked in batch.drain(..) {
                self.refuse_request(
                    session,
                    (&asked.reply_context, Response::Data(EncodedResp(BUSY))),
                    now,
                    out,
                );
            }
        }
        if let Some(consumed) = consumed {
            *beyond = Some(Step::Reply { consumed, reply: ImmediateReply::Bytes(BUSY), skip: 0 });
        }
        // The keys of a transaction are not known yet, so it is refused only if all are held.
        if (0..self.config.core_count).all(is_busy) {
            let error = str::from_utf8(BUSY[1..].trim_ascii_end()).expect("it is text");
            self.refuse_collected(session, beyond, (error, false), out);
        }
    }
}
