//! Ends suspicions that SWIM leaves pending, and shortens suspicions that are backed by evidence.
//!
//! In foca, only the member whose probe failed has a timer that declares the suspect dead. That
//! member forgets the timer when it is itself declared dead and renews its identity, which happens
//! around a partition. The other members have learned of the suspicion and would keep it forever,
//! and the suspect, which is not informed, never refutes it. Each member therefore ends a suspicion
//! that has lasted long enough: the suspect counts as dead, is notified if it is alive, and returns
//! with a renewed identity.
//!
//! A member whose process is observed to be gone is suspected *on evidence*, and has less time to
//! refute.

use std::collections::HashMap;
use std::time::Duration;

use foca::{Incarnation, Member, State};

use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_types::time::Instant;

/// The deadline for each suspect to refute.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    until: HashMap<NodeKey, Suspicion>,
    /// When each member was last seen suspect or dead, if that is recent.
    absent_at: HashMap<NodeKey, Instant>,
    /// When to check again.
    pub check_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Suspicion {
    incarnation: Incarnation,
    until: Instant,
    on_evidence: bool,
}

impl Suspicions {
    /// Records the current suspects and returns the members whose time to refute is over: `limit`
    /// after they were first seen here, or earlier with evidence. Call it again within `period`, at
    /// [`Suspicions::check_at`].
    pub(super) fn overdue<'m>(
        &mut self,
        members: impl Iterator<Item = &'m Member<Identity>>,
        now: Instant,
        limit: Duration,
        period: Duration,
    ) -> Vec<Member<Identity>> {
        let mut until = HashMap::new();
        let mut overdue = Vec::new();
        self.absent_at.retain(|_, at| now.since(*at) < 2 * limit);
        for member in members.filter(|member| member.state() != State::Alive) {
            let (key, incarnation) = (member.id().key, member.incarnation());
            self.absent_at.insert(key, now);
            if member.state() == State::Down {
                continue;
            }
            let known = self.until.get(&key).filter(|known| known.incarnation == incarnation);
            let new = Suspicion { incarnation, until: now.after(limit), on_evidence: false };
            let suspicion = known.copied().unwrap_or(new);
            if now > suspicion.until {
                overdue.push(Member::new(member.id().clone(), incarnation, State::Down));
            } else {
                until.insert(key, suspicion);
            }
        }
        self.until = until;
        let urgent = self.until.values().filter(|suspicion| suspicion.on_evidence);
        let verdicts = urgent.map(|suspicion| suspicion.until.after(Duration::from_millis(1)));
        self.check_at = verdicts.chain([now.after(period)]).min();
        assert!(self.check_at.is_some_and(|at| at > now), "it is called again, and later");
        assert!(overdue.iter().all(|member| member.state() == State::Down));
        overdue
    }

    /// Whether a member has been suspect or dead within about twice the time to refute.
    pub(super) fn was_absent(&self, key: NodeKey) -> bool {
        self.absent_at.contains_key(&key)
    }

    /// Gives a suspect until `until` to refute. Returns false if the member is already suspected on
    /// evidence, or has a deadline that is no later.
    pub(super) fn suspect_on_evidence(
        &mut self,
        key: NodeKey,
        incarnation: Incarnation,
        until: Instant,
    ) -> bool {
        let known = self.until.get(&key).filter(|known| known.incarnation == incarnation);
        if known.is_some_and(|known| known.on_evidence || known.until <= until) {
            return false;
        }
        self.until.insert(key, Suspicion { incarnation, until, on_evidence: true });
        let verdict = until.after(Duration::from_millis(1));
        self.check_at = self.check_at.map(|at| at.min(verdict));
        true
    }

    /// Restores the normal time to refute for a member that has proved to be alive.
    pub(super) fn clear_suspicion(&mut self, key: NodeKey) {
        if self.until.get(&key).is_some_and(|suspicion| suspicion.on_evidence) {
            self.until.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::identity::Boot;

    const START: Instant = Instant::from_millis(1000);
    const LIMIT: Duration = Duration::from_secs(3);
    const PERIOD: Duration = Duration::from_secs(1);

    fn suspect(incarnation: Incarnation) -> Member<Identity> {
        let address = core::net::SocketAddr::new([127, 0, 0, 1].into(), 1);
        Member::new(Identity::new("a", Boot(1), address, address), incarnation, State::Suspect)
    }

    fn at(millis: u64) -> Instant {
        START.after(Duration::from_millis(millis))
    }

    #[test]
    fn a_suspicion_ends_after_its_time_and_a_refutation_begins_it_anew() {
        let mut suspicions = Suspicions::default();
        let mut overdue = |incarnation, millis| {
            suspicions.overdue([suspect(incarnation)].iter(), at(millis), LIMIT, PERIOD)
        };
        assert!(overdue(1, 0).is_empty());
        assert!(overdue(2, 3000).is_empty());
        assert!(overdue(2, 5000).is_empty());
        let overdue = overdue(2, 7000);
        assert_eq!((overdue.len(), overdue[0].state()), (1, State::Down));
    }

    #[test]
    fn evidence_shortens_the_time_to_refute_until_the_member_shows_that_it_lives() {
        let mut suspicions = Suspicions::default();
        let members = [suspect(1)];
        let key = members[0].id().key;
        suspicions.overdue(members.iter(), at(0), LIMIT, PERIOD);
        assert!(suspicions.suspect_on_evidence(key, 1, at(400)));
        assert!(!suspicions.suspect_on_evidence(key, 1, at(900)), "a second time changes nothing");
        assert_eq!(suspicions.check_at, Some(at(401)));
        assert!(suspicions.overdue(members.iter(), at(200), LIMIT, PERIOD).is_empty());
        assert_eq!(suspicions.check_at, Some(at(401)), "a look in between does not put it off");
        suspicions.clear_suspicion(key);
        assert!(suspicions.overdue(members.iter(), at(401), LIMIT, PERIOD).is_empty());
        assert!(suspicions.suspect_on_evidence(key, 1, at(800)));
        assert_eq!(suspicions.overdue(members.iter(), at(801), LIMIT, PERIOD).len(), 1);
    }
}
