//! The transaction step that copies a value for COPY, RENAME and MOVE. A large collection is copied
//! in pieces.

use super::{
    Coordinator, Effects, Refusal, ReplicaStore, Replied, Steps, Turn, Work, refusal_for_loss,
};
use ringlane_programs::Copying;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::key::Key;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::request::{Body, Operation as Command, Request, Response, Store, StoreMode};

impl Coordinator {
    /// Has the store `request` put what `source` holds, and appends its response. If it `moves`, a later step
    /// removes the source.
    pub(super) fn copy_value<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        (source, request, moves): (Key<'_>, &Request<'_>, bool),
        reply: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Replied, Refusal> {
        let Command::Store(store) = request.operation else {
            unreachable!("the caller has looked")
        };
        if steps.program.is_some() {
            return self.copy_pieces(steps, work, (source, request), reply, turn);
        }
        let record = self.attempts.disclose(source, turn.store, turn.now);
        let Some((record, live)) = record.as_ref().and_then(|it| Some((it, it.visible(turn.now)?)))
        else {
            return Ok(Replied::Never);
        };
        if !record.is_collection() {
            let (value, flags, deadline) = (live.value.to_vec(), live.flags, live.deadline);
            let store = Store { value: Body::Bytes(&value), flags, deadline, ..store };
            let request = Request { operation: Command::Store(store), ..*request };
            self.execute_in_transaction(&mut steps.is_trial, work, &request, reply, turn)?;
            return Ok(Replied::Yes);
        }
        let is_large = record.is_large();
        let target = turn.store.read(request.full_key(), turn.now);
        if store.mode == StoreMode::Add && target.is_some_and(|it| it.visible(turn.now).is_some()) {
            codec::append_response(&Response::NotStored, reply);
            return Ok(Replied::Yes);
        }
        if is_large {
            let event = if moves { KeyEvent::RenameTo } else { KeyEvent::CopyTo };
            let copying = Copying::new((source, request.full_key()), (false, true), event);
            steps.program = Some((Box::new(copying), self.settings.transaction_bytes_max));
            return self.copy_pieces(steps, work, (source, request), reply, turn);
        }
        let call = |function, list| Command::Call(Call::new(function, Arguments(list)));
        let (mut copied, mut list) = (Vec::new(), Vec::new());
        let operation = call(KeyCommand::CopyOut, b"");
        let copy_out = Request { key: source.bytes, hash: self.hash(source), operation };
        self.execute_in_transaction(&mut steps.is_trial, work, &copy_out, &mut copied, turn)?;
        let Ok(Response::Data(mut data)) = codec::decode_response(&copied) else {
            return Err(Refusal::NoMemory);
        };
        let Some(DataItem::Bytes(copy)) = data.next() else { return Err(Refusal::TooLarge) };
        Arguments::push(&mut list, copy);
        let copy_in = Request { operation: call(KeyCommand::CopyIn, &list), ..*request };
        self.execute_in_transaction(&mut steps.is_trial, work, &copy_in, reply, turn)?;
        Ok(Replied::Yes)
    }

    /// Continues the copying program, and converts its result into the response of a store command.
    fn copy_pieces<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        (source, request): (Key<'_>, &Request<'_>),
        reply: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Replied, Refusal> {
        let mut own = Vec::new();
        let replied = match self.run_program(steps, work, request.database(), &mut own, turn) {
            Err(Refusal::NoMemory) => return Err(refusal_for_loss(source, work, turn)),
            outcome => outcome?,
        };
        if let Replied::Yes = replied {
            let Ok(Response::Data(EncodedResp(b":1\r\n"))) = codec::decode_response(&own) else {
                return Err(refusal_for_loss(source, work, turn));
            };
            let stored = Response::Stored { cas: work.version.0, value_bytes: 0 };
            codec::append_response(&stored, reply);
        }
        Ok(replied)
    }
}
