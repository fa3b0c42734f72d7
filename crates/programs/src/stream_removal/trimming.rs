//! XADD and XTRIM with `DELREF` or `ACKED`: trim a stream in batches of its oldest entries.
//!
//! Entries at the front of the stream are removed with XTRIM. Those behind an entry that has to stay
//! are removed with XDEL, which also raises the stream's `max-deleted-entry-id`.

use super::{Stream, ids_in, push_ids};
use crate::deliveries::deliver;
use crate::options::{SYNTAX, word};
use crate::requester::{BATCH, BATCH_BYTES, Reply, Requester, Step, Stop, Words, Work};
use ringlane_collections::{Kept, Trim};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{EventOverride, ProgramCall, ProgramKind, References};
use ringlane_types::request::ReplyLimit;
use ringlane_types::values::stream_id::StreamId;

/// The next request of the command.
#[derive(Clone, Copy, Debug)]
enum TrimStage {
    Add,
    Measure,
    ListGroups,
    /// Reads the ids of the next batch.
    Read,
    /// Compares the batch, from this id on, with the pending entries of the busy group at this index.
    VisitGroup(usize, StreamId),
    RemoveFront,
    RemoveRest,
    Reply,
}

/// The state of an XADD or XTRIM command.
#[derive(Debug)]
pub(crate) struct Trimming {
    stream: Stream,
    references: References,
    trim: Trim,
    /// The id, fields and values of XADD, and then its reply.
    entry: Vec<u8>,
    added: Option<Vec<u8>>,
    stage: TrimStage,
    /// The length of the stream before the trim.
    length: usize,
    /// The most entries to remove, and the entries that have been removed or have to stay.
    wanted: usize,
    removed: usize,
    spared: usize,
    /// The first and the last id that are still to be read; `None` at the end.
    unread: Option<(StreamId, StreamId)>,
    /// Maximum elements of a read; fewer if they are long.
    width: usize,
    /// The ids of the batch that can be removed, and the least id that has to stay.
    batch: Vec<StreamId>,
    first_spared: Option<StreamId>,
}

impl Trimming {
    pub(crate) fn new(ProgramCall { kind, mut arguments }: ProgramCall<'_>) -> Step<Self> {
        let stream = Stream::new(word(&mut arguments)?, KeyEvent::XTrim);
        let option = References::split(arguments).filter(|(it, _)| *it != References::Keep);
        let (references, parts) = option.ok_or(SYNTAX)?;
        let plain = parts.concat();
        let adds = kind == ProgramKind::XAdd;
        let mut rest = Arguments(&plain);
        let trim = Trim::read(&mut rest).map_err(Stop::refused)?;
        if !adds && (trim.kept.is_none() || trim.only_if_there || !rest.0.is_empty()) {
            return Err(SYNTAX);
        }
        Ok(Self {
            stream,
            references,
            trim,
            entry: rest.0.to_vec(),
            added: None,
            stage: if adds { TrimStage::Add } else { TrimStage::Measure },
            length: 0,
            wanted: 0,
            removed: 0,
            spared: 0,
            unread: None,
            width: BATCH,
            batch: Vec::new(),
            first_spared: None,
        })
    }

    fn add(&mut self, requester: &mut Requester) -> Step<TrimStage> {
        self.added = Some(deliver(requester, (&self.stream.key, KeyCommand::XAdd), |words| {
            if self.trim.only_if_there {
                words.push("NOMKSTREAM");
            }
            Arguments(&self.entry).for_each(|word| _ = words.push(word));
        })?);
        requester.has_changed = true;
        requester.completes_change = true;
        Ok(TrimStage::Measure)
    }

    fn measure(&mut self, requester: &mut Requester) -> Step<TrimStage> {
        let Some(kept) = self.trim.kept else { return Ok(TrimStage::Reply) };
        self.length = requester.call(&self.stream.key, KeyCommand::XLen, &[])?.count()?;
        let (excess, last) = match kept {
            Kept::Newest(count) => (self.length.saturating_sub(count), Some(StreamId::MAX)),
            Kept::From(first) => (self.length, first.0.checked_sub(1).map(StreamId)),
        };
        self.wanted = excess.min(self.trim.removed_max());
        self.unread = last.map(|last| (StreamId(0), last));
        Ok(if self.wanted == 0 { TrimStage::Reply } else { TrimStage::ListGroups })
    }

