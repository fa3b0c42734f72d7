//! Authenticates logins and throttles password guessing.
//!
//! An address may try a limited number of different wrong passwords per minute. After that, every
//! login from the address is rejected, which prevents dictionary attacks. A repeated wrong login
//! counts once: a client with an outdated password reveals nothing to an attacker, and must not
//! lock out other clients at its address.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use zeroize::Zeroizing;

use super::{Attempt, Credentials, PASSWORD_BYTES_MAX, User, Users};
use crate::time::Instant;

/// Different wrong logins that an address may try within [`WRONG_LOGINS_SPAN`].
pub const WRONG_LOGINS_MAX: usize = 16;
/// The window over which wrong logins are counted.
pub const WRONG_LOGINS_SPAN: Duration = Duration::from_secs(60);
/// Addresses whose wrong logins are counted. When there are more, all are forgotten.
const SOURCES_MAX: usize = 4096;
/// Different passwords that may wait for their slow hashes; a further one is refused.
const VERIFICATIONS_MAX: usize = 64;

/// The users of a node, and their recent wrong logins.
pub struct Logins {
    users: Users,
    wrong: HashMap<Option<IpAddr>, Tried, ahash::RandomState>,
    /// The queue of pending verifications; the first may be in progress.
    verifications: VecDeque<Verification>,
    revision: u64,
}

/// A password that has to be compared with slow hashes.
#[derive(Clone)]
pub struct Verification {
    attempt: Attempt,
    /// The password; overwritten when it is dropped.
    pub password: Zeroizing<Vec<u8>>,
    /// The hashes, in the PHC string format.
    pub hashes: Vec<Arc<str>>,
}

/// The different wrong logins from one address.
#[derive(Debug)]
struct Tried {
    since: Instant,
    hashes: Vec<blake3::Hash>,
}

/// The reason why a login is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginRefusal {
    /// No user has this name and password.
    Wrong,
    /// The address has tried too many different wrong logins: nothing was compared.
    TooMany,
    /// Too many passwords await verification. The login counts as wrong, but may be retried.
    Busy,
    /// The user is at its connection limit, or far above its rate limit.
    OverQuota,
}

impl LoginRefusal {
    /// The reason, for the log.
    pub const fn sentence(self) -> &'static str {
        match self {
            Self::Wrong => "wrong user or password",
            Self::TooMany => "too many different wrong passwords within a minute",
            Self::Busy => "too many passwords wait to be verified",
            Self::OverQuota => "the user has too many connections or requests",
        }
    }
}

impl Logins {
    /// Creates the login state for these users.
    pub fn new(users: Users) -> Self {
        let hasher = ahash::RandomState::with_seeds(1, 2, 3, 4);
        Self {
            users,
            wrong: HashMap::with_hasher(hasher),
            verifications: VecDeque::new(),
            revision: 0,
        }
    }

    /// Returns the users that may log in.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// A counter that changes whenever the users may have changed.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Changes the users, and forgets wrong logins: they may have become right.
    pub fn change<T>(&mut self, change: impl FnOnce(&mut Users) -> T) -> T {
        self.revision += 1;
        self.wrong.clear();
        change(&mut self.users)
    }

    /// Replaces the users. Returns the old users, which take a while to drop.
    #[must_use = "drop them where nobody waits"]
    pub fn replace(&mut self, mut users: Users) -> Users {
        // Credentials that were already verified need not queue behind password guesses.
        for (attempt, slow_hash) in &self.users.learned {
            users.learn(attempt, slow_hash);
        }
        self.change(|known| mem::replace(known, users))
    }

