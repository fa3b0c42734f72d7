//! Plans RENAME, COPY and MOVE of a large collection.
//!
//! Only the shard can detect that a collection is large, so the command has already run as a
//! transfer, without effect. The command is dispatched again as a program, which copies in pieces.

use super::{Execution, Purpose, Stage};
use crate::transaction::Transaction;
use crate::{Engine, Outbox};
use ringlane_programs::Copying;
use ringlane_types::call::Arguments;
use ringlane_types::key::Key;
use ringlane_types::program::{LockScope, ProgramNeeds};

impl Engine {
    /// Plans the program for a transfer that [needs pieces](Transaction::needs_pieces).
    pub(super) fn plan_copying(&self, execution: &mut Execution, outbox: &impl Outbox) {
        let Stage::Replying(done) = &execution.stage else { unreachable!("it has come home") };
        let transfer = done.transfer.as_ref().expect("it is one");
        let (target, terms) = transfer.copied_to();
        let bytes = Arguments(&execution.commands).next().expect("it has a source");
        let source = Key { database: execution.database, bytes };
        let needs = ProgramNeeds {
            reach: LockScope::Keys,
            writes: true,
            own_bytes: source.len() + target.len(),
            capacity_min: 0,
            reply_times: 0,
            work_times: 0,
            work_bytes_max: 0,
            target: None,
        };
        let program = Box::new(Copying::new((source, target), terms, transfer.event));
        let mut transaction = Box::new(Transaction::new(outbox.requester(0), false));
        let keys = [source, target].into_iter();
        self.plan_program_across(&mut transaction, (program, needs), keys, execution.database);
        transaction.leave_program_alone();
        transaction.capacity_max = done.capacity_max;
        (execution.purpose, execution.stage) = (Purpose::Program, Stage::Planning(transaction));
    }
}
