//! The lock table of a core: the keys that transactions hold, and what waits for them.
//!
//! A lock covers one key, or all keys of the core, as for a script or a flush. Each locked key has a
//! queue of the requests and claims that have arrived since, so they reach the key in the order of
//! their arrival, and requests for other keys go on. Nothing passes a claim on all keys.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use ringlane_coordinator::ClientRef;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::request::{Consistency, Request};

/// Collections that one command fills at a time: its target and its staging key.
const PARTIAL_MAX: usize = 2;
/// Capacity that a table retains when it is empty.
const KEPT: usize = 4096;
/// Bytes of queued requests from which further ones stay in the mesh, and hold up all behind them.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The locked keys.
pub(crate) struct Locks {
    owners: HashMap<KeyHash, ClientRef, ahash::RandomState>,
    queues: HashMap<KeyHash, VecDeque<Waiter>, ahash::RandomState>,
    queued_bytes: usize,
    /// The keys that have no owner, and a request at the head of their queue.
    released: VecDeque<KeyHash>,
    /// For each claim that waits, the number of queues that it is in.
    missing: HashMap<ClientRef, u32, ahash::RandomState>,
    /// The claims that have got their last lock after waiting.
    granted: VecDeque<ClientRef>,
    all_keys: AllKeys,
    /// The lock on all keys was released, and has not been requested since.
    owes_turn: bool,
    /// Collections that programs change piece by piece: the last [`PARTIAL_MAX`] of each owner.
    partial: Vec<(ClientRef, KeyHash)>,
}

/// Who keeps others away from all keys, including keys that do not exist yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AllKeys {
    Free,
    /// Further keys of this client's claim are to come.
    Claiming(ClientRef),
    /// The client gets all keys once no single key is locked.
    Awaited(ClientRef),
    Locked(ClientRef),
}

enum Waiter {
    Claim(ClientRef),
    Request(QueuedRequest),
}

/// A request that has waited for a lock.
pub(crate) struct QueuedRequest {
    pub(crate) requester: ClientRef,
    pub(crate) consistency: Consistency,
    /// The request as encoded by the codec.
    pub(crate) message: Vec<u8>,
}

impl Locks {
    pub(crate) fn new(secret: &HashSecret) -> Self {
        Self {
            owners: HashMap::with_hasher(secret.table_hasher()),
            queues: HashMap::with_hasher(secret.table_hasher()),
            queued_bytes: 0,
            released: VecDeque::new(),
            missing: HashMap::with_hasher(secret.table_hasher()),
            granted: VecDeque::new(),
            all_keys: AllKeys::Free,
            owes_turn: false,
            partial: Vec::new(),
        }
    }

