//! XCLAIM and XAUTOCLAIM: transfer any number of pending stream entries to a consumer.

use crate::deliveries::{DELIVERY_ENTRIES, JoinedList, deliver};
use crate::options::{SYNTAX, is};
use crate::requester::{LONG_REPLY, MALFORMED, Requester, Step, Stop, Work};
use ringlane_types::call::{Arguments, KeyCommand, integer};
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::program::ProgramCall;
use ringlane_types::values::stream_id::StreamId;

/// The pending entries that XAUTOCLAIM examines for each entry of its count, as in Redis.
const EXAMINED_TIMES: usize = 10;
/// The most pending entries that a shard examines in one request.
const EXAMINED_AT_ONCE: usize = 128;
/// Five such requests are the fewest that examine a multiple of [`EXAMINED_TIMES`] entries.
const EXAMINED_EVENLY: usize = 5 * EXAMINED_AT_ONCE;

/// `KEY GROUP CONSUMER MIN-IDLE-TIME`, the common arguments of both commands.
fn read_head(arguments: &mut Arguments<'_>) -> Step<[Vec<u8>; 4]> {
    let words: Vec<_> = arguments.take(4).map(<[u8]>::to_vec).collect();
    words.try_into().or(Err(SYNTAX))
}

/// The state of an XCLAIM command, which claims one entry with each request.
#[derive(Debug)]
pub(crate) struct Claim {
    head: [Vec<u8>; 4],
    ids: Vec<StreamId>,
    options: Vec<u8>,
    done: usize,
    claimed: JoinedList,
}

impl Claim {
    pub(crate) fn new(ProgramCall { mut arguments, .. }: ProgramCall<'_>) -> Step<Self> {
        let (head, mut ids) = (read_head(&mut arguments)?, Vec::new());
        while let Some(id) = { arguments }.next().and_then(|word| StreamId::parse(word, 0)) {
            ids.push(id);
            arguments.next();
        }
        if ids.is_empty() {
            // No entry has this id, but the request checks the group and the options.
            ids.push(StreamId(0));
        }
        let options = arguments.0.to_vec();
        Ok(Self { head, ids, options, done: 0, claimed: JoinedList::default() })
    }
}

impl Work for Claim {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let Some(id) = self.ids.get(self.done) else {
            return Err(Stop::reply(|reply| self.claimed.write(reply)));
        };
        let [key, group, consumer, idle] = &self.head;
        let delivery = deliver(requester, (key, KeyCommand::XClaim), |words| {
            words.push(group).push(consumer).push(idle).push(id.to_string());
            Arguments(&self.options).for_each(|option| _ = words.push(option));
        })?;
        self.claimed.join(&mut EncodedResp(&delivery))?;
        (self.done, requester.has_changed) = (self.done + 1, true);
        let fits = self.claimed.bytes.len() <= requester.context.reply_bytes_max;
        if fits { Ok(()) } else { Err(LONG_REPLY) }
    }
}

/// The state of an XAUTOCLAIM command.
#[derive(Debug)]
pub(crate) struct AutoClaim {
    head: [Vec<u8>; 4],
    cursor: Vec<u8>,
    only_ids: bool,
    count: usize,
    examined: usize,
    /// Whether a request has ended early, so that `examined` is only a lower bound.
    is_estimate: bool,
    claimed: JoinedList,
    vanished: JoinedList,
}

impl AutoClaim {
    pub(crate) fn new(ProgramCall { mut arguments, .. }: ProgramCall<'_>) -> Step<Self> {
        let (head, cursor) = (read_head(&mut arguments)?, arguments.next().ok_or(SYNTAX)?.to_vec());
        integer(&head[3])
            .ok_or(Stop::refused("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
        let (mut count, mut only_ids) = (100, false);
        while let Some(option) = arguments.next() {
            if is(option, "COUNT") {
                let given = integer(arguments.next().ok_or(SYNTAX)?);
                let given = given.filter(|count| (1..=i64::MAX / 16).contains(count));
                count = given.ok_or(Stop::refused("ERR COUNT must be > 0"))? as usize;
            } else if is(option, "JUSTID") {
                only_ids = true;
            } else {
                return Err(SYNTAX);
            }
        }
        let (claimed, vanished) = Default::default();
        Ok(Self {
            head,
            cursor,
            only_ids,
            count,
            examined: 0,
            is_estimate: false,
            claimed,
            vanished,
        })
    }

    fn found(&self) -> usize {
        self.claimed.count + self.vanished.count
    }

    /// The count of the next request, chosen so that the scan ends at the same entry as in Redis.
    fn next_count(&self) -> usize {
        let unexamined = EXAMINED_TIMES * self.count - self.examined;
        let is_near_end = unexamined < EXAMINED_EVENLY && unexamined.is_multiple_of(EXAMINED_TIMES);
        let most = match is_near_end && !self.is_estimate {
            true => EXAMINED_AT_ONCE / EXAMINED_TIMES,
            false => DELIVERY_ENTRIES,
        };
        (self.count - self.found()).min(most).min(unexamined.div_ceil(EXAMINED_TIMES))
    }
}

impl Work for AutoClaim {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let ([key, group, consumer, idle], before) = (&self.head, self.found());
        let count = self.next_count();
        let delivery = deliver(requester, (key, KeyCommand::XAutoClaim), |words| {
            words.push(group).push(consumer).push(idle).push(&self.cursor).push("COUNT");
            words.number(count);
            if self.only_ids {
                words.push("JUSTID");
            }
        })?;
        requester.has_changed = true;
        let mut reply = EncodedResp(&delivery);
        let Some(DataItem::Bytes(cursor)) = reply.nth(1) else { return Err(MALFORMED) };
        cursor.clone_into(&mut self.cursor);
        let is_full = self.claimed.join(&mut reply)?.is_full;
        self.vanished.join(&mut reply)?;
        // A request that ends early does not report how many entries it has passed over.
        let found = self.found() - before;
        let is_early = found == count || is_full;
        self.is_estimate |= is_early;
        self.examined +=
            if is_early { found } else { EXAMINED_AT_ONCE.min(EXAMINED_TIMES * count) };
        let has_more = self.found() < self.count && self.examined < EXAMINED_TIMES * self.count;
        let has_space = self.claimed.bytes.len() < requester.context.reply_bytes_max / 2;
        if has_more && has_space && self.cursor != b"0-0" {
            return Ok(());
        }
        Err(Stop::reply(|reply| {
            reply.list(3);
            reply.bytes(&self.cursor);
            self.claimed.write(reply);
            self.vanished.write(reply);
        }))
    }
}
