//! Gives a transaction its place in the node's [order](crate::sequencer), by a *claim* on the locks
//! of its keys.
//!
//! A transaction on several cores sends its claims ahead, among the requests of one turn. So it has
//! the same place on all its shards, and it waits only for earlier transactions: there is no
//! deadlock. A transaction on one core claims its keys when it arrives there, after the tickets
//! that the shard has issued by then. If it is short and its keys are free, it needs no locks. It must
//! not come between the requests of a later ticket, so it sends its claim ahead if it finds one begun.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use super::locks::Locks;
use super::{OWN, Participant, Pause, Transaction};
use crate::Engine;
use ringlane_coordinator::ClientRef;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, codec};

/// The first byte of a claim's message, with which no request begins.
const CLAIM: u8 = u8::MAX;
/// The second byte: the claim is on all keys, on these keys, or on these and those that follow.
const ALL_KEYS: u8 = 0;
const LAST_KEYS: u8 = 1;
const SOME_KEYS: u8 = 2;
/// The two bytes, and the four numbers of the client. The hashes of the keys follow.
const HEAD_BYTES: usize = 2 + 4 * size_of::<u32>();
/// Maximum keys in one message.
const KEYS_MAX: usize = 128;

/// How far a part of a transaction has come with its claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Claim {
    #[default]
    None,
    /// It has been sent ahead.
    Sent,
    Granted,
}

/// The transactions that wait for their locks on a core.
pub(super) struct Claimants {
    /// Those that have yet to send their claims ahead.
    unsent: VecDeque<Box<Transaction>>,
    /// Those that have yet to claim their keys here, each with the tickets that precede it.
    arrived: VecDeque<(u64, Box<Transaction>)>,
    /// The others, by client. `None` stands for one that has its locks, and has not arrived yet.
    claimed: HashMap<ClientRef, Option<Box<Transaction>>, ahash::RandomState>,
}

impl Claimants {
    pub(super) fn new(secret: &HashSecret) -> Self {
        let claimed = HashMap::with_hasher(secret.table_hasher());
        Self { unsent: VecDeque::new(), arrived: VecDeque::new(), claimed }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.arrived.is_empty() && self.claimed.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.unsent.len() + self.arrived.len() + self.claimed.len()
    }

    /// The transactions, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Transaction> {
        let arrived = self.arrived.iter().map(|(_, transaction)| transaction);
        self.unsent.iter().chain(arrived).chain(self.claimed.values().flatten()).map(|it| &**it)
    }

    /// Records that a transaction has arrived, or with `None` that it has its locks. Returns the
    /// transaction once both have happened.
    fn meet(
        &mut self,
        client: ClientRef,
        transaction: Option<Box<Transaction>>,
    ) -> Option<Box<Transaction>> {
        match self.claimed.entry(client) {
            Entry::Vacant(first) => {
                first.insert(transaction);
                None
            }
            Entry::Occupied(second) => {
                let mut transaction = second.remove().xor(transaction).expect("one per client");
                transaction.parts[transaction.due].claim = Claim::Granted;
                Some(transaction)
            }
        }
    }
}

impl Transaction {
    /// Passes the messages that claim the keys of all parts to `send`, each with its core. They must
    /// leave in one turn.
    pub(super) fn send_claims(&mut self, mut send: impl FnMut(u32, &[u8])) {
        let (ClientRef { core, connection, generation, sequence }, is_exclusive) =
            (self.client, self.is_exclusive());
        let mut message = arrayvec::ArrayVec::<u8, { HEAD_BYTES + 8 * KEYS_MAX }>::new();
        message.extend([CLAIM, ALL_KEYS]);
        message.extend(
            [core, connection, generation, sequence].into_iter().flat_map(u32::to_le_bytes),
        );
        for part in &mut self.parts {
            part.claim = Claim::Sent;
            message.truncate(HEAD_BYTES);
            if !is_exclusive {
                message[1] = SOME_KEYS;
                for request in part.requests.iter() {
                    if message.is_full() {
                        send(part.core, &message);
                        message.truncate(HEAD_BYTES);
                    }
                    let hash = codec::decode_hash(request).expect(OWN).to_bits();
                    message.try_extend_from_slice(&hash.to_le_bytes()).expect("it is not full");
                }
                (message[1], part.locked) = (LAST_KEYS, part.requests.bytes());
            }
            send(part.core, &message);
        }
    }
}

impl super::Transactions {
    /// Takes a transaction that arrives on its way up.
    pub(super) fn admit(&mut self, transaction: Box<Transaction>) {
        let Self { claimants, ready, tickets, .. } = self;
        match transaction.parts[transaction.due].claim {
            Claim::Granted => ready.push_back(transaction),
            Claim::Sent => ready.extend(claimants.meet(transaction.client, Some(transaction))),
            Claim::None if transaction.parts.len() > 1 && tickets.are_followed() => {
                claimants.unsent.push_back(transaction);
            }
            Claim::None => claimants.arrived.push_back((tickets.issued(), transaction)),
        }
    }

    /// Whether a transaction may send its claims ahead now.
    pub(super) fn admits_claims(&self) -> bool {
        self.tickets.are_followed() && !self.is_held_by_journal()
    }

    /// Makes the transactions ready that have got their locks.
    pub(super) fn collect_granted(&mut self) {
        while let Some(client) = self.locks.take_granted() {
            self.ready.extend(self.claimants.meet(client, None));
        }
    }
}

