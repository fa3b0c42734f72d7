//! Decides what the keys of the coordinators are worth to the log, when a node first hears that its cluster runs groups.

use crate::checkpoint::{Checkpoint, GroupCheckpoint};
use crate::protocol::Progress;
use crate::succession::migrated_position;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::MemberData;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::term::NodeId;
use ringlane_ring::Arcs;

/// Stands for keys from before the end of the migration.
const UNMIGRATED: Position = Position { term: 1, index: 0 };

/// What a node has observed while its coordinators copy the keys.
pub(crate) struct Origin {
    me: NodeKey,
    boot: Boot,
    /// The digest of the latest roster, if that lists this boot.
    member_of: Option<u64>,
    metadata: Option<RecoveryMetadata>,
    /// Where the log begins, once a roster with groups has listed this boot.
    pub(crate) checkpoint: Option<Checkpoint>,
}

impl Origin {
    pub(crate) fn new(me: NodeKey, boot: Boot) -> Self {
        Self { me, boot, member_of: None, metadata: None, checkpoint: None }
    }

    pub(crate) fn on_notice(&mut self, notice: &ManagerNotice) {
        match (notice, &mut self.checkpoint) {
            (ManagerNotice::FreshnessWatermark(it), Some(checkpoint)) => {
                checkpoint.metadata = Some((**it).clone())
            }
            (ManagerNotice::FreshnessWatermark(it), None) => self.metadata = Some((**it).clone()),
            (ManagerNotice::Restarted { boot, .. }, None) => *self = Self::new(self.me, *boot),
            (ManagerNotice::ViewChanged(view), None) if view.roster().spreads_log() => {
                self.checkpoint = view
                    .roster()
                    .has(self.me, self.boot)
                    .then(|| self.checkpoint_in(view).unwrap_or_default());
            }
            (ManagerNotice::ViewChanged(view), None) => {
                self.member_of = view.roster().has(self.me, self.boot).then(|| view.stamp())
            }
            _ => {}
        }
    }

    /// `None` if the node has no keys of this cluster.
    fn checkpoint_in(&mut self, view: &View) -> Option<Checkpoint> {
        let roster = view.roster();
        let migrated = Some(migrated_position(view.roster()));
        let own = roster.member(self.me).filter(|it| it.boot == self.boot)?;
        let (held, lacking) = if self.member_of == Some(roster.parent) {
            (
                Progress { data: migrated, bound: migrated, fallback: None },
                Progress::NEW.without_keys(),
            )
        } else if matches!(own.data, MemberData::Restored(_)) {
            // It has restarted before its first checkpoint, as the other replicas may have.
            (Progress { fallback: Some(UNMIGRATED), ..Progress::LOST }, Progress::LOST)
        } else {
            return None;
        };
        let mut groups = Vec::from_iter(view.ring().divide(&Arcs::whole()).map(|(nodes, arcs)| {
            let mut holders =
                Vec::from_iter(nodes.iter().map(|it| NodeId::from(view.member(*it).key)));
            holders.sort_unstable();
            GroupCheckpoint {
                arcs,
                progress: if holders.contains(&self.me.into()) { held } else { lacking },
                holders,
            }
        }));
        groups.sort_by_key(|group| group.arcs.first());
        let link_version = roster.link_version();
        let horizon = Default::default();
        let metadata =
            self.metadata.take().map(|it| RecoveryMetadata { link_version, horizon, ..it });
        Some(Checkpoint { lineage: roster.lineage, groups, metadata, ..Checkpoint::default() })
    }
}
