//! The roster: the agreed list of the cluster's members in one epoch, which determines their points
//! on the ring.
//!
//! Liveness changes by the second and every node sees it differently, but key placement must be
//! stable and the same everywhere. An unresponsive node therefore stays a member, and membership
//! changes only by decisions that the members take one after the other (see
//! [`roster_consensus`](super::roster_consensus)). Each decision creates a new roster, numbered by
//! its epoch and chained to its parent by a digest. A node that was absent follows the chain; a
//! node whose roster is not in the chain belongs to another history.

use core::net::SocketAddr;
use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{VERSION, VERSION_MAX, VERSION_MIN, has_groups};
use ringlane_cluster_types::quorum::{AgreedQuorums, Replication};
use ringlane_cluster_types::version::TieBreaker;
use ringlane_ring::{
    ArcIndex, Arcs, NODE_ID_BYTES_MAX, NODES_MAX, Ring, RingError, RingNode, RingParameters,
    ZONE_BYTES_MAX,
};
use ringlane_types::wire::{CodecError, Reader, Writer};

mod group_term;
mod member_data;
#[cfg(test)]
pub(super) mod tests;

pub use group_term::{GroupTerm, SourceEnd};
pub use member_data::MemberData;

/// No cluster takes this many decisions; a roster that claims to be later is not followed.
const EPOCH_MAX: u64 = 1 << 48;
/// Set in the encoded `next_slot` if a link version follows. Version 17 has no such field.
const HAS_LINK_VERSION: u16 = 1 << 15;
/// Set there if the roster ends with groups, as only that of a cluster with the replicated log does.
const HAS_GROUPS: u16 = 1 << 14;

const _: () = {
    assert!(TieBreaker::SLOTS <= HAS_GROUPS, "no slot has those bits");
    assert!(NODES_MAX <= TieBreaker::SLOTS as usize, "each member has a slot of its own");
    assert!(NODES_MAX <= u16::MAX as usize, "members are counted in 16 bits");
    assert!(NODE_ID_BYTES_MAX <= u8::MAX as usize, "an id stands behind one byte of length");
    assert!(ringlane_ring::WEIGHT_MAX <= u16::MAX as u32, "a weight is sent in 16 bits");
};

/// A node in the roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterMember {
    /// The node's id.
    pub id: Arc<str>,
    /// The id's key.
    pub key: NodeKey,
    /// Its boot, one start of its process. Another boot is another replica.
    pub boot: Boot,
    /// Its weight on the ring; 0 while it is replaced.
    pub weight: u32,
    /// Its zone; empty for none.
    pub zone: Box<str>,
    /// Its [rank](RingNode::rank) among replicas.
    pub rank: u64,
    /// Its slot, unique in this roster: the tie-break of its versions.
    pub slot: u16,
    /// Its gossip address.
    pub gossip: SocketAddr,
    /// Its address for connections of other nodes.
    pub link: SocketAddr,
    /// The state of the member's data when this boot was added.
    pub data: MemberData,
}

impl RosterMember {
    /// A member of weight 1, without zone and rank, that has one address for gossip and links.
    pub fn new(id: &str, boot: Boot, address: SocketAddr) -> Self {
        let (key, zone, gossip, link) = (NodeKey::of(id), Box::default(), address, address);
        let data = MemberData::Volatile;
        Self { id: id.into(), key, boot, weight: 1, zone, rank: 0, slot: 0, gossip, link, data }
    }

    /// Whether other nodes hold the member's keys until it returns.
    pub fn is_replaced(&self) -> bool {
        self.weight == 0
    }
}

/// A requested change of the roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RosterChange {
    /// Add this node with this boot, weight and address; the slot is ignored.
    Add(RosterMember),
    /// Let others hold the keys of this node, if it still has this boot. It stays a member, with its
    /// vote, and takes its keys back by requesting to be added with its weight.
    Replace {
        /// The node.
        key: NodeKey,
        /// The node's incarnation.
        boot: Boot,
    },
    /// Remove this node, if it still has this boot.
    Remove {
        /// The node.
        key: NodeKey,
        /// The node's incarnation.
        boot: Boot,
    },
    /// Use these quorums, unless another change has already taken their number.
    Quorums(AgreedQuorums),
    /// Raise the link version, unless the members have changed.
    Upgrade {
        /// The epoch whose members all speak `version`.
        epoch: u64,
        /// The new link version.
        version: u16,
    },
    /// Begin or settle terms of the replicated log. They are void under any other roster, unless they are
    /// carried over to it.
    Terms {
        /// The digest of the roster that the terms were derived from.
        parent: u64,
        /// They replace the groups that have their arcs, which splits or merges those if the arcs differ.
        groups: Vec<GroupTerm>,
    },
}

