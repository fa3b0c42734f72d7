//! Searches for a serial order of a history, and names the anomaly if there is none.
//!
//! An anomaly is a way to weaken the specification. It names a failure if the history has a serial
//! order with it and none without. Detection never depends on this list: a history that no anomaly
//! explains is a failure of its own kind.

use ringlane_testing::linearizability::{Event, Operation, has_serial_order};

use super::model::{Action, Call, Condition};
use crate::explore::Report;
use crate::shrink::shrink;

pub type History = Vec<Event<Action>>;

/// The end of an operation that got no reply, but is known to have taken effect.
pub const EVENTUALLY: u64 = u64::MAX - 1;
/// The search gives up after this many states. That takes many requests with unknown outcomes.
const STATES_MAX: usize = 50_000;
/// The same for each of the many searches that shrink a history.
const SHRINK_STATES_MAX: usize = 1000;
/// The kind of a failure for which the search for an anomaly has given up.
const UNEXPLAINED: &str = "no serial order, for an unknown reason";

struct Anomaly {
    kind: &'static str,
    allow: fn(&mut History),
}

/// The most specific come first.
const ANOMALIES: [Anomaly; 7] = [
    Anomaly { kind: "messages arrive out of order", allow: forget_message_order },
    Anomaly {
        kind: "a command overtakes an earlier one of its pipeline",
        allow: unorder_pipelines,
    },
    Anomaly { kind: "MGET or EXISTS is torn", allow: split_reads },
    Anomaly { kind: "write skew", allow: drop_conditions_of_late_writes },
    Anomaly { kind: "EXEC succeeds although a watched key has changed", allow: drop_watches },
    Anomaly { kind: "a read sees a write that a later read misses", allow: postpone_early_reads },
    Anomaly { kind: "a write takes effect twice", allow: repeat_writes },
];

/// Whether a failure of this kind is an anomaly that a read of an unacknowledged write can cause.
pub fn may_follow_from_early_read(kind: &str) -> bool {
    ANOMALIES[2..=5].iter().any(|anomaly| anomaly.kind == kind)
}

fn actions(history: &mut History) -> impl Iterator<Item = &mut Action> {
    history.iter_mut().map(|event| &mut event.action)
}

fn forget_message_order(history: &mut History) {
    actions(history).flat_map(|it| &mut it.calls).for_each(|call| call.position = None);
}

fn unorder_pipelines(history: &mut History) {
    actions(history).for_each(|action| action.may_overtake = true);
}

/// Makes one `MGET` for each key, and ignores the count of an `EXISTS`.
fn split_reads(history: &mut History) {
    let is_split = |event: &mut Event<Action>| {
        let Action { is_transaction, calls, .. } = &event.action;
        !is_transaction && calls.iter().any(|call| matches!(call.name(), "MGET" | "EXISTS"))
    };
    for event in Vec::from_iter(history.extract_if(.., is_split)) {
        let Call { text, reply, .. } = &event.action.calls[0];
        let Some(values) = reply.as_ref().and_then(|it| it.strip_prefix('[')?.strip_suffix(']'))
        else {
            continue;
        };
        for (key, value) in text.split(' ').skip(1).zip(values.split(' ')) {
            let call = Call {
                text: format!("MGET {key}"),
                reply: Some(format!("[{value}]")),
                position: None,
            };
            let action = Action { calls: vec![call], ..event.action.clone() };
            history.push(Event { action, ..event });
        }
    }
}

/// A transaction with an unknown outcome may write although what it has read is no longer true.
fn drop_conditions_of_late_writes(history: &mut History) {
    let is_late = |event: &Event<Action>| event.ended.is_none_or(|end| end == EVENTUALLY);
    for event in history.iter_mut().filter(|it| it.action.is_transaction && is_late(it)) {
        event.action.condition = Condition::None;
    }
}

fn drop_watches(history: &mut History) {
    for action in actions(history).filter(|it| matches!(it.condition, Condition::Unchanged(_))) {
        action.condition = Condition::None;
    }
}

