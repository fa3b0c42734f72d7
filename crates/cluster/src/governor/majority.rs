//! Which members a cluster may do without.

use super::Governor;
use crate::identity::Identity;
use crate::roster::RosterMember;
use ringlane_types::time::Instant;

impl Governor {
    /// Members that will not come back: dead for long, or alive under a later boot.
    pub(super) fn update_gone(&mut self, now: Instant) {
        let forget_after = self.settings.membership.forget_after;
        let Some(roster) = self.consensus.roster() else { return };
        let gone = |member: &&RosterMember| {
            self.known.get(&member.key).is_some_and(|known| {
                let later = known.identity.boot > member.boot;
                later || (!known.alive && now.since(known.since) >= forget_after)
            })
        };
        self.gone =
            roster.members().iter().filter(gone).map(|member| (member.key, member.boot)).collect();
        let Identity { key, boot, .. } = *self.identity();
        assert!(!self.gone.contains(&(key, boot)), "whoever decides is there");
    }
}
