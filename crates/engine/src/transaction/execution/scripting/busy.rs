//! What clients of Redis are told while a script has held their keys for too long: BUSY.
//!
//! Like rights, this is checked on the core of the connection, and only on the way that adjusted requests take.
//! Other protocols have no word for it, so their requests wait.

use std::sync::Arc;

use super::ScriptHost;
use crate::{Asked, Batch, BoundedOutput, Engine, Session};
use ringlane_protocol::resp::TransactionCommand;
use ringlane_protocol::{Answer, ReplyForm, Step};
use ringlane_types::data::Data;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

const BUSY: &[u8] = b"-BUSY a script is running: wait, or use SCRIPT KILL or FUNCTION KILL\r\n";

impl Engine {
    /// Has scripts be run from now on.
    pub fn allow_scripts(&mut self, host: Arc<ScriptHost>) {
        if let Some(cluster_part) = &mut self.cluster_part {
            cluster_part.scripts = Some((Arc::clone(&host), self.config.core));
        }
        self.transactions.scripts = Some(host);
    }

    /// Looks whether a script has become busy, or has ended. Due in each turn.
    #[inline]
    pub fn follow_scripts(&mut self) {
        if let Some(host) = &self.transactions.scripts
            && host.scripts.busy_cores() != self.transactions.busy_cores
        {
            self.transactions.busy_cores = host.scripts.busy_cores();
            self.note_adjustments();
        }
    }

    /// Answers what would only wait for a busy script, and leaves the rest in `batch` and `beyond`.
    pub(crate) fn refuse_while_busy<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        // The connection's own script may have ended in this very turn.
        self.follow_scripts();
        if self.transactions.busy_cores == 0 {
            return;
        }
        let busy_cores = self.transactions.busy_cores;
        let is_busy = |core: u32| busy_cores >> (core % u64::BITS) & 1 == 1;
        // A command on several keys is not cut in two.
        let is_refused = |Asked { reply, owner, .. }: &Asked<'_>| {
            let is_redis = matches!(reply.form, ReplyForm::Resp(_));
            is_redis && !reply.form.command().keys.are_many() && is_busy(*owner)
        };
        let consumed = match *beyond {
            Some(Step::Answer { consumed, answer: Answer::Bytes(b"+PONG\r\n"), .. }) => {
                Some(consumed)
            }
            Some(Step::Transaction {
                consumed,
                command: TransactionCommand::Script(command, _),
                reply,
            }) if command.runs_script() && reply.form.is_answered() => Some(consumed),
            _ => None,
        };
        if batch.iter().all(is_refused) {
            session.spend(batch.len() as u32);
            for asked in batch.drain(..) {
                self.refuse_request(session, (&asked.reply, Response::Data(Data(BUSY))), now, out);
            }
        }
        if let Some(consumed) = consumed {
            *beyond = Some(Step::Answer { consumed, answer: Answer::Bytes(BUSY), skip: 0 });
        }
        // The keys of a transaction are not known yet, so it is refused only if all are held.
        if (0..self.config.core_count).all(is_busy) {
            let error = str::from_utf8(BUSY[1..].trim_ascii_end()).expect("it is text");
            self.refuse_collected(session, beyond, (error, false), out);
        }
    }
}
