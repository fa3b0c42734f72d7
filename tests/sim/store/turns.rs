//! Drives the real shard of a simulated replica: runs its background work on large collections
//! after an event-loop iteration, writes its changes to the simulated disk, and reloads it after a
//! restart.

use std::cell::RefCell;
use std::rc::Rc;

use ringlane_coordinator::records::Records;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::NextPart;
use ringlane_types::request::{Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

use super::{Kind, SimStore};
use crate::disk::{self, Disk, Saved};
use crate::journal::{Entry, Journal};
use crate::options::Sabotage;

/// Backlogs are worked on in one of so many turns, so that much happens meanwhile.
const WORKS_EVERY: u32 = 6;

/// What it needs for that.
#[derive(Default)]
pub struct Turns {
    count: u32,
    /// If its journal has what the shard itself writes.
    pub(super) disk: Option<Disk>,
    /// How long the journal was after the last turn.
    entries: usize,
    /// For [`Sabotage::RereadParts`]: each ticket with its command, and the parts so far.
    tickets: Vec<(NextPart, KeyCommand, Vec<u8>, usize)>,
}

impl SimStore {
    /// Does the background work of a turn, and writes what it has changed to the disk.
    pub fn end_turn(&mut self, now: Instant) {
        self.end_turn_of_shard(now);
        self.journal.iter_mut().for_each(Journal::end_turn);
    }

    fn end_turn_of_shard(&mut self, now: Instant) {
        let Kind::Shard(shard) = &mut self.kind else { return };
        self.turns.count += 1;
        if shard.has_backlogs() && self.turns.count.is_multiple_of(WORKS_EVERY) {
            shard.advance_backlogs(now);
        }
        if let Some((disk, journal)) = self.turns.disk.as_mut().zip(self.journal.as_mut())
            && !shard.is_mid_transaction()
        {
            journal.0.extend(disk.end_turn(shard, now).into_iter().map(Entry::Saved));
            self.turns.entries = journal.0.len();
        }
    }

    /// Ends all backlogs.
    pub fn finish_backlogs(&mut self, now: Instant) {
        if let Kind::Shard(shard) = &mut self.kind {
            while shard.advance_backlogs(now) {}
        }
    }

    /// The journal of a process that has ended. If it is whole, the memory is left, too.
    pub fn take_journal(&mut self, now: Instant) -> Option<Journal> {
        let mut journal = self.journal.take()?;
        if let Kind::Shard(shard) = &mut self.kind
            && shard.is_persistent()
            && journal.0.len() >= self.turns.entries
        {
            if !shard.has_backlogs() {
                // The end of its last turn.
                shard.maintain(now, 1);
            }
            let Kind::Shard(shard) = std::mem::replace(&mut self.kind, Kind::Map(<_>::default()))
            else {
                unreachable!("just seen");
            };
            let memory = Rc::new(RefCell::new(shard.into_memory()));
            journal.0.push(Entry::Saved(Saved::Memory(memory)));
        }
        Some(journal)
    }

    /// Has a new shard take over what is in `journal`, and write its own log from now on; in memory of `persistent` bytes,
    /// if that is to outlive it. Returns whether it has taken over the memory.
    pub fn load_shard(&mut self, journal: &Journal, persistent: Option<u64>, now: Instant) -> bool {
        let Kind::Shard(shard) = &mut self.kind else { unreachable!("collections take shards") };
        let saved = journal.saved();
        let left = match saved.last() {
            Some(Saved::Memory(memory)) => memory.take().filter(|it| it.check().is_ok()),
            _ => None,
        };
        let is_warm = left.is_some();
        if let Some(memory) = left.or_else(|| persistent.map(disk::new_memory)) {
            shard.move_into(memory, is_warm, now, |_| {}).expect("it was between two changes");
            while shard.maintain(now, 1024) {}
        }
        if !is_warm {
            disk::load(shard, &saved, self.sabotage != Some(Sabotage::SkipLog), now);
        }
        shard.check_invariants();
        shard.begin_journal(false);
        self.turns.disk = Some(Disk::default());
        is_warm
    }

    /// Executes a request. Panics if the request would have to finish a backlog, which takes a long
    /// turn.
    pub(super) fn execute_in_time(
        &mut self,
        request: &Request<'_>,
        version: ringlane_cluster_types::version::Version,
        now: Instant,
        response: &mut Vec<u8>,
    ) {
        let (start, key) = (response.len(), request.full_key());
        // The rest of a long reply comes from an earlier version.
        if !matches!(request.operation, Operation::Call(it) if it.function == KeyCommand::ContinueReply)
        {
            self.watch.allow(Some(key));
        }
        let Operation::Call(call) = request.operation else {
            return self.with(|store| store.execute(request, version, now, response));
        };
        assert!(
            call.function == KeyCommand::ContinueReply || !self.is_busy(key),
            "{key:?} is busy"
        );
        if self.sabotage != Some(Sabotage::RereadParts) || call.reply_limit != ReplyLimit::IN_PARTS
        {
            return self.with(|store| store.execute(request, version, now, response));
        }
        // The command is executed again for each part, and the earlier parts are skipped.
        let named = NextPart::named_by(call.arguments).map(|it| NextPart { holder: None, ..it });
        let known = self.turns.tickets.iter().find(|it| Some(it.0) == named).cloned();
        let (function, arguments, given) =
            known.map_or((call.function, call.arguments.0.to_vec(), 0), |it| (it.1, it.2, it.3));
        let mut asked = (function, arguments.clone());
        for skipped in 0..=given {
            let call = Call { function: asked.0, arguments: Arguments(&asked.1), ..call };
            let request = &Request { operation: Operation::Call(call), ..*request };
            response.truncate(start);
            self.with(|store| store.execute(request, version, now, response));
            let Ok(Response::Data(data)) = codec::decode_response(&response[start..]) else {
                return;
            };
            let Some((_, Some(next))) = data.part().filter(|it| !it.0.0.is_empty()) else { return };
            asked = (KeyCommand::ContinueReply, next.arguments());
            if skipped == given {
                self.turns.tickets.push((next, function, arguments.clone(), given + 1));
            }
        }
    }
}