    /// Whether no key is locked or waited for.
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.owners.is_empty() & self.queues.is_empty() & matches!(self.all_keys, AllKeys::Free)
    }

    /// The number of locked keys.
    pub(super) fn key_count(&self) -> usize {
        self.owners.len()
    }

    /// Whether some transaction has a lock.
    pub(super) fn have_owners(&self) -> bool {
        !self.owners.is_empty() || self.are_all_taken()
    }

    /// Whether one owner has locked all keys.
    pub(crate) fn are_all_taken(&self) -> bool {
        matches!(self.all_keys, AllKeys::Locked(_))
    }

    /// Whether one owner has locked all keys, or waits for them.
    pub(crate) fn are_all_claimed(&self) -> bool {
        matches!(self.all_keys, AllKeys::Awaited(_) | AllKeys::Locked(_))
    }

    /// Whether a request for the key with this hash has to wait.
    #[inline]
    pub(crate) fn hold(&self, hash: KeyHash) -> bool {
        !self.are_none()
            && (self.all_keys != AllKeys::Free
                || self.owners.contains_key(&hash)
                || self.queues.contains_key(&hash))
    }

    /// Whether the key is locked for `owner`.
    pub(super) fn belongs_to(&self, hash: KeyHash, owner: ClientRef) -> bool {
        self.all_keys == AllKeys::Locked(owner) || self.owners.get(&hash) == Some(&owner)
    }

    /// Whether `owner` may begin or continue a claim.
    pub(super) fn admits_claim(&self, owner: ClientRef) -> bool {
        [AllKeys::Free, AllKeys::Claiming(owner)].contains(&self.all_keys)
    }

    /// Locks a key for `owner`, or queues for it. Nothing else may use the core until
    /// [`Locks::end_claim`].
    pub(super) fn claim(&mut self, hash: KeyHash, owner: ClientRef) {
        debug_assert!(self.admits_claim(owner));
        self.all_keys = AllKeys::Claiming(owner);
        match self.owners.entry(hash) {
            Entry::Occupied(held) if *held.get() == owner => return,
            Entry::Vacant(free) if !self.queues.contains_key(&hash) => {
                free.insert(owner);
                return;
            }
            _ => {}
        }
        let queue = self.queues.entry(hash).or_default();
        if !matches!(queue.back(), Some(Waiter::Claim(last)) if *last == owner) {
            queue.push_back(Waiter::Claim(owner));
            *self.missing.entry(owner).or_default() += 1;
        }
    }

    /// Ends the claim of `owner`. Returns whether it has its locks; if not, it is
    /// [granted](Locks::take_granted) later.
    #[must_use]
    pub(super) fn end_claim(&mut self, owner: ClientRef) -> bool {
        assert!(self.admits_claim(owner), "claims do not interleave");
        self.all_keys = AllKeys::Free;
        !self.missing.contains_key(&owner)
    }

    /// Claims all keys for `owner`. Returns the same as [`Locks::end_claim`].
    #[must_use]
    pub(super) fn claim_all(&mut self, owner: ClientRef) -> bool {
        assert_eq!(self.all_keys, AllKeys::Free, "claims do not interleave");
        let is_free = self.are_none();
        self.all_keys = if is_free { AllKeys::Locked(owner) } else { AllKeys::Awaited(owner) };
        is_free
    }

    /// Takes the owner of a claim that has waited, and has all its locks now.
    pub(super) fn take_granted(&mut self) -> Option<ClientRef> {
        self.granted.pop_front()
    }

    /// Whether a request for a locked key can be queued.
    pub(crate) fn admits_request(&self) -> bool {
        self.all_keys == AllKeys::Free && self.queued_bytes < QUEUED_BYTES_MAX
    }

    /// Queues a request for a key that the locks [hold](Locks::hold).
    pub(crate) fn queue_request(&mut self, hash: KeyHash, request: QueuedRequest) {
        debug_assert!(self.admits_request() && self.hold(hash));
        self.queued_bytes += size_of::<Waiter>() + request.message.len();
        self.queues.entry(hash).or_default().push_back(Waiter::Request(request));
    }

    /// Takes a request whose key is no longer locked. The caller must execute it at once.
    pub(crate) fn take_request(&mut self) -> Option<QueuedRequest> {
        let hash = self.released.pop_front()?;
        let waiter = self.queues.get_mut(&hash).and_then(VecDeque::pop_front);
        let Some(Waiter::Request(request)) = waiter else { unreachable!("a request is first") };
        self.queued_bytes -= size_of::<Waiter>() + request.message.len();
        self.pass_on(hash);
        Some(request)
    }

    /// Whether [`Locks::take_request`] or [`Locks::take_granted`] would return something.
    #[inline]
    pub(super) fn have_unblocked(&self) -> bool {
        !self.released.is_empty() || !self.granted.is_empty()
    }

    /// Unlocks a key of `owner`, unless that has been done.
    pub(super) fn give_back(&mut self, hash: KeyHash, owner: ClientRef) {
        self.partial.retain(|(other, _)| *other != owner);
        if let Entry::Occupied(held) = self.owners.entry(hash)
            && *held.get() == owner
        {
            held.remove();
            self.pass_on(hash);
        }
    }

    /// Offers a key without an owner to the head of its queue.
    fn pass_on(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            let next = match queue.front() {
                Some(Waiter::Request(_)) => return self.released.push_back(hash),
                Some(&Waiter::Claim(owner)) => queue.pop_front().and(Some(owner)),
                None => None,
            };
            if queue.is_empty() {
                self.queues.remove(&hash);
            }
            next.into_iter().for_each(|owner| self.grant(hash, owner));
        }
        if self.owners.is_empty() && self.queues.is_empty() {
            self.owners.shrink_to(KEPT);
            self.queues.shrink_to(KEPT);
            if let AllKeys::Awaited(owner) = self.all_keys {
                self.all_keys = AllKeys::Locked(owner);
                self.granted.push_back(owner);
            }
        }
    }

    fn grant(&mut self, hash: KeyHash, owner: ClientRef) {
        self.owners.insert(hash, owner);
        let missing = self.missing.get_mut(&owner).expect("a queued claim is counted");
        *missing -= 1;
        if *missing == 0 {
            self.missing.remove(&owner);
            self.granted.extend((self.all_keys != AllKeys::Claiming(owner)).then_some(owner));
        }
    }

    /// Releases the lock on all keys.
    pub(super) fn give_back_all(&mut self) {
        assert!(self.are_all_taken(), "a lock is given back by its owner");
        self.record_all_whole();
        (self.all_keys, self.owes_turn) = (AllKeys::Free, true);
    }

    /// Whether a transaction that needs all keys must yield this turn to the requests that waited
    /// for the previous one. Otherwise a series of such transactions would starve them.
    pub(super) fn yields_turn(&mut self) -> bool {
        std::mem::take(&mut self.owes_turn)
    }

    /// Records one of several requests by `owner` that form a single change. A collection that it
    /// changes is [partial](Locks::is_partial) until the owner unlocks.
    pub(super) fn record_piece(&mut self, request: &Request<'_>, owner: ClientRef) {
        let changes = request.operation.is_on_collection() && request.operation.may_change();
        if changes && !self.partial.contains(&(owner, request.hash)) {
            let mut own = (0..self.partial.len()).rev().filter(|at| self.partial[*at].0 == owner);
            if let Some(oldest) = own.nth(PARTIAL_MAX - 1) {
                self.partial.remove(oldest);
            }
            self.partial.push((owner, request.hash));
        }
    }

    /// Whether the key may hold only part of a program's result.
    pub(super) fn is_partial(&self, hash: KeyHash) -> bool {
        self.partial.iter().any(|(_, other)| *other == hash)
    }

    /// Clears all partial keys, because the only program on this core has ended.
    pub(super) fn record_all_whole(&mut self) {
        self.partial.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [KeyHash; 2] = [KeyHash::from_bits(1), KeyHash::from_bits(2)];

    fn client(connection: u32) -> ClientRef {
        ClientRef { connection, ..ClientRef::default() }
    }

    fn claim(locks: &mut Locks, keys: &[KeyHash], owner: u32) -> bool {
        keys.iter().for_each(|key| locks.claim(*key, client(owner)));
        locks.end_claim(client(owner))
    }

    fn request(connection: u32, bytes: usize) -> QueuedRequest {
        let (requester, consistency) = (client(connection), Consistency::default());
        QueuedRequest { requester, consistency, message: vec![0; bytes] }
    }

    #[test]
    fn requests_and_claims_reach_a_key_in_the_order_of_their_arrival() {
        let (mut locks, [a, b]) = (Locks::new(&HashSecret::of_seed(1)), KEYS);
        assert!(claim(&mut locks, &[a, a], 1) && !locks.hold(b));
        locks.queue_request(a, request(2, 8));
        assert!(!claim(&mut locks, &[a, b, a], 3));
        locks.queue_request(b, request(4, 8));
        assert!(!locks.claim_all(client(5)) && !locks.admits_request());

        locks.give_back(a, client(1));
        assert!(locks.hold(a) && locks.take_granted().is_none(), "the request is first");
        assert_eq!(locks.take_request().map(|it| it.requester), Some(client(2)));
        locks.give_back(a, client(1));
        assert_eq!((locks.take_granted(), locks.belongs_to(a, client(3))), (Some(client(3)), true));
        KEYS.into_iter().for_each(|key| locks.give_back(key, client(3)));
        assert_eq!(locks.take_granted(), None, "all keys are locked only after the request");
        assert_eq!(locks.take_request().map(|it| it.requester), Some(client(4)));
        assert_eq!(locks.take_granted(), Some(client(5)));
        locks.give_back_all();
        assert!(locks.are_none() && !locks.have_unblocked());
    }

    #[test]
    fn queued_requests_are_bounded() {
        let (mut locks, [key, _]) = (Locks::new(&HashSecret::of_seed(1)), KEYS);
        assert!(claim(&mut locks, &[key], 1));
        let mut queued = 0;
        while locks.admits_request() {
            locks.queue_request(key, request(2, QUEUED_BYTES_MAX / 4));
            queued += 1;
        }
        locks.give_back(key, client(1));
        assert_eq!((queued, std::iter::from_fn(|| locks.take_request()).count()), (4, 4));
        assert!(locks.are_none() && locks.admits_request());
    }
}