/// Lets each read take effect as late as the writes of its keys that it overlaps, whatever its place in
/// its pipeline. It must still return a value that its key has at some time.
fn postpone_early_reads(history: &mut History) {
    let writes = Vec::from_iter(history.iter().filter(|it| !it.action.is_read()).cloned());
    let mut pipelines = (0..u64::MAX).rev();
    history.retain_mut(|read| {
        let Some(ended) = read.ended.filter(|_| read.action.is_read()) else { return true };
        let overlapping = Vec::from_iter(writes.iter().filter(|write| {
            let lasts = write.ended.is_none_or(|end| end > read.began);
            lasts && write.began < ended && write.action.shares_key_with(&read.action)
        }));
        if overlapping.iter().any(|write| write.action.client != read.action.client) {
            read.action.pipeline.0 = pipelines.next().expect("a history is shorter");
        }
        let ends = overlapping.iter().map(|write| write.ended.unwrap_or(EVENTUALLY));
        read.ended = ends.chain([ended]).max();
        // Such a read could come last, and leaving it out keeps the search short.
        !overlapping.iter().any(|write| {
            write.ended.is_none_or(|end| end == EVENTUALLY)
                && returns_set(&read.action, &write.action)
        })
    });
}

/// Whether `read` is a read of one key that returns what a SET of `write` stores.
fn returns_set(read: &Action, write: &Action) -> bool {
    let [Call { text, reply: Some(reply), .. }] = &read.calls[..] else { return false };
    let key = text.strip_prefix("GET ").or(text.strip_prefix("MGET ")).unwrap_or_default();
    let set = format!("SET {key} {}", reply.trim_matches(['[', ']']));
    write.calls.iter().any(|call| call.text == set)
}

/// Lets each write take effect once more before it is acknowledged.
fn repeat_writes(history: &mut History) {
    for mut event in Vec::from_iter(history.iter().filter(|it| !it.action.is_read()).cloned()) {
        event.action.is_optional = true;
        event.action.calls.iter_mut().for_each(|call| (call.reply, call.position) = (None, None));
        history.push(event);
    }
}

fn search(history: &History, allowed: &[&Anomaly], states_max: usize) -> Option<bool> {
    let mut history = history.clone();
    allowed.iter().for_each(|anomaly| (anomaly.allow)(&mut history));
    has_serial_order(&history, states_max)
}

/// The anomalies without which a history has no serial order. `None` if the search gave up.
fn classify(history: &History, states_max: usize) -> Option<Vec<&'static str>> {
    if search(history, &[], states_max)? {
        return Some(Vec::new());
    }
    let mut is_decided = true;
    for count in 1..=ANOMALIES.len() {
        let mut allowed = Vec::from_iter(&ANOMALIES[..count]);
        let outcome = search(history, &allowed, states_max);
        is_decided &= outcome.is_some();
        if outcome == Some(true) {
            for index in (0..count - 1).rev() {
                let others = [&allowed[..index], &allowed[index + 1..]].concat();
                if search(history, &others, states_max) == Some(true) {
                    allowed = others;
                }
            }
            return Some(allowed.iter().map(|anomaly| anomaly.kind).collect());
        }
    }
    Some(vec![if is_decided { "no serial order" } else { UNEXPLAINED }])
}

/// Reports the anomalies of a history.
pub fn check(history: &History, report: &mut Report) {
    report.count("history");
    let Some(mut kinds) = classify(history, STATES_MAX) else {
        return report.count("undecided history");
    };
    // That is rare enough for a much longer search.
    if kinds == [UNEXPLAINED] {
        kinds = classify(history, 40 * STATES_MAX).unwrap_or(kinds);
    }
    let is_new = |kind| !report.failures.iter().any(|failure| failure.kind == kind);
    let evidence = match kinds.iter().copied().any(is_new) {
        true => evidence(history, &kinds),
        false => String::new(),
    };
    kinds.iter().for_each(|kind| report.fail(kind, &evidence));
}