/// The members in one epoch. An immutable value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// Number of decisions since the cluster was bootstrapped.
    pub epoch: u64,
    /// Digest of the previous roster; a random number for the first.
    pub parent: u64,
    /// The cluster id: a random number of the first bootstrap, which is stored with the data.
    pub lineage: u64,
    /// The quorums in effect.
    pub quorums: AgreedQuorums,
    link_version: u16,
    /// In the order of their arcs.
    groups: Vec<GroupTerm>,
    /// The first slot to try for the next member.
    next_slot: u16,
    /// Sorted by id.
    members: Vec<RosterMember>,
    digest: u64,
}

impl Roster {
    /// The first roster of a new cluster, with this one node.
    pub fn initial(founder: RosterMember, random: u64) -> Self {
        assert!(founder.key == NodeKey::of(&founder.id), "a member is known by its id");
        let members = vec![RosterMember { slot: 0, ..founder }];
        let quorums = AgreedQuorums::default();
        let (parent, lineage) = (random, random);
        let link_version = VERSION;
        Self {
            epoch: 1,
            parent,
            lineage,
            quorums,
            link_version,
            groups: Vec::new(),
            next_slot: 1,
            members,
            digest: 0,
        }
        .with_digest()
    }

    /// The same roster for members that speak only `link_version`.
    #[must_use]
    pub fn at_link_version(self, link_version: u16) -> Self {
        assert!((VERSION_MIN..=VERSION_MAX).contains(&link_version));
        Self { link_version, ..self }.with_digest()
    }

    /// The link version that all members speak. No later roster has a lower one.
    #[inline]
    pub fn link_version(&self) -> u16 {
        self.link_version
    }

    /// Whether the cluster runs several groups, or is about to begin their first terms.
    pub fn spreads_log(&self) -> bool {
        has_groups(self.link_version)
    }

    /// The quorums in effect for nodes that were started with the `configured` ones.
    pub fn replication(&self, configured: Replication) -> Replication {
        configured.as_agreed(self.quorums).at_link_version(self.link_version)
    }

    /// The groups of the replicated log, if the cluster runs one.
    pub fn groups(&self) -> &[GroupTerm] {
        &self.groups
    }

    /// The group that has exactly these `arcs`.
    pub fn group(&self, arcs: &Arcs) -> Option<&GroupTerm> {
        Some(&self.groups[self.place_of_group(arcs)?])
    }

    /// Its position among the groups.
    pub fn place_of_group(&self, arcs: &Arcs) -> Option<usize> {
        self.groups.binary_search_by(|group| group.arcs.cmp(arcs)).ok()
    }

    /// The latest term of the replicated log, if all keys form one group.
    pub fn term(&self) -> Option<&GroupTerm> {
        self.groups.first().filter(|group| group.arcs.is_whole())
    }

    /// Whether `node` is a member or a former member of any group.
    pub fn has_replica_on(&self, node: NodeKey) -> bool {
        self.groups.iter().any(|group| group.term.nodes().contains(&node.into()))
    }

    /// Creates the first roster after a full restart of the cluster of this `lineage`, which
    /// `founder` bootstraps together with `others`.
    pub(crate) fn restarted_cluster(
        founder: RosterMember,
        others: Vec<RosterMember>,
        lineage: u64,
        random: u64,
    ) -> Self {
        let alone = Self::initial(founder, random);
        let additions: Vec<_> = others.into_iter().map(RosterChange::Add).collect();
        let all = alone.with(&additions).unwrap_or(alone);
        Self { epoch: 1, parent: random, lineage, ..all }.with_digest()
    }

