//! Elects one leader for each of any number of keys: the candidate whose put-if-absent wins.
//!
//! All keys of a candidate share one lease and one thread. A killed leader's keys expire within
//! [`LEASE_TTL`], and the followers notice within [`POLL_PERIOD`]. A paused
//! leader may act after its lease has ended, so leadership saves duplicate work but is no lock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::{Client, Error, LEASE_TTL, Lease};

/// Interval at which a candidate reads its keys.
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// Longest wait of a dropped election for its lease to be revoked.
const RESIGN_WAIT: Duration = Duration::from_secs(1);

const _: () = {
    // etcd checks for expired leases twice a second.
    let millis = LEASE_TTL.as_millis() + 500 + POLL_PERIOD.as_millis();
    assert!(millis + 1000 <= 12_000, "a killed leader has a successor within 12 s, with requests");
};

/// A candidate's position in the election for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The candidate holds the key, under a lease that has not expired.
    Leader,
    /// Another candidate holds the key, or the first attempt has not ended yet.
    Follower,
    /// The leader is unknown, because etcd is unreachable or refuses the candidate.
    /// [`Election::error`] has the reason.
    Unreachable,
}

/// One candidate. Its methods never wait for etcd. Dropping it gives up all keys, and waits for
/// that for up to a second.
pub struct Election {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wanted: BTreeSet<String>,
    /// The revision at which each held key was won.
    held: BTreeMap<String, i64>,
    valid_until: Option<Instant>,
    /// Why the last round failed.
    error: Option<Error>,
    is_round_due: bool,
    is_dropped: bool,
    has_ended: bool,
}

impl Election {
    /// Starts a candidate without keys. `name` becomes the value of each key that it wins.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub fn start(client: Client, name: &str) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let candidate = Candidate {
            client,
            name: name.into(),
            lease: Lease::default(),
            shared: shared.clone(),
        };
        std::thread::Builder::new().name("etcd-election".into()).spawn(|| candidate.run())?;
        Ok(Self { shared })
    }

    /// Campaigns for exactly these keys, such as `leaders/a`, and gives up all others.
    pub fn campaign(&self, keys: impl IntoIterator<Item = impl Into<String>>) {
        let (wanted, mut state) = (keys.into_iter().map(Into::into).collect(), self.shared.state());
        if state.wanted != wanted {
            (state.wanted, state.is_round_due) = (wanted, true);
            self.shared.changed.notify_all();
        }
    }

    /// The candidate's position for `key`. A leader stays one during an outage until its lease may
    /// have expired.
    pub fn standing(&self, key: &str) -> Standing {
        let state = self.shared.state();
        match state.term(key) {
            Some(_) => Standing::Leader,
            None if state.error.is_some() => Standing::Unreachable,
            None => Standing::Follower,
        }
    }

    /// The revision of `key` while this candidate leads. As a condition of [`Client::put_if`], it
    /// keeps a former leader from writing.
    pub fn term(&self, key: &str) -> Option<i64> {
        self.shared.state().term(key)
    }

    /// Why the last contact with etcd failed; `None` if it succeeded.
    pub fn error(&self) -> Option<Error> {
        self.shared.state().error.clone()
    }
}

impl Drop for Election {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        (state.is_dropped, state.is_round_due) = (true, true);
        self.shared.changed.notify_all();
        drop(self.shared.changed.wait_timeout_while(state, RESIGN_WAIT, |it| !it.has_ended));
    }
}

impl State {
    fn term(&self, key: &str) -> Option<i64> {
        let is_valid = self.valid_until.is_some_and(|end| Instant::now() < end);
        self.held.get(key).copied().filter(|_| is_valid && self.wanted.contains(key))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the lock panics")
    }
}

/// The state of an election's thread.
struct Candidate {
    client: Client,
    name: String,
    lease: Lease,
    shared: Arc<Shared>,
}

impl Candidate {
    fn run(mut self) {
        // Includes keys whose put may have succeeded without a reply.
        let mut contested = BTreeSet::new();
        while let Some(wanted) = self.next_round() {
            contested.extend(wanted.iter().cloned());
            let outcome = self.round(&wanted, &Vec::from_iter(contested.iter().cloned()));
            match outcome {
                Ok(()) => contested = wanted,
                Err(_) => self.lease.doubt(),
            }
            self.shared.state().error = outcome.err();
        }
        // After a failure the lease expires by itself.
        let _ = self.lease.revoke(&self.client);
        self.shared.state().has_ended = true;
        self.shared.changed.notify_all();
    }

    /// Waits for the next round and returns its keys; `None` once the election has been dropped.
    fn next_round(&self) -> Option<BTreeSet<String>> {
        let Shared { changed, .. } = &*self.shared;
        let waited =
            changed.wait_timeout_while(self.shared.state(), POLL_PERIOD, |it| !it.is_round_due);
        let (mut state, _) = waited.expect("no holder of the lock panics");
        state.is_round_due = false;
        (!state.is_dropped).then(|| state.wanted.clone())
    }

    fn round(&mut self, wanted: &BTreeSet<String>, contested: &[String]) -> Result<(), Error> {
        if wanted.is_empty() {
            self.shared.state().held.clear();
            return self.lease.revoke(&self.client);
        }
        let lease = self.lease.maintain(&self.client)?;
        let entries = self.client.get_many(contested)?;
        let (own, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            entries.into_iter().partition(|(_, entry)| entry.lease == Some(lease));
        let (kept, unwanted): (BTreeMap<_, _>, BTreeMap<_, _>) = own
            .into_iter()
            .map(|(key, entry)| (key, entry.revision))
            .partition(|(key, _)| wanted.contains(key));
        // Both change together: a new lease must not extend the keys of an old one.
        let mut state = self.shared.state();
        (state.held, state.valid_until) = (kept.clone(), self.lease.valid_until());
        drop(state);
        for (key, revision) in unwanted {
            self.client.delete_if(&key, revision)?;
        }
        let vacant =
            wanted.iter().filter(|it| !kept.contains_key(*it) && !others.contains_key(*it));
        let begun = Instant::now();
        // Many vacant keys take several rounds, so that the lease is renewed in between.
        for key in vacant.take_while(|_| begun.elapsed() < 2 * POLL_PERIOD) {
            let entry = self.client.put_if_absent(key, self.name.as_bytes(), lease)?;
            if entry.lease == Some(lease) {
                self.shared.state().held.insert(key.clone(), entry.revision);
            }
        }
        Ok(())
    }
}
