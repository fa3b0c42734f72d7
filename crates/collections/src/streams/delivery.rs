//! XREADGROUP, XCLAIM and XAUTOCLAIM: deliver stream entries to a consumer, for which they stay
//! pending until acknowledged.
//!
//! Each command finds its entries and writes the reply, and changes the stream only if the client
//! can take that reply. If memory then runs out, nothing changes: after a partial failure, the
//! whole stream would have to be logged and replicated.

use super::groups::{Position, consumer_row, group_row};
use super::rows::{Kind, number_of};
use super::{parse_bound, parse_id};
use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::memory::Memory;
use ringlane_types::call::integer;
use ringlane_types::program::EventOverride;
use ringlane_types::values::stream_id::StreamId;

/// Maximum entries and reply bytes of one delivery, which does not run in slices. A client's command
/// is a program of as many deliveries as it needs. Logs and replicas depend on these limits.
const HANDED_MAX: usize = 64;
const HANDED_BYTES: usize = 48 << 10;
/// Maximum entries that one claim examines.
const CONSIDERED_MAX: usize = 128;

const MEANINGLESS_LAST_ID: Refusal = "ERR The $ ID is meaningless in the context of XREADGROUP: you want \
    to read the history of this consumer by specifying a proper ID, or use the > ID to get new \
    messages. The $ ID would just return an empty result set.";
const MEANINGLESS_LAST_ENTRY: Refusal = "ERR The + ID is meaningless in the context of XREADGROUP: you \
    want to read the history of this consumer by specifying a proper ID, or use the > ID to get new \
    messages. The + ID would just return an empty result set.";
/// The precision of a consumer's idle time, on one node and in a cluster. Each update is a write.
const SEEN_MILLIS: (i64, i64) = (50, 1000);

/// A delivery of entries to a consumer.
#[derive(Default)]
struct Handover<'b> {
    group: &'b [u8],
    consumer: &'b [u8],
    millis: i64,
    /// The delivery time to record.
    delivered: i64,
    only_ids: bool,
    /// Whether the consumer gets entries that were not pending for it.
    is_active: bool,
    /// The entries with their new delivery counts; `None` if no delivery is to be recorded.
    entries: Vec<(StreamId, Option<i64>)>,
    /// Pending entries that have been deleted from the stream.
    vanished: Vec<StreamId>,
    /// The group's new position.
    position: Option<Position>,
}

