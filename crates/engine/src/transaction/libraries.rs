//! Logs the changes to the function libraries of a standalone node, so that a crash keeps all of a
//! transaction or none of it.
//!
//! A record holds all libraries. They also have a file, for a start without replay, which a
//! background thread writes once the log has synced every transaction that has changed them. A
//! command on its own waits for that file as its last step. Within MULTI it would wait for itself, so
//! the transaction waits instead, after it has unlocked its keys.

use super::messages::encoded;
use super::{Participant, Transaction, Verdict};
use ringlane_protocol::resp::RespCommand;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;

const NOT_SYNCED: &[u8] = b"-MISCONF the transaction was executed, but its change to the function \
    libraries could not be written to the disk\r\n";
const PLANNED: &str = "a scripting command has been planned";

/// A transaction that has committed, and waits for the file.
pub(super) struct Unsaved {
    transaction: Box<Transaction>,
    /// The core to which it goes then.
    core: u32,
    revision: u64,
}

pub(crate) fn changes_libraries(command: RespCommand) -> bool {
    use RespCommand::*;
    matches!(command, FunctionLoad | FunctionRestore | FunctionDelete | FunctionFlush)
}

impl Transaction {
    /// Whether this is a logged change to the libraries outside MULTI. It holds no locks.
    pub(super) fn is_single_library_change(&self) -> bool {
        self.library_edition.is_some()
            && self.plan.as_ref().is_some_and(|it| it.programs.is_alone())
    }
}

impl Participant<'_> {
    /// Logs the libraries if they have changed. Returns whether the log must have the whole
    /// transaction before it makes anything later durable.
    #[cold]
    pub(super) fn log_libraries(&mut self, transaction: &mut Transaction) -> bool {
        let host = self.scripts.expect(PLANNED);
        // The dump is taken second, so it has every change up to this edition.
        let edition = host.edition();
        if transaction.library_edition.replace(edition) != Some(edition) {
            self.storage.shard.journal_libraries(edition, &host.dump_libraries());
        }
        !transaction.is_single_library_change()
    }

    /// Passes a transaction on to `core`, or keeps one that has committed until the file is written.
    #[cold]
    pub(super) fn pass_on_once_saved(
        &mut self,
        core: u32,
        transaction: Box<Transaction>,
        pass_on: &mut impl FnMut(u32, Box<Transaction>),
    ) {
        if !transaction.has_unlocked() || transaction.is_single_library_change() {
            return pass_on(core, transaction);
        }
        let revision = self.scripts.expect(PLANNED).keeping().latest();
        self.transactions.unsaved_libraries.push(Unsaved { transaction, core, revision });
    }

    /// Passes on the transactions whose wait is over.
    #[cold]
    pub(super) fn end_library_waits(&mut self, pass_on: &mut impl FnMut(u32, Box<Transaction>)) {
        let keeping = self.scripts.expect(PLANNED).keeping();
        let is_over = |it: &mut Unsaved| keeping.outcome(it.revision).is_some();
        let over = self.transactions.unsaved_libraries.extract_if(.., is_over);
        for Unsaved { mut transaction, core, revision } in over {
            if keeping.outcome(revision) == Some(false) && transaction.verdict == Verdict::Executed
            {
                transaction.verdict = Verdict::Failed;
                transaction.failure = encoded(&Response::Data(EncodedResp(NOT_SYNCED)));
            }
            pass_on(core, transaction);
        }
    }
}
