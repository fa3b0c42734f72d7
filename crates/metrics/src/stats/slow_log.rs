//! Renders the slow log for `stats slowlog`, the `/slowlog` endpoint and SLOWLOG GET.

use serde_json::{Map, Value, json};

use super::hot_keys::url_encoded;
use super::{Emit, Snapshot};
use crate::latency::{SlowEntry, SlowLog};
use ringlane_types::data::DataWriter;

/// Entries that `stats slowlog` shows: each has sixteen lines, and a core writes all in one turn.
const SHOWN_MAX: usize = 32;

/// What is shown of an entry. Key and name are url-encoded as in dumps, and left out if there is none.
fn fields(entry: &SlowEntry) -> impl Iterator<Item = (&'static str, Value)> {
    let calls = &entry.calls;
    let waited_for = match (calls.waited_micros, calls.were_pending) {
        (0, _) => "nothing",
        (_, true) => "answer",
        (_, false) => "send",
    };
    let fields = [
        ("time", entry.at.as_secs().into()),
        ("us", calls.micros().into()),
        ("protocol", calls.command.protocol().into()),
        ("command", calls.command.name().to_lowercase().into()),
        ("calls", calls.count.into()),
        ("key", url_encoded(&calls.key).into()),
        ("key_bytes", calls.key_bytes.into()),
        ("received_bytes", calls.received_bytes.into()),
        ("sent_bytes", entry.sent_bytes.into()),
        ("client", url_encoded(entry.client.as_bytes()).into()),
        ("client_name", url_encoded(entry.client_name.as_bytes()).into()),
        ("core", entry.core.into()),
        ("queued_us", calls.queued_micros.into()),
        ("waited_us", calls.waited_micros.into()),
        ("waited_for", waited_for.into()),
        ("turn_us", calls.turn_micros.into()),
    ];
    fields.into_iter().filter(|(_, value): &(_, Value)| value != "")
}

/// The settings, and how many calls were slow.
fn summary(snapshot: &Snapshot<'_>) -> [(&'static str, Value); 3] {
    let config = snapshot.slow_log.config();
    [
        ("threshold_us", config.threshold_micros.into()),
        ("max_len", config.entries_max.into()),
        ("slow_calls", snapshot.sum(|core| core.latency.slow).into()),
    ]
}

/// Renders `stats slowlog`: the summary, then the latest entries as `ID:FIELD`, the latest first.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    for (name, value) in summary(snapshot) {
        emit(format_args!("{name}"), format_args!("{value}"));
    }
    for (id, entry) in snapshot.slow_log.entries().take(SHOWN_MAX) {
        for (name, value) in fields(entry) {
            match value {
                Value::String(text) => emit(format_args!("{id}:{name}"), format_args!("{text}")),
                number => emit(format_args!("{id}:{name}"), format_args!("{number}")),
            }
        }
    }
}

/// Returns the slow log as JSON, with all entries.
pub fn page(snapshot: &Snapshot<'_>) -> Value {
    let entries = snapshot.slow_log.entries().map(|(id, entry)| {
        let fields = fields(entry).chain([("id", id.into())]);
        fields.map(|(name, value)| (name.into(), value)).collect::<Map<String, Value>>()
    });
    let mut page = json!({ "entries": entries.collect::<Vec<_>>() });
    summary(snapshot).into_iter().for_each(|(name, value)| page[name] = value);
    page
}

/// Writes the latest `count` entries as Redis does: id, time, duration, arguments, address, name.
pub fn write_entries(slow_log: &SlowLog, count: usize, reply: &mut DataWriter<'_>) {
    let entries = slow_log.entries().take(count);
    reply.list(entries.len());
    for (id, SlowEntry { calls, at, client, client_name, .. }) in entries {
        reply.list(6);
        for number in [id, at.as_secs(), calls.micros()] {
            reply.integer(number as i64);
        }
        let names = calls.command.name().split('|');
        let (has_key, has_more) = (!calls.key.is_empty(), calls.count > 1);
        reply.list(names.clone().count() + usize::from(has_key) + usize::from(has_more));
        names.for_each(|name| reply.bytes(name.as_bytes()));
        match calls.key_bytes as usize - calls.key.len() {
            0 if has_key => reply.bytes(&calls.key),
            0 => {}
            more => {
                reply.bytes(&[&calls.key, format!("... ({more} more bytes)").as_bytes()].concat())
            }
        }
        if has_more {
            reply.bytes(format!("... ({} more calls)", calls.count - 1).as_bytes());
        }
        reply.bytes(client.as_bytes());
        reply.bytes(client_name.as_bytes());
    }
}
