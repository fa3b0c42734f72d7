//! Records the most recent denied logins and commands for `ACL LOG`.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::VecDeque;

use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Distinct denials kept, as in Redis; a new entry evicts the oldest.
const ENTRIES_MAX: usize = 128;
/// Other nodes get this much of a name, so that a whole log fits into one frame.
const SENT_BYTES_MAX: usize = 256;

/// The ACL log, newest entry first.
#[derive(Clone, Debug, Default)]
pub struct AuditLog {
    entries: VecDeque<Entry>,
    /// The number of entries that have ever been created.
    created: i64,
    /// It has changed since it was last sent to the other nodes.
    is_unsent: bool,
}

/// A denied login or command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// `auth`, or the missing permission.
    pub reason: Cow<'static, str>,
    /// `toplevel`, `multi` or `lua`.
    pub context: Cow<'static, str>,
    /// The refused key or channel, or else the command.
    pub object: Box<[u8]>,
    /// The user's name, as the client has sent it.
    pub user: Box<[u8]>,
}

impl AuditEvent {
    /// The refusal of a command outside a transaction.
    pub fn of_command(reason: &'static str, command: &str, user: &[u8]) -> Self {
        let object = command.as_bytes().into();
        Self { reason: reason.into(), context: "toplevel".into(), object, user: user.into() }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    event: AuditEvent,
    id: i64,
    count: u64,
    first: Instant,
    last: Instant,
}

impl Entry {
    fn write(&self, out: &mut Vec<u8>) {
        let AuditEvent { reason, context, object, user } = &self.event;
        for text in [reason.as_bytes(), context.as_bytes(), object, user] {
            out.put_long(&text[..text.len().min(SENT_BYTES_MAX)]);
        }
        for number in [self.id as u64, self.count, self.first.as_millis(), self.last.as_millis()] {
            out.put_u64(number);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut word = || reader.long().map(|it| String::from_utf8_lossy(it).into_owned().into());
        let [reason, context] = [word()?, word()?];
        Ok(Self {
            event: AuditEvent {
                reason,
                context,
                object: reader.long()?.into(),
                user: reader.long()?.into(),
            },
            id: reader.u64()? as i64,
            count: reader.u64()?,
            first: Instant::from_millis(reader.u64()?),
            last: Instant::from_millis(reader.u64()?),
        })
    }
}

impl AuditLog {
    /// Records `count` more occurrences of `event`. True for the first change since the log was sent.
    pub fn record(&mut self, event: AuditEvent, count: u64, now: Instant) -> bool {
        let same = self.entries.iter().position(|entry| entry.event == event);
        let entry = same.and_then(|at| self.entries.remove(at)).unwrap_or_else(|| {
            self.created += 1;
            Entry { event, id: self.created - 1, count: 0, first: now, last: now }
        });
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(Entry { count: entry.count + count, last: now, ..entry });
        !std::mem::replace(&mut self.is_unsent, true)
    }

    /// The encoded log, if it has changed since the last call.
    pub fn take_unsent(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_unsent).then(|| {
            let mut out = Vec::new();
            self.entries.iter().for_each(|entry| entry.write(&mut out));
            out
        })
    }

    /// Adds the entries of another, encoded log.
    pub fn add(&mut self, log: &[u8]) {
        let mut reader = Reader::new(log);
        while let Ok(new) = Entry::read(&mut reader) {
            self.created = self.created.max(new.id.saturating_add(1));
            match self.entries.iter_mut().find(|known| known.event == new.event) {
                Some(known) => {
                    known.id = known.id.min(new.id);
                    known.count = known.count.saturating_add(new.count);
                    known.first = known.first.min(new.first);
                    known.last = known.last.max(new.last);
                }
                None => self.entries.push_back(new),
            }
        }
        self.entries.make_contiguous().sort_by_key(|entry| Reverse(entry.last));
        self.entries.truncate(ENTRIES_MAX);
    }

    /// Removes all entries.
    pub fn reset(&mut self) {
        self.is_unsent |= !self.entries.is_empty();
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
