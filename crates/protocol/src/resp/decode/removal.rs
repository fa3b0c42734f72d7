//! Decodes RM, which removes keys by pattern in two steps.
//!
//! First the node scans as for SCAN. It then puts the command back into the input as `RM CURSOR FOUND KEY...`, with the next
//! cursor. That form deletes each key as DEL does, so it is routed, logged and replicated like any other write.

use super::invocation::{Invocation, KEY_LENGTH};
use super::node::read_scan;
use super::{Decoded, RespDecoder, is_key};
use crate::resp::{RespCommand, RespQuery};
use crate::{ImmediateReply, Step};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::users::KeyUse;

const FOUND: &[u8] = b"FOUND";
const COUNT_MAX: usize = 1000;

/// The keys in the `arguments` of RM, if they are those of its second step.
pub(super) fn found_keys(mut arguments: Arguments<'_>) -> Option<Arguments<'_>> {
    (arguments.nth(1)? == FOUND).then_some(arguments)
}

impl RespDecoder {
    /// The second step for the `keys` that a scan has found before the `cursor`, as far as the client may write them.
    pub fn removal_of<'k>(&self, cursor: u64, keys: impl Iterator<Item = &'k [u8]>) -> Vec<u8> {
        let rights = self.limited_rights();
        let may_write = |key| rights.is_none_or(|it| it.check_key(key, KeyUse::Write).is_ok());
        let keys = Vec::from_iter(keys.filter(|key| may_write(*key)));
        let cursor = cursor.to_string();
        let words = [&[b"RM", cursor.as_bytes(), FOUND], &keys[..]].concat();
        let mut input = Vec::new();
        DataWriter(&mut input).strings(&words);
        input
    }

    pub(super) fn remove<'b>(&mut self, call: Invocation<'b, '_>, input: &'b [u8]) -> Decoded<'b> {
        let Some(keys) = found_keys(call.arguments).filter(|_| input[0] == b'*') else {
            let mut scan = read_scan(call.arguments)?;
            // A scan can find more keys than its count, and all must fit into one command.
            scan.count =
                scan.count.min((call.context.limits.words_max / 4).clamp(1, COUNT_MAX) as u32);
            return Ok(call.ask(RespQuery::ScanToRemove(call.database, scan)));
        };
        if !{ keys }.all(is_key) {
            return Err(KEY_LENGTH);
        }
        let mut head = Vec::new();
        let mut reply = DataWriter(&mut head);
        reply.list(2);
        reply.bytes({ call.arguments }.next().unwrap_or_default());
        match keys.count() {
            0 => reply.integer(0),
            count => self.expect_keys(RespCommand::Rm, count as u32),
        }
        let reply = ImmediateReply::Bytes(call.context.scratch.alloc_slice_copy(&head));
        Ok(Step::Reply { consumed: call.consumed - keys.0.len(), reply, skip: 0 })
    }
}
