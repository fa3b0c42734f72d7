//! A workload of transactions that increment two keys and set a third, while other clients set and
//! read these keys.

use rand::RngExt;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Response;
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::transaction::{
    Role, TransactionOutcome, TransactionStep, WatchedState, replies_in,
};

use super::{Asked, Kind, Owned, Workload};
use crate::node::Reply;

/// The two counters and the register of a number: all have one hash tag.
fn keys_of(number: u32) -> [String; 3] {
    ["a", "b", "c"].map(|name| format!("{{t}}{name}-{number}"))
}

/// A transaction that awaits its reply.
#[derive(Clone, Debug)]
pub struct Counting {
    number: u32,
    /// Its write of the register.
    write: usize,
    /// What it has found in the first counter, if that is its condition.
    base: Option<u64>,
}

impl Owned {
    /// The steps of a transaction on the keys of `number`, which stores `self.value`.
    pub fn steps(&self, number: u32, token: Option<u64>, databases: u8) -> Vec<u8> {
        let [first, second, register] = keys_of(number);
        let condition =
            token.map(|token| Role::Condition(WatchedState::Item(token, Deadline::NEVER)));
        let condition = condition.map(|role| (role, &first, Kind::Get));
        let commands =
            [(&first, Kind::Increment), (&register, Kind::Set), (&second, Kind::Increment)];
        let mut steps = Vec::new();
        for (role, key, kind) in
            condition.into_iter().chain(commands.map(|(key, kind)| (Role::Command, key, kind)))
        {
            let owned = Owned { key: key.clone(), value: self.value.clone(), kind };
            let key: KeyBuf = owned.place(databases);
            let request = owned.request(&key, &HashSecret::of_seed(0));
            TransactionStep { role, request }.write(&mut steps);
        }
        steps
    }
}

impl Workload {
    /// What a client asks for next in a run with transactions.
    pub(super) fn ask_beside_transactions(
        &mut self,
        client: usize,
        now: Instant,
    ) -> (Asked, Owned) {
        let looked = self.clients[client].looked.take();
        let number = match &looked {
            Some((key, ..)) => {
                key.rsplit_once('-').and_then(|(_, it)| it.parse().ok()).expect("a number")
            }
            None => self.random.random_range(0..self.keys),
        };
        let [first, second, register] = keys_of(number);
        let read = |key: &String| Owned { key: key.clone(), value: Vec::new(), kind: Kind::Get };
        let pick = if looked.is_some() { 0 } else { self.random.random_range(0..8) };
        match pick {
            5 => return (Asked::Look(first.clone()), read(&first)),
            6 => return (Asked::ReadCounter(second.clone()), read(&second)),
            7 => return (Asked::Read(register.clone()), read(&register)),
            _ => self.next_value += 1,
        }
        let write =
            self.registers.entry(register.clone()).or_default().ask(Some(self.next_value), now);
        let value = self.next_value.to_string().into_bytes();
        if pick >= 3 {
            return (
                Asked::Write(register.clone(), write),
                Owned { key: register, value, kind: Kind::Set },
            );
        }
        for key in [&first, &second] {
            self.counters.entry(key.clone()).or_default().ask(now);
        }
        let (base, token) = looked.and_then(|(_, base, token)| Some(base).zip(token)).unzip();
        let owned = Owned { key: first, value, kind: Kind::Transaction(number, token) };
        (Asked::Transaction(Counting { number, write, base }), owned)
    }

    /// Checks the reply to a transaction against everything that was acknowledged before.
    pub(super) fn check_transaction(
        &mut self,
        &Counting { number, write, base }: &Counting,
        reply: &Reply,
        (began, now): (Instant, Instant),
    ) -> Result<(), String> {
        let [first, second, register] = keys_of(number);
        let register = self.registers.get_mut(&register).expect("asked");
        let Reply::Data(data) = reply else { return Err(format!("it was answered {reply:?}")) };
        let replies = match TransactionOutcome::of(&Response::Data(EncodedResp(data))) {
            Some(TransactionOutcome::Executed(replies)) => replies,
            Some(TransactionOutcome::Changed) if base.is_some() => {
                register.withdraw(write);
                return Ok(());
            }
            // Its coordinator has stood still between two slices.
            None if data.starts_with(b"-ERR it takes longer") => {
                register.withdraw(write);
                return Ok(());
            }
            outcome => return Err(format!("its outcome is {outcome:?}")),
        };
        let replies: Vec<_> = replies_in(replies).flatten().collect();
        let [Response::Number(one), Response::Stored { .. }, Response::Number(other)] = replies[..]
        else {
            return Err(format!("its answers are {replies:?}"));
        };
        let pair = (one.value, other.value);
        register.acknowledge(write, now);
        for (key, value) in [(first, pair.0), (second, pair.1)] {
            let counter = self.counters.get_mut(&key).expect("asked");
            counter.acknowledge(value, now)?;
            counter.may_show(value, began, now)?;
        }
        if base.is_some_and(|base| base + 1 != pair.0) {
            return Err(format!("it counts to {} though it has watched {base:?}", pair.0));
        }
        if pair.0 != pair.1 {
            return Err(format!("the counters differ: {pair:?}"));
        }
        self.transactions += 1;
        Ok(())
    }
}
