//! XREADGROUP: reads entries from several streams for one consumer of a group.

use crate::requester::{MALFORMED, Reply, Requester, Step, Stop, Work};
use ringlane_types::call::KeyCommand;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::program::{EventOverride, ProgramCall, StreamReading};
use ringlane_types::request::ReplyLimit;

/// Reply size at which the remaining streams are left for the next command.
const REPLY_BYTES: usize = 128 << 10;

/// The state of an XREADGROUP command.
#[derive(Debug, Default)]
pub(crate) struct GroupRead {
    group: Vec<u8>,
    consumer: Vec<u8>,
    count: usize,
    skips_acks: bool,
    /// Each key with `>`, or with the id after which its pending entries are read again.
    streams: Vec<(Vec<u8>, Vec<u8>)>,
    /// How many streams are known to have the group, and how many have been read.
    checked: usize,
    read: usize,
    /// The number of streams in the reply, and their keys with their entries.
    found: usize,
    reply: Vec<u8>,
}

impl GroupRead {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        let StreamReading { group, count, skips_acks, streams, key_count, .. } =
            StreamReading::of(call.arguments).map_err(Stop::refused)?;
        let (group, consumer) =
            group.ok_or(Stop::refused("ERR Missing GROUP option for XREADGROUP"))?;
        let streams =
            streams.zip(streams.skip(key_count)).map(|(key, id)| (key.to_vec(), id.to_vec()));
        Ok(Self {
            group: group.to_vec(),
            consumer: consumer.to_vec(),
            count: count.unwrap_or(u32::MAX.into()) as usize,
            skips_acks,
            streams: streams.collect(),
            // The first stream needs no check: if its read is refused, nothing has been delivered.
            checked: 1,
            ..Self::default()
        })
    }

    fn ask(&self, requester: &mut Requester, stream: usize, count: usize) -> Step<Vec<u8>> {
        let ((key, id), millis) = (&self.streams[stream], requester.context.now.as_millis());
        // Once entries are delivered, the command cannot restart with more capacity.
        let reply_limit = if self.found == 0 { requester.reply_limit() } else { ReplyLimit::FULL };
        let reply = requester.call_within(
            key,
            (KeyCommand::XReadGroup, reply_limit),
            EventOverride::AsUsual,
            |words| {
                words
                    .number(millis as usize)
                    .push(&self.group)
                    .push(&self.consumer)
                    .number(count)
                    .push(id);
                if self.skips_acks {
                    words.push("NOACK");
                }
            },
        );
        reply.and_then(Reply::data)
    }
}

impl Work for GroupRead {
    fn step(&mut self, requester: &mut Requester) -> Step {
        if self.checked < self.streams.len() {
            self.ask(requester, self.checked, 0)?;
            self.checked += 1;
            return Ok(());
        }
        if self.read == self.streams.len() || self.reply.len() >= REPLY_BYTES {
            return Err(Stop::reply(|reply| {
                if self.found == 0 {
                    reply.null()
                } else {
                    reply.map(self.found)
                }
                reply.0.extend_from_slice(&self.reply);
            }));
        }
        let entries = match self.ask(requester, self.read, self.count) {
            // Entries that earlier streams have delivered must reach the client.
            Err(Stop::Failed(_)) if self.found > 0 => {
                self.read = self.streams.len();
                return Ok(());
            }
            other => other?,
        };
        let (key, id) = &self.streams[self.read];
        self.read += 1;
        if EncodedResp(&entries).next().ok_or(MALFORMED)? != DataItem::List(0) || id != b">" {
            (self.found, requester.has_changed) = (self.found + 1, true);
            DataWriter(&mut self.reply).bytes(key);
            self.reply.extend_from_slice(&entries);
        }
        Ok(())
    }
}