impl<'b, M: Memory> CommandContext<'_, 'b, M> {
    /// Parses `GROUP CONSUMER`. Also returns the group's position.
    fn begin_handover(&mut self, millis: i64) -> Result<(Handover<'b>, Position), Refusal> {
        let ((group, last), consumer) = (self.group()?, self.name()?);
        Ok((Handover { group, consumer, millis, delivered: millis, ..Handover::default() }, last))
    }

    fn has_enough(&self, handover: &Handover<'_>, most: usize) -> bool {
        handover.entries.len() >= most.min(HANDED_MAX) || self.reply.0.len() >= HANDED_BYTES
    }

    /// Records the delivery of the entries in the reply. Only a new consumer causes a keyspace
    /// notification.
    fn hand_over(&mut self, handover: &Handover<'_>) -> Outcome {
        let Handover { group, consumer, millis, delivered, .. } = *handover;
        if !self.may_remove_replied() {
            return Ok(());
        }
        let times = self.values(Kind::Consumer.of(group).named(consumer));
        let times = times.map(|mut it| (number_of(it.next()), number_of(it.next())));
        let (is_new, (seen, active)) = (times.is_none(), times.unwrap_or((0, -1)));
        let (mut rows, mut losers) = (Vec::new(), Vec::new());
        let [mut time_digits, mut count_digits] = [itoa::Buffer::new(); 2];
        let delivered = time_digits.format(delivered);
        let precision = if self.context.is_bounded { SEEN_MILLIS.1 } else { SEEN_MILLIS.0 };
        if handover.is_active {
            rows.push(consumer_row((group, consumer), millis, millis));
        } else if is_new || millis.saturating_sub(seen) >= precision {
            rows.push(consumer_row((group, consumer), millis, active));
        }
        rows.extend(handover.position.map(|position| group_row(group, position)));
        let owned = Kind::Owned.of(group);
        for &(id, deliveries) in &handover.entries {
            let Some(deliveries) = deliveries.map(|count| count_digits.format(count)) else {
                continue;
            };
            let before = self.pending(group, id).map(|old| old.consumer);
            if before.as_deref() != Some(consumer) {
                rows.push(owned.named(consumer).at(id).with(&[]));
                losers.extend(before.map(|loser| (loser, id)));
            }
            let values = [consumer, delivered.as_bytes(), deliveries.as_bytes()];
            rows.push(Kind::Pending.of(group).at(id).with(&values));
        }
        self.put_rows(&rows)?;
        losers.iter().for_each(|(loser, id)| self.remove_row(owned.named(loser).at(*id)));
        handover.vanished.iter().for_each(|id| _ = self.remove_pending(group, *id));
        if self.has_changed && !is_new {
            self.progress.reported = EventOverride::Not;
        }
        Ok(())
    }

    /// XREADGROUP on one stream: `GROUP CONSUMER COUNT >|ID [NOACK]`. Count 0 just checks GROUP.
    pub(super) fn deliver(&mut self, millis: i64) -> Outcome {
        let (mut handover, Position { mut last, mut read }) = self.begin_handover(millis)?;
        let (most, word) = (self.integer()?.max(0) as usize, self.argument()?);
        let behind = match word {
            b">" => None,
            b"$" => return Err(MEANINGLESS_LAST_ID),
            b"+" => return Err(MEANINGLESS_LAST_ENTRY),
            id => Some(parse_id(id, 0)?),
        };
        if most == 0 {
            self.reply.list(0);
            return Ok(());
        }
        if let Some(behind) = behind {
            self.find_history(&mut handover, behind, most);
        } else {
            let deliveries = self.arguments.0.is_empty().then_some(1);
            for index in self.first_entry_not(|id| id <= last)..self.collection.count() {
                self.reply_entry(index);
                handover.entries.push((self.id_at(index), deliveries));
                if self.has_enough(&handover, most) {
                    break;
                }
            }
            if !handover.entries.is_empty() {
                let history = self.history();
                for &(id, _) in &handover.entries {
                    (read, last) = (history.read_after(read, last, id), id);
                }
                handover.position = Some(Position { last, read });
                handover.is_active = deliveries.is_some();
            }
        }
        self.reply_before(|reply| reply.list(handover.entries.len()));
        self.hand_over(&handover)
    }

    /// Replies with the consumer's pending entries after the id `behind`.
    fn find_history(&mut self, handover: &mut Handover<'_>, behind: StreamId, most: usize) {
        let Some(first) = behind.next() else { return };
        let owned = Kind::Owned.of(handover.group).named(handover.consumer).at(first);
        for row in self.rows_until(owned, StreamId::MAX) {
            let id = self.row_at(row).0.id;
            let found = self.find_entry(id);
            if let Some(index) = found {
                self.reply_entry(index);
            } else {
                self.reply.list(2);
                self.reply.bytes(id.to_string().as_bytes());
                self.reply.null();
            }
            let pending = found.and_then(|_| self.pending(handover.group, id));
            handover.entries.push((id, pending.map(|it| it.deliveries.saturating_add(1))));
            if self.has_enough(handover, most) {
                break;
            }
        }
    }

    /// Claims an entry that has been idle for `idle_min` or, if `is_forced`, is not pending.
    fn consider(
        &mut self,
        handover: &mut Handover<'_>,
        id: StreamId,
        (idle_min, is_forced): (i64, bool),
    ) {
        let pending = self.pending(handover.group, id);
        let Some(index) = self.find_entry(id) else {
            return handover.vanished.extend(pending.map(|_| id));
        };
        let deliveries = match pending {
            Some(it) if handover.millis.saturating_sub(it.delivered).max(0) >= idle_min => {
                it.deliveries
            }
            None if is_forced => 1,
            _ => return,
        };
        if handover.only_ids {
            self.reply.bytes(id.to_string().as_bytes());
        } else {
            self.reply_entry(index);
        }
        handover.is_active = true;
        handover.entries.push((id, Some(deliveries.saturating_add((!handover.only_ids).into()))));
    }

    /// XCLAIM.
    pub(super) fn claim(&mut self, millis: i64) -> Outcome {
        let (mut handover, position) = self.begin_handover(millis)?;
        let idle_min =
            integer(self.argument()?).ok_or("ERR Invalid min-idle-time argument for XCLAIM")?;
        let ids = self.arguments.map_while(|word| StreamId::parse(word, 0));
        let ids: Vec<StreamId> = ids.take(CONSIDERED_MAX + 1).collect();
        if ids.len() > CONSIDERED_MAX {
            return Err("ERR 'xclaim' takes at most 128 ids");
        }
        ids.iter().for_each(|_| _ = self.arguments.next());
        let (mut is_forced, mut deliveries) = (false, None);
        while let Some(option) = self.arguments.next() {
            let has_value = !self.arguments.0.is_empty();
            match &option.to_ascii_uppercase()[..] {
                b"FORCE" => is_forced = true,
                b"JUSTID" => handover.only_ids = true,
                b"IDLE" if has_value => {
                    let idle =
                        self.integer().or(Err("ERR Invalid IDLE option argument for XCLAIM"));
                    handover.delivered = millis.saturating_sub(idle?);
                }
                b"TIME" if has_value => {
                    let time =
                        self.integer().or(Err("ERR Invalid TIME option argument for XCLAIM"));
                    handover.delivered = time?;
                }
                b"RETRYCOUNT" if has_value => {
                    let count = self.integer();
                    let count =
                        count.or(Err("ERR Invalid RETRYCOUNT option argument for XCLAIM"))?;
                    deliveries = Some(count).filter(|count| *count >= 0);
                }
                b"LASTID" if has_value => {
                    let last = parse_id(self.argument()?, 0)?;
                    handover.position =
                        (last > position.last).then_some(Position { last, ..position });
                }
                _ => {
                    let option = option[..option.len().min(128)].escape_ascii();
                    self.reply.error(&format!("ERR Unrecognized XCLAIM option '{option}'"));
                    return Ok(());
                }
            }
        }
        if !(0..=millis).contains(&handover.delivered) {
            handover.delivered = millis;
        }
        for id in ids {
            // An id that is listed twice is no longer idle the second time.
            let is_fresh = idle_min > 0 && handover.entries.iter().any(|(other, _)| *other == id);
            if !is_fresh && !self.has_enough(&handover, HANDED_MAX) {
                self.consider(&mut handover, id, (idle_min, is_forced));
            }
        }
        handover.entries.iter_mut().for_each(|(_, count)| *count = deliveries.or(*count));
        self.reply_before(|reply| reply.list(handover.entries.len()));
        self.hand_over(&handover)
    }

    /// XAUTOCLAIM.
    pub(super) fn claim_idle(&mut self, millis: i64) -> Outcome {
        let (mut handover, _) = self.begin_handover(millis)?;
        let idle_min =
            integer(self.argument()?).ok_or("ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
        let (first, mut most) = (parse_bound(self.argument()?, false)?, HANDED_MAX);
        while let Some(option) = self.option() {
            match &option[..] {
                b"JUSTID" => handover.only_ids = true,
                b"COUNT" => {
                    let count = self.integer().ok().filter(|count| *count > 0);
                    most = HANDED_MAX.min(count.ok_or("ERR COUNT must be > 0")? as usize);
                }
                _ => return Err(SYNTAX),
            }
        }
        let mut rows = self.rows_until(Kind::Pending.of(handover.group).at(first), StreamId::MAX);
        for row in rows.by_ref().take(CONSIDERED_MAX.min(10 * most)) {
            let id = self.row_at(row).0.id;
            self.consider(&mut handover, id, (idle_min, false));
            if self.has_enough(&handover, most - handover.vanished.len()) {
                break;
            }
        }
        let next = rows.next().map_or(StreamId(0), |row| self.row_at(row).0.id);
        self.reply_before(|reply| {
            reply.list(3);
            reply.bytes(next.to_string().as_bytes());
            reply.list(handover.entries.len());
        });
        self.reply.list(handover.vanished.len());
        handover.vanished.iter().for_each(|id| self.reply.bytes(id.to_string().as_bytes()));
        self.hand_over(&handover)
    }
}
