//! A workload with multi-key invariants: each job is in exactly one list, and debits equal credits.
//!
//! Transactions change two of the keys. Single-key writes that keep the invariant run concurrently,
//! so that half of a transaction can be overwritten. An audit reads all keys in one transaction.

use rand::RngExt;
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::HashSecret;
use ringlane_types::program::{ProgramCall, ProgramKind};
use ringlane_types::request::Response;
use ringlane_types::transaction::{Role, TransactionOutcome, TransactionStep, replies_in};

use super::{Asked, Command, Kind, Owned, Workload, numbers_in};
use crate::node::Reply;

/// The keys of a group: lists, or two debit counters and two credit counters.
const KEYS: usize = 4;
/// Lists are packed with the first number of jobs, and large with the second.
const JOBS: [u64; 2] = [8, 100];

/// A request of this workload on a group of keys.
#[derive(Clone, Copy, Debug)]
pub enum Transfer {
    Fill(u32),
    Write,
    Audit(u32),
}

fn arguments(words: &[&[u8]]) -> Vec<u8> {
    let mut list = Vec::new();
    words.iter().for_each(|word| Arguments::push(&mut list, word));
    list
}

impl Workload {
    /// Selects this workload, with enough clients that some go on while others wait for a timeout.
    pub fn transfer(&mut self) {
        (self.has_transfers, self.pause_max) = (true, 1500);
        self.clients.resize(16, self.clients[0].clone());
    }

    /// The next request of a client. Real shards get lists, and naive stores get counters.
    pub(super) fn ask_for_transfer(&mut self) -> (Asked, Owned) {
        let group = self.random.random_range(0..self.keys.min(8));
        let key = |at: usize| format!("{{g{group}}}Queue{at}-{group}");
        let plain = |at, kind| Owned { key: key(at), value: Vec::new(), kind };
        let call = |at, function, value| Owned { key: key(at), value, kind: Kind::Call(function) };
        let [from, to] = [(); 2].map(|()| self.random.random_range(0..KEYS));
        let read = |at| match self.has_collections {
            true => Command::Show(key(at)).owned(),
            false => plain(at, Kind::Get),
        };
        let (transfer, owned) = match (self.random.random_range(0..10), self.has_collections) {
            (_, true) if !self.filled.contains_key(&group) => {
                self.filled.insert(group, false);
                let jobs = (0..JOBS[group as usize % 2]).collect();
                (Transfer::Fill(group), Command::Add(key(0), jobs).owned())
            }
            (0..2, _) if self.filled.get(&group) != Some(&false) => {
                (Transfer::Audit(group), self.transaction((0..KEYS).map(read).collect()))
            }
            (2, _) => (Transfer::Write, read(from)),
            (3..6, false) => (Transfer::Write, plain(from, Kind::AddZero)),
            (3..6, true) => {
                let rotate = self.list_move(&plain(from, Kind::Get), &plain(from, Kind::Get));
                let trim = call(from, KeyCommand::LTrim, arguments(&[b"0", b"-1"]));
                let marker = Command::Add(key(from), vec![JOBS[1]]).owned();
                let unmark = Command::Remove(key(from), vec![JOBS[1]]).owned();
                (Transfer::Write, [rotate, trim, marker, unmark][to].clone())
            }
            (_, false) => {
                let steps = [from % 2, 2 + to % 2].map(|at| plain(at, Kind::Increment));
                (Transfer::Write, self.transaction(steps.into()))
            }
            (_, true) => {
                (Transfer::Write, self.list_move(&plain(from, Kind::Get), &plain(to, Kind::Get)))
            }
        };
        (Asked::Transfer(transfer), owned)
    }

    /// LMOVE between the keys of two requests.
    fn list_move(&self, from: &Owned, to: &Owned) -> Owned {
        let [source, target] = [from, to].map(|it| it.place(self.databases).bytes);
        let list = arguments(&[&source, &target, b"LEFT", b"RIGHT"]);
        let value = ProgramCall { kind: ProgramKind::LMove, arguments: Arguments(&list) }.to_step();
        let kind = Kind::Call(KeyCommand::Program);
        self.transaction(vec![Owned { key: from.key.clone(), value, kind }])
    }

    /// The transaction of these steps.
    pub(super) fn transaction(&self, steps: Vec<Owned>) -> Owned {
        let mut value = Vec::new();
        for step in &steps {
            let key = step.place(self.databases);
            let request = step.request(&key, &HashSecret::of_seed(0));
            TransactionStep { role: Role::Command, request }.write(&mut value);
        }
        Owned { key: steps[0].key.clone(), value, kind: Kind::Call(KeyCommand::Transaction) }
    }

    /// Checks the invariant if `reply` is the reply to an audit.
    pub(super) fn check_transfer(
        &mut self,
        transfer: Transfer,
        reply: &Reply,
    ) -> Result<(), String> {
        let outcome = match reply {
            Reply::Data(data) => TransactionOutcome::of(&Response::Data(EncodedResp(data))),
            _ => None,
        };
        match (transfer, outcome) {
            (Transfer::Fill(group), _) => _ = self.filled.insert(group, true),
            (Transfer::Audit(group), Some(TransactionOutcome::Executed(replies))) => {
                self.transactions += 1;
                let replies = Vec::from_iter(replies_in(replies).flatten().take(KEYS));
                assert_eq!(replies.len(), KEYS);
                return match self.has_collections {
                    true => audit_lists(group, &replies),
                    false => audit_counters(&replies),
                };
            }
            _ => {}
        }
        Ok(())
    }
}

fn audit_lists(group: u32, replies: &[Response<'_>]) -> Result<(), String> {
    let lists = Vec::from_iter(replies.iter().map(|reply| match reply {
        Response::Data(data) => numbers_in(data.0),
        other => panic!("LRANGE has returned {other:?}"),
    }));
    let mut jobs = lists.concat();
    jobs.retain(|job| *job != JOBS[1]);
    jobs.sort_unstable();
    if jobs.iter().copied().eq(0..JOBS[group as usize % 2]) {
        return Ok(());
    }
    Err(format!("not every job is in exactly one list: {lists:?}"))
}

fn audit_counters(replies: &[Response<'_>]) -> Result<(), String> {
    let counts: Vec<u64> = Vec::from_iter(replies.iter().map(|reply| match reply {
        Response::Hit(hit) => String::from_utf8(hit.value.to_vec()).unwrap().parse().unwrap(),
        _ => 0,
    }));
    let is_balanced = counts[0] + counts[1] == counts[2] + counts[3];
    is_balanced.then_some(()).ok_or(format!("debits and credits differ: {counts:?}"))
}