impl Participant<'_> {
    /// Claims the keys of the transactions that have arrived, until one can go on. Returns that.
    pub(super) fn claim_arrived(
        &mut self,
        budget: &mut Budget,
    ) -> Result<Option<Box<Transaction>>, Pause> {
        while let Some((tickets, first)) = self.transactions.claimants.arrived.front() {
            let here = &self.transactions;
            // The component that holds a transaction back wakes the core later.
            let is_held = here.is_held_by_journal() && first.parts[first.due].locked == 0;
            if is_held
                || !here.tickets.has_served(*tickets)
                || !here.locks.admits_claim(first.client)
            {
                break;
            }
            let is_late = here.tickets.is_amid_group() && first.parts[first.due].locked == 0;
            let Claimants { arrived, unsent, .. } = &mut self.transactions.claimants;
            let (tickets, mut transaction) = arrived.pop_front().expect("it is the first");
            if is_late {
                unsent.push_back(transaction);
                return Err(Pause);
            }
            match self.claim_part(&mut transaction, budget) {
                Ok(true) => return Ok(Some(transaction)),
                Ok(false) => {
                    let waiting =
                        self.transactions.claimants.meet(transaction.client, Some(transaction));
                    assert!(waiting.is_none(), "a client has one transaction at a time");
                }
                Err(Pause) => {
                    self.transactions.claimants.arrived.push_front((tickets, transaction));
                    return Err(Pause);
                }
            }
        }
        Ok(None)
    }

    /// Takes the locks of the current part on a core that has no other transaction.
    pub(super) fn claim_free_part(&mut self, transaction: &mut Transaction) {
        let is_granted = match transaction.is_exclusive() {
            true => Ok(self.transactions.locks.claim_all(transaction.client)),
            false => self.claim_part(transaction, &mut { Budget::UNLIMITED }),
        };
        assert_eq!(is_granted, Ok(true), "no other transaction has had a turn");
    }

    /// Claims the keys of the current part. Returns whether the transaction can go on at once.
    fn claim_part(
        &mut self,
        transaction: &mut Transaction,
        budget: &mut Budget,
    ) -> Result<bool, Pause> {
        let (locks, databases) = (&mut self.transactions.locks, self.router.databases());
        let (client, is_short) = (transaction.client, transaction.is_short());
        let is_exclusive = transaction.is_exclusive();
        if budget.is_spent() || is_exclusive && locks.yields_turn() {
            return Err(Pause);
        }
        let part = &mut transaction.parts[transaction.due];
        let hash_of = |request| databases.stored_hash(codec::decode_hash(request).expect(OWN));
        let are_free = |locks: &Locks| {
            locks.are_none() || !part.requests.iter().any(|it| locks.hold(hash_of(it)))
        };
        let is_granted = if is_exclusive {
            locks.claim_all(client)
        } else if is_short && are_free(locks) {
            true
        } else {
            while let Some((request, next)) = part.requests.at(part.locked) {
                budget.take_one().then_some(()).ok_or(Pause)?;
                locks.claim(hash_of(request), client);
                part.locked = next;
            }
            locks.end_claim(client)
        };
        part.claim = if is_granted { Claim::Granted } else { Claim::Sent };
        Ok(is_granted)
    }
}

/// Whether a message of the mesh is a claim, and not a request.
#[inline]
pub(crate) fn is_claim(message: &[u8]) -> bool {
    message.first() == Some(&CLAIM)
}

impl Engine {
    /// Applies a claim that was sent ahead. Returns the number of its keys, or `None` if it has to
    /// wait for a claim on all keys.
    #[inline(never)]
    pub(crate) fn apply_claim(&mut self, message: &[u8]) -> Option<usize> {
        let (head, hashes) = message.split_at(HEAD_BYTES);
        let number = |at: usize| u32::from_le_bytes(head[2..].as_chunks().0[at]);
        let [core, connection, generation, sequence] = [0, 1, 2, 3].map(number);
        let client = ClientRef { core, connection, generation, sequence };
        let super::Transactions { locks, claimants, ready, .. } = &mut self.transactions;
        locks.admits_claim(client).then_some(())?;
        let (hashes, _) = hashes.as_chunks();
        for hash in hashes {
            let hash = KeyHash::from_bits(u64::from_le_bytes(*hash));
            locks.claim(self.router.databases().stored_hash(hash), client);
        }
        let is_granted = match head[1] {
            ALL_KEYS => locks.claim_all(client),
            LAST_KEYS => locks.end_claim(client),
            _ => false,
        };
        if is_granted {
            ready.extend(claimants.meet(client, None));
        }
        Some(hashes.len())
    }

    /// Passes the claims of the transactions that begin on this core to `send`, which is like
    /// [`Outbox::claim`](crate::Outbox::claim). Call this before [`Engine::advance_transactions`].
    #[inline]
    pub fn send_claims(&mut self, now: Instant, mut send: impl FnMut(u32, &[u8])) {
        if !self.transactions.recorded_flushes.is_empty() {
            self.participate(|it| it.begin_recorded_flushes(now));
        }
        while !self.transactions.claimants.unsent.is_empty() && self.transactions.admits_claims() {
            let mut transaction =
                self.transactions.claimants.unsent.pop_front().expect("not empty");
            transaction.send_claims(&mut send);
            self.transactions.admit(transaction);
        }
    }
}
