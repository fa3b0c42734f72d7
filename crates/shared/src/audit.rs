//! Records the most recent denied logins and commands for `ACL LOG`.

use std::collections::VecDeque;

use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;

/// Distinct denials kept, as in Redis; a new entry evicts the oldest.
const ENTRIES_MAX: usize = 128;

/// The ACL log, newest entry first.
#[derive(Debug, Default)]
pub struct AuditLog {
    entries: VecDeque<Entry>,
    /// The number of entries that have ever been created.
    created: i64,
}

/// A denied login or command.
#[derive(Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// `auth`, or the missing permission.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The refused key or channel, or else the command.
    pub object: Box<[u8]>,
    /// The user's name, as the client has sent it.
    pub user: Box<[u8]>,
}

impl AuditEvent {
    /// The refusal of a command outside a transaction.
    pub fn of_command(reason: &'static str, command: &str, user: &[u8]) -> Self {
        Self { reason, context: "toplevel", object: command.as_bytes().into(), user: user.into() }
    }
}

#[derive(Debug)]
struct Entry {
    event: AuditEvent,
    id: i64,
    count: u64,
    first: Instant,
    last: Instant,
}

impl AuditLog {
    /// Records `count` more occurrences of `event`.
    pub fn record(&mut self, event: AuditEvent, count: u64, now: Instant) {
        let same = self.entries.iter().position(|entry| entry.event == event);
        let entry = same.and_then(|at| self.entries.remove(at)).unwrap_or_else(|| {
            self.created += 1;
            Entry { event, id: self.created - 1, count: 0, first: now, last: now }
        });
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(Entry { count: entry.count + count, last: now, ..entry });
    }

    /// Removes all entries.
    pub fn reset(&mut self) {
        self.entries.clear();
    }

    /// Writes the latest entries, under Redis' names.
    pub fn write(&self, entries: usize, now: Instant, reply: &mut DataWriter<'_>) {
        reply.list(self.entries.len().min(entries));
        for Entry { event, id, count, first, last } in self.entries.iter().take(entries) {
            reply.map(10);
            reply.bytes(b"count");
            reply.integer(*count as i64);
            for (name, value) in [
                ("reason", event.reason.as_bytes()),
                ("context", event.context.as_bytes()),
                ("object", &event.object),
                ("username", &event.user),
                ("age-seconds", now.since(*last).as_secs_f64().to_string().as_bytes()),
                ("client-info", b""),
            ] {
                reply.bytes(name.as_bytes());
                reply.bytes(value);
            }
            for (name, number) in [
                ("entry-id", *id),
                ("timestamp-created", first.as_millis() as i64),
                ("timestamp-last-updated", last.as_millis() as i64),
            ] {
                reply.bytes(name.as_bytes());
                reply.integer(number);
            }
        }
    }
}
