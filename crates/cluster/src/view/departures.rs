//! Decides when a range transfer (rebalancing) can complete without one of its source nodes.

use super::{Holders, RangeTransfer, Source, View};
use crate::roster::RosterMember;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::quorum::Replication;
use ringlane_ring::NodeIndex;

impl View {
    /// Whether `member`, which may come from another view, has points on this ring.
    pub fn is_on_ring(&self, member: &RosterMember) -> bool {
        self.index_of(member.key, member.boot).is_some_and(|it| !self.member(it).is_replaced())
    }
}

impl RangeTransfer {
    /// The progress of copying from `node`.
    pub fn source(&self, node: NodeIndex) -> Source {
        self.sources[usize::from(node.0)]
    }

    /// Whether `node` counts as [`Source::Gone`] as soon as it is dead.
    pub fn is_optional(&self, node: NodeIndex) -> bool {
        self.optional.contains(&node)
    }

    /// Makes `node` [optional](Self::is_optional).
    pub fn make_optional(&mut self, node: NodeIndex) {
        if !self.is_optional(node) {
            self.optional.push(node);
        }
    }

    /// The sources on the ring of `current` now have the records of `node`. Earlier copies from
    /// them may lack those records, so a new pass begins.
    pub fn accept_sync(&mut self, node: NodeIndex, current: &View) {
        assert!(!self.is_optional(node), "each source causes at most one pass");
        self.make_optional(node);
        self.pass += 1;
        for (member, source) in self.before.roster().members().iter().zip(&mut self.sources) {
            if *source == Source::Copied && current.is_on_ring(member) {
                *source = Source::Missing;
            }
        }
    }

    /// The sources of each range that this boot of `me` has not finished copying.
    pub fn incomplete_ranges(
        &self,
        me: NodeKey,
        boot: Boot,
        replication: Replication,
    ) -> impl Iterator<Item = Holders> {
        let gained = self.points().filter(move |point| self.concerns(me, boot, *point));
        gained.map(move |point| self.holders(point, replication)).filter(|it| it.copied < it.needed)
    }

    /// Whether a range can be completed from the sources that `remains` selects.
    pub fn can_finish(&self, range: &Holders, remains: impl Fn(&NodeIndex) -> bool) -> bool {
        let missing = range.nodes.iter().filter(|node| self.source(**node) == Source::Missing);
        let available = range.copied + missing.clone().filter(|node| remains(node)).count();
        available >= range.needed
            || available > 0 && { missing }.all(|node| remains(node) || self.is_optional(*node))
    }

    /// Whether every acknowledged write that this boot of `me` has yet to copy is also on a replica
    /// that keeps its range.
    pub fn can_be_abandoned(&self, me: NodeKey, boot: Boot, replication: Replication) -> bool {
        let mut gained = self.points().filter(|point| self.concerns(me, boot, *point));
        !self.is_exchange
            && gained.all(|point| {
                let is_uncovered = |node: &&NodeIndex| {
                    let member = self.before.member(**node);
                    self.source(**node) == Source::Missing
                        && !self.is_optional(**node)
                        && !self.after.holds(member.key, member.boot, point)
                };
                let replicas = self.before.ring().replicas(point);
                replicas.iter().filter(is_uncovered).count() < replication.copies_at_least()
            })
    }
}
