//! Receiving side of replica catch-up: requests the missed writes (deltas) to a large collection,
//! or a full copy in pieces, and stores them.

use std::time::Duration;

use super::exports::Requester;
use super::{
    ASK_AGAIN_AFTER, CatchUp, CatchUpTarget, CatchUps, PATIENCE, RUNNING_MAX, Staging, URGENT_MAX,
};
use crate::records::{Merged, Records, Refusal};
use crate::state::not_stored::may_drop;
use crate::{CHECK_EVERY, Effects, Shared, Timer, Turn};
use ringlane_cluster::message::{CollectionMessage, IntentMessage, Message};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_types::key::KeyBuf;

/// The shorter timeout for a source that has sent no piece yet.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);
/// The timeout while a long message is in transit on the source's link, which may be the reply.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(60);
/// The pause before a collection that did not fit in memory is fetched again.
pub(super) const REST: Duration = Duration::from_secs(10);

/// The effect of a reply on the work that waits for its collection.
pub(crate) struct Received {
    pub key: KeyBuf,
    /// The target of the catch-up, if that has ended and stored what it received.
    pub ended: Option<CatchUpTarget>,
    /// Whether requests wait for the key and may be able to continue.
    pub resumes_requests: bool,
}

/// The next step of a catch-up after a reply.
enum Next {
    Piece,
    StartOver,
    /// The record would replace an intent, so it is requested again after a pause.
    Postpone,
    /// The source has nothing more.
    Done,
    /// The record cannot be stored, so catch-ups of its key pause.
    Rest,
}

impl CatchUps {
    /// Handles a message of a catch-up. Returns what has been received, if the message was awaited.
    #[cold]
    pub(crate) fn on_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Received> {
        let message = match CollectionMessage::read(bytes) {
            Ok(CollectionMessage::Want { ticket, piece, held, key }) => {
                let requester = Requester { peer: from, ticket };
                if !self.continue_export(requester, piece, key, shared, turn) {
                    self.send_wanted(requester, key, held, bytes, shared, turn);
                }
                return None;
            }
            Ok(message) => message,
            Err(_) => {
                shared.counters.malformed += 1;
                return None;
            }
        };
        let has_reply = |catch_up: &CatchUp| {
            catch_up.lead.source == from
                && match message {
                    CollectionMessage::Piece { ticket, piece, .. } => {
                        (ticket, piece) == (catch_up.ticket, catch_up.piece)
                    }
                    CollectionMessage::Records { ticket, .. } => ticket == catch_up.ticket,
                    CollectionMessage::Want { .. } => false,
                }
        };
        let at = self.running.iter().position(has_reply)?;
        let mut catch_up = self.running.swap_remove(at);
        catch_up.heard_at = turn.now;
        shared.counters.caught_up_bytes += bytes.len() as u64;
        let next = match message {
            CollectionMessage::Piece { is_last, content, record, .. } => {
                self.take_piece(&mut catch_up, &record, content, is_last, shared, turn)
            }
            CollectionMessage::Records { has_more, records, .. } => {
                self.take_records(&mut catch_up, records, has_more, shared, turn)
            }
            CollectionMessage::Want { .. } => unreachable!("it is no answer"),
        };
        Some(self.go_on(catch_up, next, shared, turn))
    }