    /// The members with restored data that this roster adds to `before`.
    pub(crate) fn restored_after<'r>(
        &'r self,
        before: Option<&'r Self>,
    ) -> impl Iterator<Item = &'r RosterMember> {
        self.members.iter().filter(move |member| {
            matches!(member.data, MemberData::Restored(_))
                && before.map_or(self.epoch == 1, |before| !before.has(member.key, member.boot))
        })
    }

    /// Whether this is the first roster of a cluster that one node bootstrapped without data.
    pub(crate) fn is_initial(&self) -> bool {
        self.epoch == 1 && self.restored_after(None).next().is_none()
    }

    /// The members, sorted by id.
    pub fn members(&self) -> &[RosterMember] {
        &self.members
    }

    /// A number that differs between rosters that differ in anything, including their history.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The member of the node with this key.
    pub fn member(&self, key: NodeKey) -> Option<&RosterMember> {
        self.members.iter().find(|member| member.key == key)
    }

    /// Whether this boot of the node is a member.
    pub fn has(&self, key: NodeKey, boot: Boot) -> bool {
        self.member(key).is_some_and(|member| member.boot == boot)
    }

    /// Whether both have several groups, and nothing else sets them apart.
    pub fn differs_only_in_groups(&self, other: &Self) -> bool {
        self.groups.len().min(other.groups.len()) > 1
            && (self.lineage, &self.members, self.quorums)
                == (other.lineage, &other.members, other.quorums)
    }

    /// Those `terms` that would have been derived from this roster just as from an `earlier` one, because only
    /// other groups have changed. Without them, a slow node would get no term while faster ones keep changing theirs.
    pub(crate) fn carry_over(&self, terms: &[GroupTerm], earlier: &Self) -> RosterChange {
        let changed = earlier.groups.iter().filter(|it| it.place_in(&self.groups).is_none());
        let changed = ArcIndex::new(changed.map(|it| &it.arcs));
        let are_alike = self.differs_only_in_groups(earlier);
        let holds = |it: &&GroupTerm| are_alike && changed.overlapping(&it.arcs).next().is_none();
        let groups = terms.iter().filter(holds).cloned().collect();
        RosterChange::Terms { parent: self.digest, groups }
    }

    /// Whether this roster is a direct successor of `parent`.
    pub(crate) fn continues(&self, parent: &Self) -> bool {
        self.parent == parent.digest && parent.epoch.checked_add(1) == Some(self.epoch)
    }

    /// Whether `change` is settled: in effect, overtaken by a later boot, or impossible.
    pub(crate) fn satisfies(&self, change: &RosterChange) -> bool {
        match change {
            RosterChange::Add(wanted) => match self.member(wanted.key) {
                Some(member) if member.id != wanted.id => true,
                Some(member) => {
                    let (slot, data) = (member.slot, member.data);
                    member.boot > wanted.boot
                        || *member == RosterMember { slot, data, ..wanted.clone() }
                }
                None => self.members.len() >= NODES_MAX,
            },
            RosterChange::Replace { key, boot } => {
                !self.has(*key, *boot) || !self.others_hold_keys(*key) || self.is_replaced(*key)
            }
            RosterChange::Terms { parent, groups } => {
                self.digest != *parent || groups.iter().all(|it| self.group(&it.arcs) == Some(it))
            }
            RosterChange::Quorums(wanted) => self.quorums.number >= wanted.number,
            RosterChange::Upgrade { epoch, version } => {
                self.epoch != *epoch || self.link_version >= *version
            }
            RosterChange::Remove { key, boot } => {
                !self.has(*key, *boot) || !self.others_hold_keys(*key)
            }
        }
    }

    /// Whether a member other than `node` is on the ring.
    fn others_hold_keys(&self, node: NodeKey) -> bool {
        self.members.iter().any(|member| member.key != node && !member.is_replaced())
    }

    fn is_replaced(&self, node: NodeKey) -> bool {
        self.member(node).is_some_and(RosterMember::is_replaced)
    }

    /// The next roster, with `changes` applied; `None` if they change nothing.
    pub fn with<'c>(&self, changes: impl IntoIterator<Item = &'c RosterChange>) -> Option<Self> {
        let mut next = self.clone();
        for change in changes {
            if next.satisfies(change) {
                continue;
            }
            match change {
                RosterChange::Add(wanted) => {
                    let old = next.members.iter().position(|member| member.key == wanted.key);
                    let former = old.map(|at| next.members.remove(at));
                    let (slot, data) = match former {
                        Some(member) if member.boot == wanted.boot => (member.slot, member.data),
                        _ => (next.allocate_slot(), wanted.data),
                    };
                    let place = next.members.partition_point(|member| member.id < wanted.id);
                    next.members.insert(place, RosterMember { slot, data, ..wanted.clone() });
                }
                RosterChange::Replace { key, .. } => {
                    let mut members = next.members.iter_mut();
                    let replaced = members.find(|member| member.key == *key);
                    replaced.expect("not settled, so a member").weight = 0;
                }
                RosterChange::Terms { groups, .. } => {
                    if let Some(groups) = GroupTerm::succeed(&next.groups, &self.groups, groups) {
                        next.groups = groups;
                    }
                }
                RosterChange::Quorums(wanted) => next.quorums = *wanted,
                RosterChange::Upgrade { version, .. } => next.link_version = *version,
                RosterChange::Remove { key, .. } => {
                    next.members.retain(|member| member.key != *key)
                }
            }
        }
        if next.members != self.members {
            // A new member may speak only the current version.
            next.link_version = self.link_version;
        } else if next.quorums == self.quorums
            && next.link_version == self.link_version
            && next.groups == self.groups
        {
            return None;
        }
        next.epoch = self.epoch + 1;
        next.parent = self.digest;
        let next = next.with_digest();
        assert!(next.continues(self) && next.digest != self.digest);
        assert!(next.is_well_formed(), "what this node proposes others can read");
        Some(next)
    }

    /// Whether the members are sorted by id, differ in key and slot, and include at least one with
    /// points on the ring.
    fn is_well_formed(&self) -> bool {
        let sorted = self.members.windows(2).all(|pair| pair[0].id < pair[1].id);
        let mut slots: Vec<u16> = self.members.iter().map(|member| member.slot).collect();
        let mut keys: Vec<NodeKey> = self.members.iter().map(|member| member.key).collect();
        slots.sort_unstable();
        keys.sort_unstable();
        let distinct = slots.windows(2).all(|pair| pair[0] < pair[1])
            && keys.windows(2).all(|pair| pair[0] < pair[1]);
        let counted = self.members.len() <= NODES_MAX;
        let places_keys = self.members.iter().any(|member| !member.is_replaced());
        let is_grouped = self.groups.is_empty() || GroupTerm::cover_the_ring(&self.groups);
        counted
            && places_keys
            && is_grouped
            && sorted
            && distinct
            && self.next_slot < TieBreaker::SLOTS
    }

    /// The ring on which the members have their points.
    pub fn ring(&self, parameters: RingParameters) -> Result<Ring, RingError> {
        let node = |member: &RosterMember| RingNode {
            zone: member.zone.clone(),
            rank: member.rank,
            ..RingNode::new(&*member.id, member.weight)
        };
        Ring::new(self.epoch, parameters, self.members.iter().map(node))
    }

    /// Decides which of two histories of one cluster wins when they meet: the longer history, then
    /// the larger roster. The nodes of the losing history rejoin.
    ///
    /// Of two bootstraps from old data that name the same node, the smaller roster wins: the larger
    /// has not reached that node, and so has never been able to serve requests.
    ///
    /// Before both rules, the history with the later boots wins: a majority that restarts counts
    /// epochs from 1 again, while a minority that is cut off keeps its old roster.
    pub fn supersedes(&self, other: &Roster) -> bool {
        // Both sides must apply the same rule, and version 17 lacks this one.
        if self.lineage == other.lineage && self.link_version.max(other.link_version) > VERSION_MIN
        {
            let compare = |it: &RosterMember| Some(it.boot.cmp(&other.member(it.key)?.boot) as i32);
            let lead: i32 = self.members.iter().filter_map(compare).sum();
            if lead != 0 {
                return lead > 0;
            }
            // Without a common member, the terms show which history has had a majority last.
            let last_term = |roster: &Roster| roster.groups.iter().map(|it| it.term.number).max();
            if let Some((own, theirs)) = last_term(self).zip(last_term(other))
                && own != theirs
                && self.members.iter().all(|it| other.member(it.key).is_none())
            {
                return own > theirs;
            }
        }
        let names = |it: &RosterMember| other.restored_after(None).any(|their| their.key == it.key);
        if self.members.len() != other.members.len() && self.restored_after(None).any(names) {
            return self.members.len() < other.members.len();
        }
        let rank = |roster: &Roster| (roster.epoch, roster.members.len(), roster.digest);
        rank(self) > rank(other)
    }

    /// The least recently used free slot.
    fn allocate_slot(&mut self) -> u16 {
        let slots = (0..TieBreaker::SLOTS).map(|step| (self.next_slot + step) % TieBreaker::SLOTS);
        let slot = slots
            .into_iter()
            .find(|slot| self.members.iter().all(|member| member.slot != *slot))
            .expect("no more members than slots");
        self.next_slot = (slot + 1) % TieBreaker::SLOTS;
        assert!(slot < TieBreaker::SLOTS && self.next_slot != slot, "it is not used again soon");
        slot
    }

    fn with_digest(mut self) -> Self {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        self.digest = xxh3_64(&bytes);
        self
    }

    /// Appends the roster to a message.
    pub fn write(&self, out: &mut impl Writer) {
        self.write_after(None, out);
    }

    /// Like `write`, but encodes a member that is also in `former` as its position there, from 1.
    pub(crate) fn write_after(&self, former: Option<&Self>, out: &mut impl Writer) {
        out.put_u64(self.epoch);
        out.put_u64(self.parent);
        let slot_field = self.next_slot | if self.groups.is_empty() { 0 } else { HAS_GROUPS };
        if self.link_version == VERSION_MIN {
            out.put_u16(slot_field);
        } else {
            out.put_u16(slot_field | HAS_LINK_VERSION);
            out.put_u16(self.link_version);
        }
        out.put_u16(self.members.len() as u16);
        for member in &self.members {
            let Some(Self { members: known, .. }) = former else {
                member.write(out);
                continue;
            };
            match known.binary_search_by(|known| known.id.cmp(&member.id)) {
                Ok(at) if known[at] == *member => out.put_u16(at as u16 + 1),
                _ => {
                    out.put_u16(0);
                    member.write(out);
                }
            }
        }
        self.quorums.write_to(out);
        out.put_u64(self.lineage);
        if !self.groups.is_empty() {
            GroupTerm::write_list(&self.groups, former.map_or(&[], Self::groups), out);
        }
    }

    /// Decodes a roster from a message; rejects rosters that cannot have been decided.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Self::read_after(None, reader)
    }

    /// Decodes what [`Roster::write_after`] has written.
    pub(crate) fn read_after(
        former: Option<&Self>,
        reader: &mut Reader<'_>,
    ) -> Result<Self, CodecError> {
        let (epoch, parent) = (reader.u64()?, reader.u64()?);
        let slot_field = reader.u16()?;
        let link_version = match slot_field & HAS_LINK_VERSION {
            0 => VERSION_MIN,
            _ => read_raised_version(reader)?,
        };
        let (next_slot, count) = (slot_field & !(HAS_LINK_VERSION | HAS_GROUPS), reader.u16()?);
        if next_slot >= TieBreaker::SLOTS || !(1..=NODES_MAX).contains(&(count as usize)) {
            return Err(CodecError::Unknown);
        }
        if !(1..=EPOCH_MAX).contains(&epoch) {
            return Err(CodecError::Unknown);
        }
        let member = |_| {
            let Some(former) = former else { return RosterMember::read(reader) };
            match usize::from(reader.u16()?).checked_sub(1) {
                Some(at) => former.members.get(at).cloned().ok_or(CodecError::Unknown),
                None => RosterMember::read(reader),
            }
        };
        let members = (0..count).map(member).collect::<Result<Vec<_>, _>>()?;
        let (quorums, lineage) = (AgreedQuorums::read_from(reader)?, reader.u64()?);
        let groups = if slot_field & HAS_GROUPS == 0 {
            Vec::new()
        } else {
            GroupTerm::read_list(former.map_or(&[], Self::groups), reader)?
        };
        let roster = Self {
            epoch,
            parent,
            lineage,
            quorums,
            link_version,
            groups,
            next_slot,
            members,
            digest: 0,
        }
        .with_digest();
        if roster.is_well_formed() { Ok(roster) } else { Err(CodecError::Unknown) }
    }
}

