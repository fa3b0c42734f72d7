//! Generates transactions from clients and peers, and peer messages about the keys of those
//! transactions.

use ringlane_cluster::message::{CommitState, Entry, KeyReport, ReplicaReport};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::key::hash_tag;
use ringlane_types::transaction::{Role, TransactionStep, WatchedState};

use super::*;

/// The number under which the core has sent a message.
pub(super) fn operation_of(message: &[u8]) -> u64 {
    if IntentMessage::is_one(message) {
        let (IntentMessage::Commit { version: Version(ticket), .. }
        | IntentMessage::Inquire { ticket, .. }
        | IntentMessage::Report { ticket, .. }
        | IntentMessage::Stage { ticket, .. }) =
            IntentMessage::read(message).expect("own encoding");
        return ticket;
    }
    let (TransactionMessage::Read { operation, .. }
    | TransactionMessage::Records { operation, .. }
    | TransactionMessage::Write { operation, .. }) =
        TransactionMessage::read(message).expect("own encoding");
    operation.0
}

impl Core {
    /// Mostly none; else a few steps on keys with the tag of `first`.
    pub(super) fn steps(&self, first: Key<'_>, choices: &mut Choices<'_>) -> Vec<u8> {
        let mut steps = Vec::new();
        for _ in 0..(choices.byte() % 16).saturating_sub(11) {
            let key = Some(a_key(choices)).filter(|key| hash_tag(key) == hash_tag(&first));
            let (key, value) = (key.unwrap_or(first), choices.bytes());
            let hash = KeyHash::of_key(key, &HashSecret::of_seed(SEED));
            let request =
                Request { key: key.bytes, hash, operation: self.operation(value, choices) };
            let [missing, gone] =
                [WatchedState::Nothing, WatchedState::NothingSince(1)].map(Role::Condition);
            let roles = [Role::Command, Role::Obsolete, Role::Watch, missing, gone];
            let role = choices.pick(&roles);
            TransactionStep { role, request }.write(&mut steps);
        }
        steps
    }

    /// A transaction of these `steps`, or without any another operation.
    pub(super) fn operation_or<'v>(
        &self,
        steps: &'v [u8],
        value: &'v [u8],
        choices: &mut Choices<'_>,
    ) -> Operation<'v> {
        match steps {
            [] => self.operation(value, choices),
            _ => Operation::Call(Call::new(KeyCommand::Transaction, Arguments(steps))),
        }
    }

    fn intent_message(&self, entries: &[u8], choices: &mut Choices<'_>, out: &mut Vec<u8>) {
        let (ticket, key) = (choices.pick(&self.operations), a_key(choices));
        let version = self.version(choices);
        let message = match choices.byte() % 4 {
            0 => IntentMessage::Commit { version, key },
            1 => IntentMessage::Inquire { ticket, entries },
            2 => IntentMessage::Stage { ticket, piece: (choices.byte() % 3).into(), version, key },
            _ => {
                let state = |entry: Entry<'_>| KeyReport { stored: entry.known, decided: version };
                let report = ReplicaReport {
                    stamp: self.stamp(choices),
                    intents: vec![self.version(choices)],
                    keys: Entry::all(entries).map(state).collect(),
                    ..ReplicaReport::default()
                };
                IntentMessage::Report { ticket, key, report }
            }
        };
        message.write(out);
    }

    pub(super) fn transaction_message(&self, choices: &mut Choices<'_>, out: &mut Vec<u8>) {
        let operation = OperationId(choices.pick(&self.operations));
        let (stamp, version, flag) = (self.stamp(choices), self.version(choices), choices.flag());
        let mut entries = Vec::new();
        for _ in 0..choices.byte() % 4 {
            let (key, known, value) = (a_key(choices), self.version(choices), choices.bytes());
            let record = choices.flag().then(|| Record { version, ..self.record(value, choices) });
            Entry { key, known, record }.write(&mut entries);
        }
        let entries = &entries;
        let message = match choices.byte() % 4 {
            0 => TransactionMessage::Read { operation, stamp, promise: version, entries },
            1 => TransactionMessage::Records { operation, is_complete: flag, entries },
            3 => return self.intent_message(entries, choices, out),
            _ => {
                let undecided =
                    CommitState::Undecided(choices.flag().then(|| self.version(choices)));
                let state =
                    choices.pick(&[CommitState::Untracked, undecided, CommitState::Committed]);
                TransactionMessage::Write {
                    operation,
                    stamp,
                    version,
                    is_promised: flag,
                    state,
                    entries,
                }
            }
        };
        message.write(out);
    }
}