    /// Requests `count` elements that begin with an id. `None` if fewer have to be requested.
    fn read_ids(
        &self,
        requester: &mut Requester,
        function: KeyCommand,
        count: usize,
        write: impl FnOnce(&mut Words<'_>),
    ) -> Step<Option<Vec<StreamId>>> {
        let limit = match count {
            1 => requester.reply_limit(),
            _ => ReplyLimit::of(BATCH_BYTES.min(requester.context.capacity / 2)),
        };
        let write = |words: &mut Words<'_>| {
            write(words);
            words.number(count);
        };
        let key = &self.stream.key;
        match requester.call_within(key, function, limit, EventOverride::AsUsual, write) {
            // A reply above the maximum size is an error. Any other error recurs with one element.
            Ok(Reply::TooLarge) | Err(Stop::Failed(_)) if count > 1 => Ok(None),
            reply => {
                let ids = ids_in(&reply?.data()?)?;
                requester.work += ids.len();
                Ok(Some(ids))
            }
        }
    }

    fn read(&mut self, requester: &mut Requester) -> Step<TrimStage> {
        let left = self.wanted - self.removed;
        let Some((first, mut last)) = self.unread.filter(|_| left > 0) else {
            return Ok(TrimStage::Reply);
        };
        if self.references == References::Respect {
            last = last.min(self.stream.read_by_all);
        }
        // The batches grow with the entries that have to stay.
        let count = self.width.min(left + self.spared);
        let ids = self.read_ids(requester, KeyCommand::XRange, count, |words| {
            push_ids(words, &[first, last]);
            words.push("COUNT");
        })?;
        let Some(ids) = ids else {
            self.width = count / 2;
            return Ok(TrimStage::Read);
        };
        let next = ids.last().filter(|_| ids.len() == count).and_then(|id| id.next());
        self.unread = next.map(|next| (next, last));
        self.batch = ids;
        Ok(TrimStage::VisitGroup(0, StreamId(0)))
    }

    fn visit_group(
        &mut self,
        requester: &mut Requester,
        index: usize,
        from: StreamId,
    ) -> Step<TrimStage> {
        let next_group = TrimStage::VisitGroup(index + 1, StreamId(0));
        let (Some(group), Some(&last)) = (self.stream.busy_groups.get(index), self.batch.last())
        else {
            self.batch.truncate(self.wanted - self.removed);
            return Ok(TrimStage::RemoveFront);
        };
        if self.references == References::Delete {
            self.stream.acknowledge(requester, group, &self.batch)?;
            return Ok(next_group);
        }
        let millis = requester.context.now.as_millis() as usize;
        let count = self.width;
        let pending = self.read_ids(requester, KeyCommand::XPending, count, |words| {
            push_ids(words.number(millis).push(group), &[from.max(self.batch[0]), last]);
        })?;
        let Some(pending) = pending else {
            self.width = count / 2;
            return Ok(self.stage);
        };
        for id in self.batch.extract_if(.., |id| pending.binary_search(id).is_ok()) {
            self.first_spared = Some(self.first_spared.map_or(id, |first| first.min(id)));
            self.spared += 1;
        }
        // Ids of deleted entries can be pending too, so there may be more than the batch has.
        let next = pending.last().filter(|_| pending.len() == count).and_then(|id| id.next());
        Ok(next
            .filter(|next| *next <= last)
            .map_or(next_group, |it| TrimStage::VisitGroup(index, it)))
    }

    fn remove_front(&mut self, requester: &mut Requester) -> Step<TrimStage> {
        let count = self.batch.partition_point(|id| self.first_spared.is_none_or(|it| *id < it));
        if count > 0 {
            let kept = self.length.saturating_sub(self.removed + count);
            let write = |words: &mut Words<'_>| _ = words.push("MAXLEN").number(kept);
            self.stream.remove(requester, KeyCommand::XTrim, write)?;
            self.removed += self.batch.drain(..count).len();
        }
        Ok(TrimStage::RemoveRest)
    }

    fn remove_rest(&mut self, requester: &mut Requester) -> Step<TrimStage> {
        if !self.batch.is_empty() {
            self.stream.remove(requester, KeyCommand::XDel, |it| push_ids(it, &self.batch))?;
            self.removed += self.batch.len();
        }
        Ok(TrimStage::Read)
    }
}

impl Work for Trimming {
    fn step(&mut self, requester: &mut Requester) -> Step {
        self.stage = match self.stage {
            TrimStage::Add => self.add(requester)?,
            TrimStage::Measure => self.measure(requester)?,
            TrimStage::ListGroups => {
                self.stream.list_groups(requester).map(|()| TrimStage::Read)?
            }
            TrimStage::Read => self.read(requester)?,
            TrimStage::VisitGroup(index, from) => self.visit_group(requester, index, from)?,
            TrimStage::RemoveFront => self.remove_front(requester)?,
            TrimStage::RemoveRest => self.remove_rest(requester)?,
            TrimStage::Reply => {
                return Err(self.added.take().map_or(Stop::count(self.removed), Stop::Reply));
            }
        };
        Ok(())
    }
}
