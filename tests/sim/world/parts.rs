//! Reassembles the long replies that a simulated node defers or returns in parts. The simulated
//! client requests each part after a delay, like a slow reader.

use std::time::Duration;

use rand::RngExt;
use ringlane_coordinator::ClientRef;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::{EncodedResp, NextPart};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{Operation, ReplyLimit, Request};

use super::World;
use crate::node::Reply;
use crate::timeline::Happening;

/// A request that was asked again with time: its key, and the parts so far, if any has come.
pub(super) type Following = (KeyBuf, Option<Vec<u8>>);

impl World {
    /// Returns the complete reply if `reply` is its last part, or `None` if another part is
    /// requested.
    pub(super) fn gather_parts(&mut self, requester: ClientRef, reply: &Reply) -> Option<Reply> {
        let client = requester.connection as usize;
        let Some((_, parts)) = self.following.get_mut(&(client, requester.generation)) else {
            return Some(reply.clone());
        };
        let part = if let Reply::Data(data) = reply { EncodedResp(data).part() } else { None };
        let whole = match (part, reply) {
            (Some((items, next)), _) => {
                let parts = parts.get_or_insert_default();
                parts.extend_from_slice(items.0);
                if let Some(next) = next {
                    let pause = Duration::from_millis(self.random.random_range(1..40));
                    self.schedule(
                        self.asked[client].1,
                        pause,
                        Happening::ContinueReply { requester, next },
                    );
                    return None;
                }
                self.stats.replied_in_parts += 1;
                Reply::Data(std::mem::take(parts))
            }
            (None, Reply::Data(_)) if parts.as_ref().is_some_and(Vec::is_empty) => {
                self.stats.replied_later += 1;
                reply.clone()
            }
            // The client's connection is closed, or the client is notified that the outcome is
            // unknown.
            (None, _) if parts.is_some() => Reply::Unclear,
            (None, _) => reply.clone(),
        };
        self.following.remove(&(client, requester.generation));
        Some(whole)
    }

    /// Asks node `at` for the next part.
    pub(super) fn read_on(&mut self, at: usize, requester: ClientRef, next: NextPart) {
        let asked = (requester.connection as usize, requester.generation);
        let (key, ticket) = (self.following[&asked].0.clone(), next.arguments());
        let hash = KeyHash::of_key(key.get(), &self.nodes[at].hash_secret);
        let operation = Operation::Call(Call::new(KeyCommand::ContinueReply, Arguments(&ticket)));
        let request = Request { key: &key.bytes, hash, operation };
        self.hand(at, requester, &request.with_reply_limit(ReplyLimit::IN_PARTS));
    }
}
