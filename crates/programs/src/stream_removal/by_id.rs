//! XDELEX and XACKDEL: remove stream entries by id, and report the outcome for each.

use super::{Stream, ids_in, push_ids};
use crate::deliveries::deliver;
use crate::options::{SYNTAX, at_least, is, word};
use crate::requester::{Requester, Step, Stop, Work};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::DataWriter;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{ProgramCall, ProgramKind, References};
use ringlane_types::values::stream_id::{INVALID_STREAM_ID, StreamId};

/// The outcomes for an id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// The next request of the command.
#[derive(Clone, Copy, Debug)]
enum RemovalStage {
    FindKey,
    ListGroups,
    /// The first stage of each id: XACKDEL acknowledges it.
    Acknowledge,
    /// Looks for the id, or removes it, among the pending entries of the busy group at this index.
    VisitGroup(usize),
    Delete,
}

/// The state of an XDELEX or XACKDEL command.
#[derive(Debug)]
pub(crate) struct Deletion {
    stream: Stream,
    /// The group of XACKDEL.
    group: Option<Vec<u8>>,
    references: References,
    ids: Vec<StreamId>,
    done: usize,
    stage: RemovalStage,
    reply: Vec<u8>,
}

impl Deletion {
    /// `KEY [GROUP] [KEEPREF|DELREF|ACKED] IDS COUNT ID...`, with the options in any order.
    pub(crate) fn new(ProgramCall { kind, mut arguments }: ProgramCall<'_>) -> Step<Self> {
        const NO_COUNT: Stop = Stop::refused("ERR Number of IDs must be a positive integer");
        const WRONG_COUNT: Stop =
            Stop::refused("ERR The `numids` parameter must match the number of arguments");
        let stream = Stream::new(word(&mut arguments)?, KeyEvent::XDel);
        let group = (kind == ProgramKind::XAckDel).then(|| word(&mut arguments)).transpose()?;
        let mut references = None;
        let mut ids = None;
        while let Some(option) = arguments.next() {
            if is(option, "IDS") {
                let count = at_least(&mut arguments, 1, NO_COUNT)?;
                ids = Some(arguments.take(count));
                arguments.nth(count - 1).ok_or(WRONG_COUNT)?;
            } else if references.replace(References::named(option).ok_or(SYNTAX)?).is_some() {
                return Err(SYNTAX);
            }
        }
        let ids: Option<Vec<_>> = ids.ok_or(SYNTAX)?.map(|id| StreamId::parse(id, 0)).collect();
        let ids = ids.ok_or(Stop::refused(INVALID_STREAM_ID))?;
        let references = references.unwrap_or_default();
        let mut reply = Vec::new();
        DataWriter(&mut reply).list(ids.len());
        let stage = if references == References::Keep {
            RemovalStage::Acknowledge
        } else {
            RemovalStage::FindKey
        };
        Ok(Self {
            stream,
            group: group.map(<[u8]>::to_vec),
            references,
            ids,
            done: 0,
            stage,
            reply,
        })
    }

    /// Records the outcome for the current id. Returns the first stage of the next id.
    fn end_id(&mut self, outcome: i64) -> RemovalStage {
        DataWriter(&mut self.reply).integer(outcome);
        self.done += 1;
        RemovalStage::Acknowledge
    }

    fn visit_group(
        &mut self,
        requester: &mut Requester,
        id: StreamId,
        index: usize,
    ) -> Step<RemovalStage> {
        let Some(group) = self.stream.busy_groups.get(index) else {
            return Ok(RemovalStage::Delete);
        };
        if self.references == References::Delete {
            self.stream.acknowledge(requester, group, &[id])?;
            return Ok(RemovalStage::VisitGroup(index + 1));
        }
        let pending = deliver(requester, (&self.stream.key, KeyCommand::XPending), |words| {
            push_ids(words.push(group), &[id, id]);
            words.number(1);
        })?;
        Ok(match ids_in(&pending)?.is_empty() {
            true => RemovalStage::VisitGroup(index + 1),
            false => self.end_id(STILL_REFERENCED),
        })
    }
}

impl Work for Deletion {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let Some(&id) = self.ids.get(self.done) else {
            return Err(Stop::Reply(std::mem::take(&mut self.reply)));
        };
        self.stage = match self.stage {
            RemovalStage::FindKey if requester.exists(&self.stream.key)? => {
                RemovalStage::ListGroups
            }
            RemovalStage::FindKey => RemovalStage::Acknowledge,
            RemovalStage::ListGroups => {
                self.stream.list_groups(requester)?;
                RemovalStage::Acknowledge
            }
            RemovalStage::Acknowledge => match &self.group {
                Some(group) if self.stream.acknowledge(requester, group, &[id])? == 0 => {
                    self.end_id(NOT_FOUND)
                }
                _ if self.references == References::Respect && id > self.stream.read_by_all => {
                    self.end_id(STILL_REFERENCED)
                }
                _ => RemovalStage::VisitGroup(0),
            },
            RemovalStage::VisitGroup(index) => self.visit_group(requester, id, index)?,
            RemovalStage::Delete => {
                let count =
                    self.stream.remove(requester, KeyCommand::XDel, |it| push_ids(it, &[id]))?;
                // An id that XACKDEL has acknowledged counts as deleted, even if its entry was gone.
                self.end_id(if count > 0 || self.group.is_some() { DELETED } else { NOT_FOUND })
            }
        };
        Ok(())
    }
}
