//! The subscriber's side of a session: finds where its log and the source's agree, and stores what follows.
//!
//! A follower subscribes to its leader, and a new leader to the replica with the most advanced log.
//! A replica with entries that the source lacks, usually the former leader, has already applied
//! them. It takes them back by copying the keys that they have changed.
//!
//! A message that does not continue the session is ignored. It is a duplicate, or follows a loss,
//! after which the link's failure begins a new session.

use super::effects::{Effects, NotStored};
use super::local_log::LocalLog;
use super::message::{Body, CopyScope, Message};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;

/// A session at its subscriber.
#[derive(Debug)]
pub(crate) struct Intake {
    source: NodeId,
    term: u64,
    session: u64,
    stage: IntakeStage,
    /// The keys of the entries that the source may lack.
    keys: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IntakeStage {
    Requested { from: Option<Position> },
    Copying { parts: u64 },
    Following,
}

impl Intake {
    /// Subscribes to `source` in `term`. With `limit`, the logs can agree only up to there.
    pub(crate) fn begin(
        source: NodeId,
        term: u64,
        session: u64,
        limit: Option<Position>,
        log: &LocalLog,
        effects: &mut impl Effects,
    ) -> Self {
        let held = log.progress().data;
        let backlog = log.backlog();
        let mut keys = Vec::new();
        let from = held.and_then(|end| backlog.last_within(limit.unwrap_or(end))).filter(|from| {
            let mut lost = (from.index + 1..).map_while(|index| backlog.get(index));
            lost.all(|(_, records)| effects.add_keys(records, &mut keys))
        });
        let keys = if from.is_some() { keys } else { Vec::new() };
        let body = Body::Subscribe { session, held, from, keys: &keys };
        effects.send(source, &Message { term, body });
        Self { source, term, session, stage: IntakeStage::Requested { from }, keys }
    }

    pub(crate) fn source(&self) -> NodeId {
        self.source
    }

    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    /// Whether a message of `from` belongs to this session.
    pub(crate) fn is_of(&self, from: NodeId, session: u64) -> bool {
        (from, session) == (self.source, self.session)
    }

    /// Whether the source has yet to accept the subscription.
    pub(crate) fn is_requested(&self) -> bool {
        matches!(self.stage, IntakeStage::Requested { .. })
    }

    /// Handles an acceptance, an entry or a part of this session.
    pub(crate) fn take(
        &mut self,
        body: Body<'_>,
        log: &mut LocalLog,
        effects: &mut impl Effects,
    ) -> Result<(), NotStored> {
        let own = log.end();
        match (body, self.stage) {
            (Body::Accept { end, copy, .. }, IntakeStage::Requested { from }) => {
                match (copy, from) {
                    (CopyScope::All, _) => log.clear(end, effects),
                    (CopyScope::Keys, Some(from)) => {
                        log.rewind(from, &std::mem::take(&mut self.keys), effects)
                    }
                    (CopyScope::Nothing, Some(from)) if from == own => {}
                    _ => return Ok(()),
                }
                let is_copy = copy != CopyScope::Nothing;
                self.stage = if is_copy {
                    IntakeStage::Copying { parts: 0 }
                } else {
                    IntakeStage::Following
                };
                // Only the leader has entries of its term before its followers do.
                if end.term == self.term {
                    log.set_target(end);
                }
                Ok(())
            }
            (
                Body::Entry { position, records, .. },
                IntakeStage::Copying { .. } | IntakeStage::Following,
            ) if position.index == own.index.wrapping_add(1)
                && (own.term..=self.term).contains(&position.term) =>
            {
                log.append(position.term, records, effects)
            }
            (
                Body::Part { number, index, is_last, records, .. },
                IntakeStage::Copying { parts },
            ) if number == parts && index == own.index => {
                self.stage = if is_last {
                    IntakeStage::Following
                } else {
                    IntakeStage::Copying { parts: parts + 1 }
                };
                log.apply_part(records, is_last, effects)
            }
            _ => Ok(()),
        }
    }
}