/// Reads a supported link version above the lowest.
fn read_raised_version(reader: &mut Reader<'_>) -> Result<u16, CodecError> {
    let version = reader.u16()?;
    (VERSION_MIN + 1..=VERSION_MAX).contains(&version).then_some(version).ok_or(CodecError::Unknown)
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "roster {}: ", self.epoch)?;
        for (at, member) in self.members.iter().enumerate() {
            let separator = if at == 0 { "" } else { ", " };
            let replaced = if member.is_replaced() { " (replaced until it returns)" } else { "" };
            write!(f, "{separator}{}{replaced}", member.id)?;
        }
        match self.term().and_then(|it| self.member(it.term.leader.into())) {
            Some(leader) => write!(f, "; led by {}", leader.id),
            None if self.groups.len() > 1 => write!(f, "; {} groups", self.groups.len()),
            None => Ok(()),
        }
    }
}

impl RosterMember {
    pub(crate) fn write(&self, out: &mut impl Writer) {
        out.put_short(self.id.as_bytes());
        out.put_u64(self.boot.0);
        out.put_u16(self.weight as u16);
        out.put_u16(self.slot);
        out.put_address(self.gossip);
        out.put_address(self.link);
        out.put_short(self.zone.as_bytes());
        out.put_u64(self.rank);
        self.data.write(out);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let id = reader.text()?;
        let (boot, weight, slot) = (Boot(reader.u64()?), reader.u16()? as u32, reader.u16()?);
        let (gossip, link) = (reader.address()?, reader.address()?);
        let zone = std::str::from_utf8(reader.short()?).or(Err(CodecError::Unknown))?;
        let (rank, data) = (reader.u64()?, MemberData::read(reader)?);
        let are_short = id.len() <= NODE_ID_BYTES_MAX && zone.len() <= ZONE_BYTES_MAX;
        if !are_short || weight > ringlane_ring::WEIGHT_MAX || slot >= TieBreaker::SLOTS {
            return Err(CodecError::Unknown);
        }
        Ok(Self {
            weight,
            zone: zone.into(),
            rank,
            slot,
            link,
            data,
            ..Self::new(id, boot, gossip)
        })
    }
}