    /// Authenticates credentials from `source` (`None` for a client on this host). Returns `None`
    /// if the password must be verified first: call [`Logins::outcome`] afterwards.
    pub fn check(
        &mut self,
        credentials: &Credentials<'_>,
        source: Option<IpAddr>,
        now: Instant,
    ) -> Option<Result<Arc<User>, LoginRefusal>> {
        let source = source.map(network);
        let is_over = |tried: &Tried| now.distance(tried.since) >= WRONG_LOGINS_SPAN;
        if self.wrong.get(&source).is_some_and(is_over) {
            self.wrong.remove(&source);
        }
        let tried = self.wrong.get(&source).map_or(&[][..], |tried| &tried.hashes);
        if tried.len() >= WRONG_LOGINS_MAX {
            return Some(Err(LoginRefusal::TooMany));
        }
        let attempt = credentials.attempt();
        let outcome = self.outcome(&attempt);
        if matches!(outcome, Some(Ok(_))) || tried.contains(&attempt.hash) {
            return outcome;
        }
        let (hashes, password) = (self.users.slow_hashes(credentials.user), credentials.password);
        if outcome.is_some() && !hashes.is_empty() && password.len() <= PASSWORD_BYTES_MAX {
            if self.verifications.len() >= VERIFICATIONS_MAX {
                // The password was compared with the known ones, so it counts as a guess. It is
                // recorded under another hash, so that a retry is not taken for a known wrong one.
                let unverified = blake3::hash(attempt.hash.as_bytes());
                if !tried.contains(&unverified) {
                    self.record_wrong(source, unverified, now);
                }
                return Some(Err(LoginRefusal::Busy));
            }
            let (attempt, password) = (attempt.clone(), password.to_vec().into());
            self.verifications.push_back(Verification { attempt, password, hashes });
        }
        // The login counts as wrong until verified, so that one address cannot fill the queue.
        self.record_wrong(source, attempt.hash, now);
        self.outcome(&attempt)
    }

    fn record_wrong(&mut self, source: Option<IpAddr>, hash: blake3::Hash, now: Instant) {
        if self.wrong.len() >= SOURCES_MAX && !self.wrong.contains_key(&source) {
            self.wrong.clear();
        }
        let first = || Tried { since: now, hashes: Vec::new() };
        self.wrong.entry(source).or_insert_with(first).hashes.push(hash);
    }

    /// Returns the result of a checked attempt; `None` while it is being verified.
    pub fn outcome(&self, attempt: &Attempt) -> Option<Result<Arc<User>, LoginRefusal>> {
        match self.users.find(attempt) {
            Some(user) => Some(Ok(user.clone())),
            None if self.verifications.iter().any(|it| it.attempt == *attempt) => None,
            None => Some(Err(LoginRefusal::Wrong)),
        }
    }

    /// Returns the next verification, which stays queued until [`Logins::end_verification`].
    pub fn next_verification(&self) -> Option<&Verification> {
        self.verifications.front()
    }

    /// Ends the current verification. `matching` is the hash that the password matched, if any.
    pub fn end_verification(&mut self, matching: Option<&str>) {
        let Verification { attempt, .. } = self.verifications.pop_front().expect("one was begun");
        if matching.is_some_and(|hash| self.users.learn(&attempt, hash)) {
            for tried in self.wrong.values_mut() {
                tried.hashes.retain(|hash| *hash != attempt.hash);
            }
        }
    }
}

