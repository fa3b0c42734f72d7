//! Generates fuzzed replication messages for collections: records that hold a whole value, only a
//! version or a delta, and the messages with which a stale replica fetches a large collection.

use ringlane_cluster::message::CollectionMessage;
use ringlane_cluster_types::record::{Content, Form, Live, Record};
use ringlane_coordinator::delta::SentDelta;
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::request::Value;
use ringlane_types::wire::Writer;

use super::{Core, Message, OperationId, ReadOutcome, a_key};
use crate::choices::Choices;

/// Two of these are more than a packed collection holds.
const LONG_ELEMENT: [u8; 1200] = [b'7'; 1200];

/// The ticket under which the core has sent a message.
pub(super) fn ticket_of(message: &[u8]) -> u64 {
    let (CollectionMessage::Want { ticket, .. }
    | CollectionMessage::Records { ticket, .. }
    | CollectionMessage::Piece { ticket, .. }) =
        CollectionMessage::read(message).expect("own encoding");
    ticket
}

/// A few strings, some of them long.
fn strings<'b>(choices: &mut Choices<'b>) -> Vec<&'b [u8]> {
    let count = choices.below(5);
    let string = |_| match choices.byte() % 4 {
        0 => &LONG_ELEMENT[choices.below(100)..],
        1 => b"1",
        _ => choices.bytes(),
    };
    (0..count).map(string).collect()
}

impl Core {
    /// The record of a collection, whose value is made in `bytes`.
    fn collection<'v>(&self, bytes: &'v mut Vec<u8>, choices: &mut Choices<'_>) -> Record<'v> {
        let value_type = choices.pick(&ValueType::ALL[1..]);
        let form = choices.pick(&[Form::Whole(value_type), Form::Large, Form::Amended]);
        if form == Form::Amended {
            bytes.put_u64(self.version(choices).0);
            bytes.put_u8(choices.flag().into());
            for _ in 0..choices.below(4) {
                let likely = [KeyCommand::RPush, KeyCommand::SAdd, choices.pick(KeyCommand::ALL)];
                let mut list = Vec::new();
                strings(choices).iter().for_each(|string| Arguments::push(&mut list, string));
                SentDelta::add_call(&Call::new(choices.pick(&likely), Arguments(&list)), bytes);
            }
        } else if form != Form::Large {
            bytes.put_u16(choices.below(3) as u16);
            for string in strings(choices) {
                bytes.put_u8(string.len() as u8);
                bytes.put(string);
            }
        }
        let (deadline, value) = (choices.deadline(self.now), Value::Whole(bytes));
        let live = Live { deadline, flags: 0, marks: choices.byte(), token: None, form, value };
        Record { version: self.version(choices), content: Content::Live(live) }
    }

    pub(super) fn collection_message(&self, choices: &mut Choices<'_>, out: &mut Vec<u8>) {
        let (ticket, key) = (choices.pick(&self.operations), a_key(choices));
        let (piece, flag) = (choices.below(3) as u32, choices.flag());
        let (mut bytes, mut content) = (Vec::new(), Vec::new());
        let (operation, record) = (OperationId(ticket), self.collection(&mut bytes, choices));
        match choices.byte() % 8 {
            0 => Message::Merge { ticket, key, record }.write(out),
            1 => Message::ReadReply { operation, outcome: ReadOutcome::Record(record) }.write(out),
            2 => {
                let stamp = self.stamp(choices);
                Message::Write { operation, stamp, guard: None, key, record }.write(out);
            }
            3 => {
                let held = self.version(choices);
                CollectionMessage::Want { ticket, piece, held, key }.write(out);
            }
            4 => {
                CollectionMessage::add_record(&record, &mut content);
                CollectionMessage::Records { ticket, has_more: flag, records: &content }.write(out);
            }
            _ => {
                content.put_u8(choices.below(ValueType::ALL.len()) as u8);
                strings(choices).iter().for_each(|string| content.put_long(string));
                let content = &content;
                CollectionMessage::Piece { ticket, piece, is_last: flag, content, record }
                    .write(out);
            }
        }
    }
}
