//! Keeps a copy of the keys below a prefix.
//!
//! Every stream begins with a full read. That costs little for a few keys, and one path then covers
//! a lost connection, a compacted history, and an etcd whose revisions have started again.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::client::list;
use crate::gateway::Messages;
use crate::{Client, Entries, Error};

/// A stream is replaced after this time, since a dead connection looks like a quiet one.
const STREAM_SPAN: Duration = Duration::from_secs(30);
/// Maximum bytes of keys and values in the copy; beyond, the watch fails and starts again.
const COPY_BYTES_MAX: usize = 16 << 20;

/// A watch of all keys that begin with some text.
pub struct Watch {
    client: Client,
    start: String,
    entries: Entries,
    stage: WatchStage,
}

enum WatchStage {
    /// The copy is missing or may have gaps.
    Unread,
    /// The copy is complete up to this revision.
    Read(i64),
    /// Changes arrive until this time.
    Streaming(Box<Messages>, Instant),
}

impl Watch {
    /// Creates a watch of the keys that begin with `start`. Nothing is sent yet.
    pub fn new(client: Client, start: &str) -> Self {
        Self { client, start: start.into(), entries: Entries::new(), stage: WatchStage::Unread }
    }

    /// Returns all current entries: at once on the first call and after an error, and otherwise
    /// after a change or 30 s. The caller should pause after an error.
    pub fn wait(&mut self) -> Result<&Entries, Error> {
        loop {
            // Every error leaves the stage at `Unread`.
            match std::mem::replace(&mut self.stage, WatchStage::Unread) {
                WatchStage::Unread => {
                    let (entries, revision) = self.client.list(&self.start)?;
                    (self.entries, self.stage) = (entries, WatchStage::Read(revision));
                    return Ok(&self.entries);
                }
                WatchStage::Read(revision) => {
                    let mut range = self.client.range(&self.start);
                    range["start_revision"] = revision.saturating_add(1).to_string().into();
                    let (request, end) =
                        (json!({ "create_request": range }), Instant::now() + STREAM_SPAN);
                    let (_, messages) = self.client.gateway.open("watch", &request, STREAM_SPAN)?;
                    self.stage = WatchStage::Streaming(Box::new(messages), end);
                }
                WatchStage::Streaming(mut messages, end) => match messages.next() {
                    // The revisions that were still missing have been compacted.
                    Ok(message) if message["canceled"] == true => {}
                    Ok(message) => {
                        self.apply(list(&message["events"]))?;
                        self.stage = WatchStage::Streaming(messages, end);
                        return Ok(&self.entries);
                    }
                    // A socket's timeout may fire a little early.
                    Err(_) if Instant::now() + Duration::from_secs(1) >= end => {}
                    Err(error) => return Err(error),
                },
            }
        }
    }

    fn apply(&mut self, events: &[serde_json::Value]) -> Result<(), Error> {
        for event in events {
            let (key, entry) = self.client.entry(&event["kv"])?;
            match event["type"] == "DELETE" {
                true => self.entries.remove(&key),
                false => self.entries.insert(key, entry),
            };
        }
        let bytes: usize = self.entries.iter().map(|(key, it)| key.len() + it.value.len()).sum();
        match bytes <= COPY_BYTES_MAX {
            true => Ok(()),
            false => Err(Error::Malformed("the watched keys exceed 16 MiB".into())),
        }
    }
}