impl RosterChange {
    /// Appends the change to a message.
    pub fn write(&self, out: &mut impl Writer) {
        match self {
            RosterChange::Add(member) => {
                out.put_u8(1);
                member.write(out);
            }
            RosterChange::Remove { key, boot } => {
                out.put_u8(2);
                out.put_u64(key.0);
                out.put_u64(boot.0);
            }
            RosterChange::Upgrade { epoch, version } => {
                out.put_u8(5);
                out.put_u64(*epoch);
                out.put_u16(*version);
            }
            RosterChange::Terms { parent, groups } => {
                out.put_u8(6);
                out.put_u64(*parent);
                GroupTerm::write_list(groups, &[], out);
            }
            RosterChange::Quorums(quorums) => {
                out.put_u8(4);
                quorums.write_to(out);
            }
            RosterChange::Replace { key, boot } => {
                out.put_u8(3);
                out.put_u64(key.0);
                out.put_u64(boot.0);
            }
        }
    }

    /// Decodes a change from a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        match reader.u8()? {
            1 => match RosterMember::read(reader)? {
                // A node never requests its own replacement; other members do.
                member if member.is_replaced() => Err(CodecError::Unknown),
                member => Ok(RosterChange::Add(member)),
            },
            2 => {
                Ok(RosterChange::Remove { key: NodeKey(reader.u64()?), boot: Boot(reader.u64()?) })
            }
            3 => {
                Ok(RosterChange::Replace { key: NodeKey(reader.u64()?), boot: Boot(reader.u64()?) })
            }
            4 => AgreedQuorums::read_from(reader).map(RosterChange::Quorums),
            5 => Ok(RosterChange::Upgrade {
                epoch: reader.u64()?,
                version: read_raised_version(reader)?,
            }),
            6 => Ok(RosterChange::Terms {
                parent: reader.u64()?,
                groups: GroupTerm::read_list(&[], reader)?,
            }),
            _ => Err(CodecError::Unknown),
        }
    }
}
