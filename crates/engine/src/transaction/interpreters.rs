//! Limits how many scripts that lock only their keys run on a core at a time.
//!
//! Such a script keeps its interpreter while it executes a command on another core, and the next one
//! begins meanwhile. A script that finds all interpreters in use waits with its locks. That cannot
//! deadlock, because a running script has all its locks.

use std::collections::VecDeque;

use super::{Participant, Phase, Transaction, Verdict};
use crate::Engine;

/// The scripts that wait for an interpreter of a core. Each has a client that waits for it.
#[derive(Default)]
pub(super) struct WaitingScripts {
    transactions: VecDeque<Box<Transaction>>,
    /// See [`Engine::hold_scripts`].
    are_held: bool,
}

impl WaitingScripts {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.transactions.iter().map(|it| &**it)
    }
}

impl Participant<'_> {
    fn admits_script(&self) -> bool {
        !self.transactions.waiting_scripts.are_held
            && self.scripts.is_some_and(|host| host.has_interpreter(self.router.core()))
    }

    /// Keeps a transaction whose script would begin now, unless there is an interpreter for it.
    #[inline]
    pub(super) fn await_interpreter(
        &mut self,
        transaction: Box<Transaction>,
    ) -> Option<Box<Transaction>> {
        let would_begin = transaction.is_script_on_keys
            && (transaction.phase, transaction.verdict) == (Phase::Locking, Verdict::Executed)
            && transaction.due + 1 == transaction.parts.len();
        if !would_begin || self.admits_script() {
            return Some(transaction);
        }
        self.transactions.waiting_scripts.transactions.push_back(transaction);
        None
    }

    /// Makes the script that has waited longest the next transaction, if there is an interpreter.
    #[inline]
    pub(super) fn resume_waiting_script(&mut self) {
        if !self.transactions.waiting_scripts.transactions.is_empty() && self.admits_script() {
            let first = self.transactions.waiting_scripts.transactions.pop_front();
            self.transactions.ready.push_front(first.expect("it is not empty"));
        }
    }
}

impl Engine {
    /// Sets whether scripts that lock only their keys are kept from beginning on this core. Returns the
    /// former setting.
    pub fn hold_scripts(&mut self, holds: bool) -> bool {
        std::mem::replace(&mut self.transactions.waiting_scripts.are_held, holds)
    }
}