/// Prints a history without the reads that its anomalies do not need. Leaving out a read cannot
/// cause an anomaly, so this also shrinks what real processes have done only once.
fn evidence(history: &History, kinds: &[&str]) -> String {
    let (reads, writes): (History, History) =
        history.iter().cloned().partition(|it| it.action.is_read());
    let whole = |reads: &[Event<Action>]| [reads, &writes].concat();
    let has_anomalies =
        |reads: &[_]| classify(&whole(reads), SHRINK_STATES_MAX).is_some_and(|it| it == kinds);
    let mut history = whole(&shrink(reads, 24, has_anomalies));
    history.sort_by_key(|event| (event.began, event.action.pipeline));
    let lines = history.iter().map(|Event { action, began, ended }| {
        let ended = ended.filter(|end| *end < EVENTUALLY).map(|end| end.to_string());
        format!("  {began:>5}..{:<5} {action}\n", ended.unwrap_or_default())
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line is `began ended`, an optional `unless KEY`, and calls as `; COMMAND -> REPLY`. An
    /// end of 0 is none. Lines that begin at the same time are one pipeline.
    fn kinds_of(lines: &[&str]) -> Vec<&'static str> {
        let events = lines.iter().enumerate().map(|(index, line)| {
            let mut parts = line.split("; ");
            let head = Vec::from_iter(parts.next().unwrap().split(' '));
            let [began, ended] = [head[0], head[1]].map(|time| time.parse().unwrap());
            let calls = Vec::from_iter(parts.map(|call| {
                let (text, reply) = call.split_once(" -> ").unwrap();
                Call {
                    text: text.into(),
                    reply: (reply != "?").then(|| reply.into()),
                    position: None,
                }
            }));
            let mut action = Action::plain(index, (began, index), calls);
            action.is_transaction = action.calls.len() > 1 || head.len() > 2;
            if let Some(key) = head.get(3) {
                action.condition =
                    Condition::Exists { key: super::super::model::key_index(key), exists: false };
            }
            Event { action, began, ended: Some(ended).filter(|end| *end > 0) }
        });
        classify(&events.collect(), STATES_MAX).unwrap()
    }

    #[test]
    fn each_anomaly_gets_its_name() {
        let overtaken =
            ["1 9; SET @a 1 -> OK", "1 9; SET @b 1 -> OK", "2 3; MGET @a @b -> [nil 1]"];
        assert_eq!(kinds_of(&overtaken), [ANOMALIES[1].kind]);
        let torn = ["1 9; MSET @a 1 @b 1 -> OK", "2 3; MGET @a @b -> [nil 1]"];
        assert_eq!(kinds_of(&torn), [ANOMALIES[2].kind]);
        let skewed =
            ["1 0 unless @a; SET @b 1 -> ?", "2 3 unless @b; SET @a 2 -> OK", "4 5; GET @b -> 1"];
        assert_eq!(kinds_of(&skewed), [ANOMALIES[3].kind]);
        let back = ["1 9; SET @a 1 -> OK", "2 3; GET @a -> 1", "4 5; GET @a -> nil"];
        assert_eq!(kinds_of(&back), [ANOMALIES[5].kind]);
        let invented = ["1 9; SET @a 1 -> OK", "2 3; GET @a -> 2"];
        assert_eq!(kinds_of(&invented), ["no serial order"]);
        let twice = ["1 9; SET @a 1 -> OK", "2 3; GETDEL @a -> 1", "10 11; GETDEL @a -> 1"];
        assert_eq!(kinds_of(&twice), [ANOMALIES[6].kind]);
    }

    #[test]
    fn a_message_orders_the_rest_of_its_pipeline_unless_its_outcome_was_unknown() {
        let call = |text: &str, reply: Option<&str>, position| Call {
            text: text.into(),
            reply: reply.map(Into::into),
            position,
        };
        for may_be_late in [false, true] {
            let calls = vec![call("SET @a 1", None, None), call("PUBLISH @news 1", None, Some(0))];
            let write = Action::plain(0, (0, 0), calls);
            let publish = Action::plain(1, (1, 0), vec![call("PUBLISH @news 2", None, Some(1))]);
            let read = Action::plain(1, (1, 1), vec![call("GET @a", Some("nil"), None)]);
            let history = [
                Event { action: write, began: 1, ended: Some(EVENTUALLY) },
                Event {
                    action: Action { may_be_late, ..publish },
                    began: 2,
                    ended: Some(EVENTUALLY),
                },
                Event { action: read, began: 2, ended: Some(3) },
            ];
            assert_eq!(has_serial_order(&history, STATES_MAX), Some(may_be_late));
        }
    }

    #[test]
    fn only_a_pop_that_could_have_taken_a_job_explains_its_loss() {
        let (push, empty) = ("1 2; RPUSH @c 1 -> 1", "5 6; LRANGE @c 0 -1 -> []");
        assert_eq!(kinds_of(&[push, "3 0; LPOP @c -> ?", empty]), [""; 0]);
        assert_eq!(kinds_of(&[push, "7 0; LPOP @c -> ?", empty]), ["no serial order"]);
        assert_eq!(kinds_of(&[push, "3 0; LPOP @b -> ?", empty]), ["no serial order"]);
    }
}
