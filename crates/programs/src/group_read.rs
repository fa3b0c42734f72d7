//! XREADGROUP: reads entries from several streams for one consumer of a group.

use crate::deliveries::{DELIVERY_ENTRIES, JoinedList, deliver};
use crate::requester::{Requester, Step, Stop, Work};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::program::{ProgramCall, StreamReading};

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
    /// The entries so far of the stream that is being read.
    entries: JoinedList,
}

/// Whether a command reads a few entries of one stream. A delivery that fails has changed nothing, and the
/// command then replies with the earlier ones.
pub(crate) fn is_short(arguments: Arguments<'_>) -> bool {
    let is_few = |count: u64| count <= DELIVERY_ENTRIES as u64;
    StreamReading::of(arguments).is_ok_and(|it| it.key_count == 1 && it.count.is_some_and(is_few))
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
        let (key, id) = &self.streams[stream];
        deliver(requester, (key, KeyCommand::XReadGroup), |words| {
            words.push(&self.group).push(&self.consumer).number(count).push(id);
            if self.skips_acks {
                words.push("NOACK");
            }
        })
    }

    /// Whether the reply is so long that the remaining entries are left for the next command.
    fn is_full(&self, requester: &Requester) -> bool {
        self.reply.len() + self.entries.bytes.len() >= requester.context.reply_bytes_max / 2
    }

    /// Adds the stream that has been read to the reply.
    fn end_stream(&mut self) {
        let ((key, id), entries) = (&self.streams[self.read], std::mem::take(&mut self.entries));
        self.read += 1;
        if entries.count > 0 || id != b">" {
            self.found += 1;
            DataWriter(&mut self.reply).bytes(key);
            entries.write(&mut DataWriter(&mut self.reply));
        }
    }
}

impl Work for GroupRead {
    fn step(&mut self, requester: &mut Requester) -> Step {
        if self.checked < self.streams.len() {
            self.ask(requester, self.checked, 0)?;
            self.checked += 1;
            return Ok(());
        }
        if self.read == self.streams.len() || self.entries.count == 0 && self.is_full(requester) {
            return Err(Stop::reply(|reply| {
                if self.found == 0 {
                    reply.null()
                } else {
                    reply.map(self.found)
                }
                reply.0.extend_from_slice(&self.reply);
            }));
        }
        let delivery = match self.ask(requester, self.read, self.count - self.entries.count) {
            // Entries that have been delivered must reach the client.
            Err(Stop::Failed(_)) if requester.has_changed => {
                if self.entries.count > 0 {
                    self.end_stream();
                }
                self.read = self.streams.len();
                return Ok(());
            }
            other => other?,
        };
        let joined = self.entries.join(&mut EncodedResp(&delivery))?;
        let id = &mut self.streams[self.read].1;
        requester.has_changed |= self.entries.count > 0;
        if let Some(last) = joined.last_id.filter(|_| id != b">") {
            last.clone_into(id);
        }
        if !joined.is_full || self.entries.count >= self.count || self.is_full(requester) {
            self.end_stream();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_of_a_few_entries_from_one_stream_is_short() {
        for (words, expected) in [
            ("GROUP g c COUNT 64 STREAMS a >", true),
            ("GROUP g c COUNT 1 BLOCK 0 STREAMS a 0", true),
            ("GROUP g c COUNT 65 STREAMS a >", false),
            ("GROUP g c COUNT 0 STREAMS a >", false),
            ("GROUP g c STREAMS a >", false),
            ("GROUP g c COUNT 1 STREAMS a b > >", false),
        ] {
            let mut list = Vec::new();
            words.split(' ').for_each(|word| Arguments::push(&mut list, word.as_bytes()));
            assert_eq!(is_short(Arguments(&list)), expected, "{words}");
        }
    }
}
