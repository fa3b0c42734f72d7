//! LATENCY LATEST, HISTORY, RESET and DOCTOR: reports event-loop stalls as Redis latency events.

use std::fmt::Write;

use crate::latency::{STALL_MICROS, StallCause, StallHistory, StallSeries};
use ringlane_protocol::resp::StallQuery;
use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;

/// The reply to a LATENCY subcommand. Times are in milliseconds.
pub fn reply(history: &mut StallHistory, query: StallQuery<'_>, now: Instant) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    let millis = |micros: u32| i64::from(micros / 1000);
    match query {
        StallQuery::Latest => {
            reply.list(seen(history).count());
            for (cause, series) in seen(history) {
                let last = series.latest.back().expect("there was one");
                reply.list(4);
                reply.bytes(cause.name().as_bytes());
                let stats =
                    [last.at.as_secs() as i64, millis(last.micros), millis(series.max_micros)];
                stats.into_iter().for_each(|stat| reply.integer(stat));
            }
        }
        StallQuery::History(name) => {
            let stalls = StallCause::named(name).map(|cause| &history.of(cause).latest);
            reply.list(stalls.map_or(0, |stalls| stalls.len()));
            for stall in stalls.into_iter().flatten() {
                reply.list(2);
                reply.integer(stall.at.as_secs() as i64);
                reply.integer(millis(stall.micros));
            }
        }
        StallQuery::Reset(names) => {
            let is_meant = |cause: &StallCause| {
                names.0.is_empty() || { names }.any(|name| name == cause.name().as_bytes())
            };
            let meant = StallCause::ALL.into_iter().filter(is_meant);
            reply.integer(meant.filter(|cause| history.forget(*cause)).count() as i64);
        }
        StallQuery::Doctor => reply.bytes(report(history, now).as_bytes()),
    }
    bytes
}

/// The former name of [`reply`].
#[deprecated = "use `reply`"]
pub fn answer(history: &mut StallHistory, query: StallQuery<'_>, now: Instant) -> Vec<u8> {
    reply(history, query, now)
}

fn seen(history: &StallHistory) -> impl Iterator<Item = (StallCause, &StallSeries)> {
    let all = StallCause::ALL.into_iter().map(|cause| (cause, history.of(cause)));
    all.filter(|(_, series)| series.count > 0)
}

/// Builds the text of LATENCY DOCTOR, with the worst cause first.
fn report(history: &StallHistory, now: Instant) -> String {
    let mut causes: Vec<_> = seen(history).collect();
    causes.sort_by_key(|(_, series)| u32::MAX - series.max_micros);
    let who = if causes.is_empty() { "No core has" } else { "Cores have" };
    let least = STALL_MICROS / 1000;
    let mut text =
        format!("{who} stalled for {least} ms or more since the start or LATENCY RESET.\n");
    for (cause, StallSeries { latest, count, max_micros }) in causes {
        let age = latest.back().map_or(0, |last| now.since(last.at).as_secs());
        let (name, longest) = (cause.name(), f64::from(*max_micros) / 1000.0);
        let times = if *count == 1 { "time" } else { "times" };
        let _ = writeln!(
            text,
            "\n{name}: {count} {times}, for {longest:.1} ms at most, last {age} s ago. {}",
            advice(cause)
        );
    }
    text
}

fn advice(cause: StallCause) -> &'static str {
    match cause {
        StallCause::Requests => {
            "Requests took the time, or memory that was touched for the first time: SLOWLOG GET names \
             them, and --lock-memory allocates all at the start."
        }
        StallCause::NodeCommand => {
            "A command for the whole node, such as KEYS, INFO or a page of the admin port: SLOWLOG GET \
             names those of clients."
        }
        StallCause::Transactions => "Transactions, or commands on large collections: split them.",
        StallCause::Cluster => "Replication, or copies for other nodes: see `stats cluster`.",
        StallCause::Maintenance => {
            "Expiry, reclaiming memory, or the look at all connections, which grows with their number."
        }
        StallCause::Notifications => "Messages or changes for many subscribers: see PUBSUB NUMPAT.",
        StallCause::Log => "Long values or whole collections were copied for the log of writes.",
        StallCause::Tls => {
            "TLS handshakes: have clients keep their connections, and prefer ECDSA to RSA."
        }
        StallCause::Sending => {
            "The kernel sent long answers, or many connections were closed at once."
        }
        StallCause::Descheduled | StallCause::LateWakeUp => {
            "The host did not run the core. Give it a CPU of its own (--cpus), and look for a CPU quota, \
             swapping, or time that a hypervisor steals."
        }
    }
}
