//! Answers that come in parts, or later: the client asks for each part after a while, as one that reads slowly.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::coordinator::ClientRef;
use ringlane_types::call::{Arguments, Call, Function};
use ringlane_types::data::{Data, NextPart};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{Allowance, Operation, Request};

use super::World;
use crate::agenda::Happening;
use crate::node::Answer;

/// A request that was asked again with time: its key, and the parts so far, if any has come.
pub(super) type Following = (KeyBuf, Option<Vec<u8>>);

impl World {
    /// The whole answer that this one completes. `None` if more is asked for.
    pub(super) fn gather_parts(&mut self, asker: ClientRef, answer: &Answer) -> Option<Answer> {
        let client = asker.connection as usize;
        let Some((_, parts)) = self.following.get_mut(&(client, asker.generation)) else {
            return Some(answer.clone());
        };
        let part = if let Answer::Data(data) = answer { Data(data).part() } else { None };
        let whole = match (part, answer) {
            (Some((items, next)), _) => {
                let parts = parts.get_or_insert_default();
                parts.extend_from_slice(items.0);
                if let Some(next) = next {
                    let pause = Duration::from_millis(self.random.random_range(1..40));
                    self.schedule(self.asked[client].1, pause, Happening::ReadOn { asker, next });
                    return None;
                }
                self.figures.answered_in_parts += 1;
                Answer::Data(std::mem::take(parts))
            }
            (None, Answer::Data(_)) if parts.as_ref().is_some_and(Vec::is_empty) => {
                self.figures.answered_later += 1;
                answer.clone()
            }
            // Its connection is closed, or it is told that the outcome is unknown.
            (None, _) if parts.is_some() => Answer::Unclear,
            (None, _) => answer.clone(),
        };
        self.following.remove(&(client, asker.generation));
        Some(whole)
    }

    /// Asks node `at` for the next part.
    pub(super) fn read_on(&mut self, at: usize, asker: ClientRef, next: NextPart) {
        let asked = (asker.connection as usize, asker.generation);
        let (key, ticket) = (self.following[&asked].0.clone(), next.arguments());
        let hash = KeyHash::of_key(key.get(), &self.nodes[at].hash_secret);
        let operation = Operation::Call(Call::new(Function::ReadOn, Arguments(&ticket)));
        let request = Request { key: &key.bytes, hash, operation };
        self.hand(at, asker, &request.with_allowance(Allowance::IN_PARTS));
    }
}
