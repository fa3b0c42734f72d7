//! Tracks the quota usage of each client address and user across all cores of a node.
//!
//! Only connections with a quota touch these counters, so other connections share nothing. Rejected
//! alternative: an equal part of the quota for each core, since a client does not choose the cores
//! of its connections.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringlane_types::time::Instant;

/// How far requests may be ahead of their rate.
const BURST: Duration = Duration::from_millis(100);
/// The most that an owner can be ahead of its rate, however many keys a command has.
const DEBT_MAX: Duration = Duration::from_secs(60);
/// Idle owners are not pruned until there are twice this many owners.
const OWNERS_KEPT: usize = 64;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// The address or user to which a quota applies.
#[derive(Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// The clients of one address.
    Address(IpAddr),
    /// A user name and its rate limit: a changed rate starts a fresh account.
    User(Box<[u8]>, Option<NonZeroU32>),
}

/// What a quota limits.
#[derive(Clone, Copy, Debug)]
pub enum Resource {
    /// Open connections.
    Connections,
    /// TLS handshakes.
    Handshakes,
    /// Requests.
    Requests,
    /// Bytes of connection memory.
    Bytes,
}

const RESOURCES: usize = Resource::Bytes as usize + 1;

/// The usage of all owners. Holds at most twice as many owners as are connected or ahead of their
/// rate.
#[derive(Default)]
pub struct Quotas(Mutex<Owners>);

#[derive(Default)]
struct Owners {
    usage: HashMap<Owner, Arc<Usage>>,
    /// The number of owners left after the last pruning.
    kept: usize,
}

#[derive(Debug, Default)]
struct Usage {
    amounts: [AtomicU64; RESOURCES],
    /// When the rate would have allowed all requests so far, in Unix nanoseconds: the theoretical
    /// arrival time of the generic cell rate algorithm (ITU-T I.371).
    earned_at: AtomicU64,
}

/// One connection's part in the usage of its owner. Dropping it gives that part back.
#[derive(Debug)]
pub struct QuotaShare {
    usage: Arc<Usage>,
    own: [u64; RESOURCES],
}

impl Quotas {
    /// Forgets the requests that have been counted against rates.
    pub fn forgive_rates(&self) {
        let owners = self.0.lock().expect("a panic ends the process");
        owners.usage.values().for_each(|usage| usage.earned_at.store(0, Relaxed));
    }

    /// Counts a connection of `owner`, unless it has `max` already.
    pub fn join(&self, owner: Owner, max: Option<u32>, now: Instant) -> Option<QuotaShare> {
        let mut owners = self.0.lock().expect("a panic ends the process");
        if owners.usage.len() >= 2 * owners.kept.max(OWNERS_KEPT) {
            let is_ahead = |usage: &Usage| usage.earned_at.load(Relaxed) > nanos(now);
            owners.usage.retain(|_, usage| Arc::strong_count(usage) > 1 || is_ahead(usage));
            owners.kept = owners.usage.len();
        }
        let usage = owners.usage.entry(owner).or_default().clone();
        let mut share = QuotaShare { usage, own: [0; RESOURCES] };
        share.set(Resource::Connections, 1, max.map(u64::from)).then_some(share)
    }
}

impl QuotaShare {
    /// Sets the connection's usage. False if the usage grew and the owner now exceeds `max`.
    pub fn set(&mut self, resource: Resource, amount: u64, max: Option<u64>) -> bool {
        let before = std::mem::replace(&mut self.own[resource as usize], amount);
        if amount == before {
            return true;
        }
        let total = &self.usage.amounts[resource as usize];
        let others = total.fetch_add(amount.wrapping_sub(before), Relaxed) - before;
        amount < before || max.is_none_or(|max| others + amount <= max)
    }

    /// The total usage of the owner's connections.
    pub fn total(&self, resource: Resource) -> u64 {
        self.usage.amounts[resource as usize].load(Relaxed)
    }

    /// Counts requests against a `rate` per second. Returns when the connection may make more:
    /// after all requests counted earlier, so an owner's connections take turns.
    pub fn spend(&self, requests: u64, rate: NonZeroU32, now: Instant) -> Instant {
        let cost = requests * 1000 * NANOS_PER_MILLI / u64::from(rate.get());
        self.usage.earned_at.fetch_max(nanos(now), Relaxed);
        self.usage.earned_at.fetch_add(cost, Relaxed);
        let latest = nanos(now.after(DEBT_MAX));
        let earned_at = self.usage.earned_at.fetch_min(latest, Relaxed).min(latest);
        Instant::from_millis(earned_at / NANOS_PER_MILLI).before(BURST)
    }
}

impl Drop for QuotaShare {
    fn drop(&mut self) {
        for (total, own) in self.usage.amounts.iter().zip(self.own) {
            total.fetch_sub(own, Relaxed);
        }
    }
}

fn nanos(at: Instant) -> u64 {
    at.as_millis() * NANOS_PER_MILLI
}

/// One connection's shares in quotas.
#[derive(Debug, Default)]
pub struct Meter {
    /// The share of the client's address.
    pub address: Option<QuotaShare>,
    /// The share of its user.
    pub user: Option<UserShare>,
    /// No request begins before this.
    pub due: Instant,
}

/// A connection's part in the quotas of its user.
#[derive(Debug)]
pub struct UserShare {
    /// The user's name.
    pub name: Box<[u8]>,
    /// Counts the connection.
    pub share: QuotaShare,
    /// The user's limit of requests per second.
    pub rate: Option<NonZeroU32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    fn address(number: u32) -> Owner {
        Owner::Address(number.to_be_bytes().into())
    }

    #[test]
    fn only_who_grows_beyond_the_limit_is_refused_and_all_is_given_back() {
        let quotas = Quotas::default();
        let [Some(mut one), Some(mut other), None] =
            [(); 3].map(|()| quotas.join(address(1), Some(2), NOW))
        else {
            panic!("two fit");
        };
        assert!(one.set(Resource::Bytes, 60, Some(100)));
        assert!(!other.set(Resource::Bytes, 60, Some(100)));
        assert!(one.set(Resource::Bytes, 50, Some(100)));
        drop(other);
        assert_eq!((one.total(Resource::Bytes), one.total(Resource::Connections)), (50, 1));
    }

    #[test]
    fn owners_are_forgotten_unless_they_are_ahead_of_their_rate() {
        let (quotas, rate) = (Quotas::default(), NonZeroU32::new(10).unwrap());
        let spend = |number, requests| {
            quotas.join(address(number), None, NOW).unwrap().spend(requests, rate, NOW)
        };
        let due = NOW.after(Duration::from_secs(3) - BURST);
        assert_eq!(spend(0, 30), due);
        assert!((1..10_000).all(|number| spend(number, 0) < NOW));
        assert_eq!(spend(0, 0), due, "a new connection is no way out");
        assert!(quotas.0.lock().unwrap().usage.len() <= 2 * OWNERS_KEPT);
    }
}