/// Returns the unit that one party usually controls: an IPv4 address, or an IPv6 /64 network.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    fn logins() -> Logins {
        Logins::new(Users::parse(b"alice:secret").unwrap())
    }

    fn log_in(
        logins: &mut Logins,
        password: &str,
        source: &str,
        now: Instant,
    ) -> Result<(), LoginRefusal> {
        let credentials = Credentials { user: b"alice", password: password.as_bytes() };
        logins.check(&credentials, source.parse().ok(), now).expect("no hash is slow").map(|_| ())
    }

    #[test]
    fn who_guesses_too_often_is_refused_for_a_while_and_nobody_else_is() {
        let mut logins = logins();
        for guess in 0..WRONG_LOGINS_MAX {
            let outcome = log_in(&mut logins, &guess.to_string(), "10.0.0.1", NOW);
            assert_eq!(outcome, Err(LoginRefusal::Wrong));
        }
        assert_eq!(log_in(&mut logins, "secret", "10.0.0.1", NOW), Err(LoginRefusal::TooMany));
        assert_eq!(log_in(&mut logins, "secret", "10.0.0.2", NOW), Ok(()));
        assert_eq!(log_in(&mut logins, "secret", "a unix socket", NOW), Ok(()));
        let later = NOW.after(WRONG_LOGINS_SPAN);
        assert_eq!(log_in(&mut logins, "secret", "10.0.0.1", later), Ok(()));
    }

    #[test]
    fn a_slow_hash_is_computed_once_and_lets_in_only_its_own_user() {
        let mut users = Users::default();
        users.add(b"alice", crate::users::Rights::NONE, vec!["slow".into()]).unwrap();
        users.add(b"bob", crate::users::Rights::NONE, vec![]).unwrap();
        let mut logins = Logins::new(users.clone());
        for user in [&b"nobody"[..], b"bob", b"alice"] {
            let credentials = Credentials { user, password: b"alice's" };
            assert!((0..100).all(|_| logins.check(&credentials, None, NOW).is_none()));
            logins.end_verification(Some("slow"));
            let outcome = logins.check(&credentials, None, NOW).expect("it is known by now");
            assert_eq!(outcome.is_ok(), user == b"alice");
            assert!(logins.next_verification().is_none());
        }
        for guess in 0..=VERIFICATIONS_MAX as u8 {
            let credentials = Credentials { user: b"alice", password: &[guess] };
            let outcome = logins.check(&credentials, Some([10, 0, 0, guess].into()), NOW);
            assert_eq!(
                outcome,
                (guess == VERIFICATIONS_MAX as u8).then_some(Err(LoginRefusal::Busy))
            );
        }
        for guess in 0..=WRONG_LOGINS_MAX as u8 {
            let refusal = if guess < WRONG_LOGINS_MAX as u8 {
                LoginRefusal::Busy
            } else {
                LoginRefusal::TooMany
            };
            assert_eq!(
                log_in(&mut logins, &format!("guess {guess}"), "10.0.2.1", NOW),
                Err(refusal)
            );
        }
        drop(logins.replace(users));
        assert_eq!(log_in(&mut logins, "alice's", "10.0.1.1", NOW), Ok(()));
    }

    #[test]
    fn an_outdated_password_keeps_nobody_out_however_often_it_comes() {
        let mut logins = logins();
        for _ in 0..10 * WRONG_LOGINS_MAX {
            assert_eq!(log_in(&mut logins, "old", "10.0.0.1", NOW), Err(LoginRefusal::Wrong));
        }
        assert_eq!(log_in(&mut logins, "secret", "10.0.0.1", NOW), Ok(()));
        drop(logins.replace(Users::parse(b"alice:old").unwrap()));
        assert_eq!(log_in(&mut logins, "old", "10.0.0.1", NOW), Ok(()));
    }

    #[test]
    fn a_network_of_ipv6_is_one_party_and_parties_without_end_are_forgotten() {
        let mut logins = logins();
        for guess in 0..WRONG_LOGINS_MAX {
            let source = format!("2001:db8::{guess:x}");
            assert!(log_in(&mut logins, &guess.to_string(), &source, NOW).is_err());
        }
        let neighbour = "2001:db8::ffff";
        assert_eq!(log_in(&mut logins, "secret", neighbour, NOW), Err(LoginRefusal::TooMany));
        for party in 0..SOURCES_MAX {
            let source = format!("2001:db9:0:{party:x}::1");
            assert_eq!(log_in(&mut logins, "wrong", &source, NOW), Err(LoginRefusal::Wrong));
        }
        assert!(logins.wrong.len() <= SOURCES_MAX);
    }
}
