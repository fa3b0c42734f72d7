//! Records the most recent denied logins and commands for `ACL LOG`, without keys or passwords.

use std::collections::VecDeque;

use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;

/// Distinct denials kept, as in Redis; a new entry evicts the oldest.
const ENTRIES_MAX: usize = 128;

/// The ACL log, newest entry first.
#[derive(Debug, Default)]
pub struct AuditLog(VecDeque<Entry>);

/// A denied login or command.
#[derive(Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// `auth`, or the missing permission.
    pub reason: &'static str,
    /// The refused command.
    pub command: &'static str,
    /// Empty if there is no such user.
    pub user: Box<[u8]>,
}

#[derive(Debug)]
struct Entry {
    event: AuditEvent,
    count: u64,
    last: Instant,
}

impl AuditLog {
    /// Records `count` more occurrences of `event`.
    pub fn record(&mut self, event: AuditEvent, count: u64, now: Instant) {
        let same = self.0.iter().position(|entry| entry.event == event);
        let earlier = same.and_then(|at| self.0.remove(at)).map_or(0, |entry| entry.count);
        self.0.truncate(ENTRIES_MAX - 1);
        self.0.push_front(Entry { event, count: earlier + count, last: now });
    }

    /// Writes the latest entries, under Redis' names.
    pub fn write(&self, entries: usize, now: Instant, reply: &mut DataWriter<'_>) {
        reply.list(self.0.len().min(entries));
        for Entry { event, count, last } in self.0.iter().take(entries) {
            reply.map(6);
            reply.bytes(b"count");
            reply.integer(*count as i64);
            for (name, value) in [
                ("reason", event.reason.as_bytes()),
                ("object", event.command.to_lowercase().as_bytes()),
                ("username", &event.user),
                ("age-seconds", now.since(*last).as_secs_f64().to_string().as_bytes()),
                ("client-info", b""),
            ] {
                reply.bytes(name.as_bytes());
                reply.bytes(value);
            }
        }
    }
}