    fn take_piece<S: Records, O: Effects>(
        &mut self,
        catch_up: &mut CatchUp,
        record: &Record<'_>,
        content: &[u8],
        is_last: bool,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Next {
        let key = catch_up.key.get();
        if shared.clock.observe(record.version, turn.now).is_err() {
            return Next::Rest;
        }
        if turn.held_version(key) >= record.version && catch_up.stages != Some(Staging::Base) {
            catch_up.needs_whole = false;
            catch_up.stages = None;
            return Next::StartOver;
        }
        let source = catch_up.lead.source;
        if catch_up.stages.is_none()
            && shared.legacy.would_bury(source, key, record.version, shared.timers, turn)
        {
            return Next::Postpone;
        }
        let Some(import) = turn.store.import(key, catch_up.import, content, turn.now) else {
            return Next::Rest;
        };
        catch_up.import = Some(import);
        if !is_last {
            return Next::Piece;
        }
        catch_up.needs_whole = false;
        shared.counters.collections_copied += 1;
        if catch_up.stages.is_some() {
            self.keep_staged(catch_up, record, shared.settings, turn);
            return Next::Done;
        }
        match turn.store.merge_imported(key, import, record, turn.now) {
            Merged::Stored | Merged::Same => Next::StartOver,
            // The record has been flushed here, which the source does not know yet.
            Merged::Older(_) if record.version >= catch_up.lead.version => Next::Done,
            Merged::Older(_) => Next::StartOver,
            Merged::TooLarge | Merged::NoMemory | Merged::Behind => Next::Rest,
        }
    }

    fn take_records<S: Records, O: Effects>(
        &mut self,
        catch_up: &mut CatchUp,
        records: &[u8],
        has_more: bool,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Next {
        let key = catch_up.key.get();
        let source = catch_up.lead.source;
        for record in CollectionMessage::records(records) {
            if shared.clock.observe(record.version, turn.now).is_err() {
                return Next::Rest;
            }
            if catch_up.stages == Some(Staging::Base) {
                self.keep_staged(catch_up, &record, shared.settings, turn);
                return Next::Done;
            }
            if shared.legacy.would_bury(source, key, record.version, shared.timers, turn) {
                return Next::Postpone;
            }
            match turn.store.merge(key, &record, turn.now) {
                Merged::Stored => shared.replica.remember(key, &record, shared.settings, turn.now),
                Merged::Same | Merged::Older(_) => {}
                Merged::TooLarge | Merged::NoMemory => return Next::Rest,
                Merged::Behind => {
                    catch_up.needs_whole = true;
                    return Next::StartOver;
                }
            }
        }
        // The source may have received more writes since it replied.
        let lacks = catch_up.lead.version > catch_up.asked_for.max(turn.held_version(key));
        if has_more || lacks { Next::StartOver } else { Next::Done }
    }

    /// Sends the next request or ends the catch-up.
    fn go_on<S: Records, O: Effects>(
        &mut self,
        mut catch_up: CatchUp,
        next: Next,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Received {
        let key = catch_up.key.clone();
        let lead = catch_up.lead;
        if let Next::Piece = next {
            catch_up.piece += 1;
        } else {
            catch_up.import.take().into_iter().for_each(|import| turn.store.abandon(import));
            catch_up.ticket = 0;
            catch_up.piece = 0;
        }
        let is_over = matches!(next, Next::Done | Next::Rest);
        // A staged copy is not stored yet, so it completes no hint and no range transfer.
        let is_merged = is_over && catch_up.stages.is_none();
        let is_stored = is_merged && matches!(next, Next::Done);
        let is_confirmed = is_stored || is_merged && may_drop(lead.hint, Refusal::NoMemory, turn);
        if !matches!(next, Next::Piece) {
            shared.legacy.wake_recovery(key.get(), shared.timers);
        }
        if !is_over {
            match next {
                Next::Postpone => catch_up.due = turn.now.after(CHECK_EVERY),
                _ => ask_source(&mut catch_up, shared.clock, turn),
            }
            self.running.push(catch_up);
        } else if is_confirmed
            && lead.hint != 0
            && let Some(out) = turn.effects.buffer_for(lead.source)
        {
            Message::Merged { ticket: lead.hint }.write(out);
        }
        if let Next::Rest = next {
            let resting = &mut self.resting;
            if resting.front().is_some_and(|(_, until)| *until <= turn.now) {
                resting.pop_front();
            }
            resting.truncate(4 * URGENT_MAX);
            self.lacks_memory_until = turn.now.after(REST);
            resting.push_back((key.clone(), self.lacks_memory_until));
        }
        let resumes_requests = lead.is_urgent && !matches!(next, Next::Piece);
        Received { key, ended: is_stored.then_some(lead), resumes_requests }
    }

    /// Starts queued catch-ups, resends requests, and abandons catch-ups whose source is silent.
    pub(crate) fn tick<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !shared.timers.is_due(Timer::CatchUps, turn.now) {
            return;
        }
        let now = turn.now;
        let is_lost = |catch_up: &mut CatchUp| {
            let patience = if catch_up.piece == 0 { FIRST_PATIENCE } else { PATIENCE };
            let peers = &shared.topology.peers;
            let is_moving = peers.is_moving(catch_up.lead.source, now.before(patience));
            !peers.is_present(catch_up.lead.source.node)
                || now.since(catch_up.heard_at)
                    > if is_moving { TRANSFER_PATIENCE } else { patience }
        };
        let lost = self.running.extract_if(.., is_lost);
        lost.filter_map(|it| it.import).for_each(|import| turn.store.abandon(import));
        while self.running.len() < RUNNING_MAX
            && let Some(key) = self.order.pop_front()
        {
            let lead = self.waiting.remove(key.get()).expect("it waits");
            if turn.held_version(key.get()) < lead.version {
                self.follow(key.get(), lead, now);
            }
        }
        for catch_up in self.running.iter_mut().filter(|it| it.due <= now) {
            ask_source(catch_up, shared.clock, turn);
        }
        let others = [self.end_idle_exports(turn), self.expire_staged(turn)];
        let due = self.running.iter().map(|it| it.due).chain(others.into_iter().flatten()).min();
        shared.timers.set(Timer::CatchUps, due);
    }
}

fn ask_source<S: Records, O: Effects>(
    catch_up: &mut CatchUp,
    clock: &mut VersionClock,
    turn: &mut Turn<'_, S, O>,
) {
    if catch_up.ticket == 0 {
        catch_up.ticket = clock.next(turn.now).0;
        catch_up.asked_for = catch_up.lead.version;
    }
    catch_up.due = turn.now.after(ASK_AGAIN_AFTER);
    let key = catch_up.key.get();
    let CatchUp { ticket, piece, .. } = &*catch_up;
    let needs_whole = catch_up.needs_whole || catch_up.stages == Some(Staging::Base);
    let held = if needs_whole { Version::NONE } else { turn.held_version(key) };
    if let Some(out) = turn.effects.buffer_for(catch_up.lead.source) {
        let ticket = *ticket;
        let piece = *piece;
        match catch_up.stages {
            None | Some(Staging::Base) => {
                CollectionMessage::Want { ticket, piece, held, key }.write(out)
            }
            Some(Staging::Result(version)) => {
                IntentMessage::Stage { ticket, piece, version, key }.write(out)
            }
        }
    }
}
