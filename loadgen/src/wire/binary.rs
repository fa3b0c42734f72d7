//! Client side of Ringlane's compact binary protocol.
//!
//! A request's `opaque` field, which the reply echoes, holds the lower half of its (first) key's
//! number, so a reply that belongs to another request is detected. Multigets are quiet: missing
//! keys get no reply, as in the text protocol.

use ringlane_protocol::compact::client::{EntryWriter, Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags;
use ringlane_protocol::compact::{Opcode, Status};

use super::{
    Asked, Part, ReplyDecoder, ReplyOutcome, Trouble, WireRequest, WrongReply, counted, unspoken,
};
use crate::workload::keys::KEY_BYTES_MAX;
use crate::workload::mix::WorkloadCommand;
use crate::workload::{Wanted, Workload};

/// Appends a request.
#[inline]
pub(crate) fn encode(workload: &Workload, request: &WireRequest<'_>, out: &mut Vec<u8>) {
    let Wanted { key: number, version } = request.keys[0];
    let opaque = number as u32;
    let mut spelled = [0; KEY_BYTES_MAX];
    let key = match request.command {
        WorkloadCommand::Incr | WorkloadCommand::Create => {
            workload.keys.spell_counter(number, &mut spelled)
        }
        _ => workload.keys.spell(number, &mut spelled),
    };
    match request.command {
        WorkloadCommand::Get => Frame::get(key, opaque).encode_head(0, out),
        WorkloadCommand::Set => {
            let millis = u64::from(request.ttl_seconds) * 1000;
            let ttl_millis = (millis > 0).then_some(millis);
            let frame = Frame { key, ttl_millis, ..Frame::new(Opcode::Set, opaque) };
            frame.encode_head(workload.values.value_bytes(number) as u32, out);
            workload.values.write(number, workload.stamp(version), out);
        }
        WorkloadCommand::Delete => {
            Frame { key, ..Frame::new(Opcode::Delete, opaque) }.encode_head(0, out)
        }
        WorkloadCommand::Incr => {
            Frame { key, ..Frame::new(Opcode::Incr, opaque) }.encode_head(0, out)
        }
        WorkloadCommand::Create => {
            Frame { key, value: b"0", ..Frame::new(Opcode::Add, opaque) }.encode(out);
        }
        WorkloadCommand::Multiget => {
            let flags = request_flags::QUIET;
            let frame = Frame { flags, ..Frame::new(Opcode::Mget, opaque) };
            let mut entries = EntryWriter::new(&frame, out);
            for wanted in request.keys {
                entries.get(workload.keys.spell(wanted.key, &mut spelled));
            }
            entries.finish();
        }
        other => unreachable!("{other:?} is refused before the load"),
    }
}

/// Decodes the next part of a reply. See [`ReplyDecoder::next`].
#[inline]
pub(super) fn decode(
    decoder: &mut ReplyDecoder,
    workload: &Workload,
    asked: &Asked<'_>,
    input: &[u8],
) -> Result<Part, Trouble> {
    let opcode = match asked.command {
        WorkloadCommand::Get => Opcode::Get,
        WorkloadCommand::Set => Opcode::Set,
        WorkloadCommand::Delete => Opcode::Delete,
        WorkloadCommand::Incr => Opcode::Incr,
        WorkloadCommand::Create => Opcode::Add,
        WorkloadCommand::Multiget => Opcode::Mget,
        other => unreachable!("{other:?} is refused before the load"),
    };
    // Checked at once: a server of another protocol may send less than a header.
    if input.first().is_some_and(|&byte| byte != opcode as u8) {
        return Err(unspoken("an answer with the request's opcode", input));
    }
    let head = ResponseFrame::decode_head(input).map_err(|_| unspoken("an answer", input))?;
    let Some((head, head_bytes, value_bytes)) = head else { return Ok(Part::Incomplete) };
    let value_bytes = value_bytes as usize;
    if head.opaque != asked.keys[0].key as u32 {
        return Err(of_another(workload, asked, &head));
    }
    if head.status == Status::Ok && matches!(opcode, Opcode::Get | Opcode::Mget) {
        decoder.at_index(workload, asked, head.index)?;
        return Ok(Part::Value { head_bytes, value_bytes, is_last: !head.more });
    }
    // All other replies are short and are decoded whole.
    let bytes = head_bytes + value_bytes;
    let Some(value) = input.get(head_bytes..bytes) else { return Ok(Part::Incomplete) };
    Ok(match (opcode, head.status) {
        (Opcode::Mget, Status::NotFound) if head.more => Part::Inner(bytes),
        (Opcode::Mget, Status::NotFound) => Part::Last(bytes, decoder.found()),
        (_, status) => Part::Last(bytes, outcome(workload, asked, status, value)?),
    })
}

/// Returns the outcome of a short reply.
fn outcome(
    workload: &Workload,
    asked: &Asked<'_>,
    status: Status,
    value: &[u8],
) -> Result<ReplyOutcome, Trouble> {
    Ok(match (asked.command, status) {
        (WorkloadCommand::Incr, Status::Ok) => {
            let Ok(number) = value.try_into().map(u64::from_le_bytes) else {
                return Err(unspoken("a number of 8 bytes", value));
            };
            counted(workload, &asked.keys[0], number)?
        }
        (_, Status::Ok) => ReplyOutcome::Hit(1),
        (_, Status::NotFound) => ReplyOutcome::Miss,
        (WorkloadCommand::Create, Status::NotStored) => ReplyOutcome::Miss,
        (_, status) => {
            let words = String::from_utf8_lossy(value);
            ReplyOutcome::Refused(format!("{status:?} {words}").trim_end().to_owned())
        }
    })
}

impl ReplyDecoder {
    /// Moves behind the multiget entry that a reply refers to, or the only key of a get.
    #[inline]
    fn at_index(
        &mut self,
        workload: &Workload,
        asked: &Asked<'_>,
        index: Option<u32>,
    ) -> Result<(), Trouble> {
        let index = index.unwrap_or(0) as usize;
        if (self.position..asked.keys.len()).contains(&index) {
            self.position = index + 1;
            return Ok(());
        }
        Err(Trouble::Wrong(WrongReply {
            key: workload.keys.name(asked.keys[0].key),
            what: "the answer is for an entry that was not requested, or out of order".into(),
            expected: format!("entry {} of {}", self.position, asked.keys.len()),
            received: format!("entry {index}"),
        }))
    }
}

#[cold]
fn of_another(workload: &Workload, asked: &Asked<'_>, head: &ResponseFrame<'_>) -> Trouble {
    Trouble::Wrong(WrongReply {
        key: workload.keys.name(asked.keys[0].key),
        what: "the answer belongs to another request".into(),
        expected: format!("opaque {}", asked.keys[0].key as u32),
        received: format!("opaque {}", head.opaque),
    })
}
