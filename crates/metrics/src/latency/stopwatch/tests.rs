use super::*;
use ringlane_protocol::ReplyForm;
use ringlane_protocol::resp::{RespCommand, RespForm};

const NOW: Instant = Instant::from_millis(1_700_000_000_000);

/// Has connection 0 make `count` calls in a turn that begins at `micros`.
fn call(watch: &mut Stopwatch, micros: u32, command: RespCommand, count: u32, end: u32) {
    let runs_alone = command == RespCommand::Exec;
    let command = CommandId::of(&ReplyForm::Resp(RespForm::new(command, false)));
    watch.begin_turn(micros);
    watch.arrive(0, 20);
    watch.start(0, &TimedCalls { command, count, key: b"key", end, are_pending: true, runs_alone });
}

fn send(watch: &mut Stopwatch, micros: u32, replied: u32) {
    while watch.has_replied(0, replied, || true) {
        watch.stop(0, HandOver { micros, second: NOW.as_secs(), slow_micros: u64::MAX });
    }
}

/// Name, calls and their time together.
fn totals(watch: &Stopwatch) -> Vec<(&'static str, u64, u64)> {
    let commands = watch.report(NOW).commands;
    commands.iter().map(|(id, times)| (id.name(), times.calls(), times.sum_micros())).collect()
}

#[test]
fn each_batch_of_a_client_that_never_pauses_has_its_own_time() {
    let mut watch = Stopwatch::default();
    // Both the time and the numbers of the pipeline wrap meanwhile.
    let at = |number: u32| number.wrapping_sub(150);
    call(&mut watch, at(0), RespCommand::Get, 1, at(0));
    for number in (100..=1000).step_by(100) {
        call(&mut watch, at(number), RespCommand::Get, 1, at(number));
        send(&mut watch, at(number + 5), at(number - 1));
    }
    assert_eq!(totals(&watch), [("GET", 10, 1050)]);
}

#[test]
fn calls_of_one_turn_are_one_entry_for_each_command() {
    let mut watch = Stopwatch::default();
    for end in 0..1000 {
        call(&mut watch, 10, RespCommand::Get, 3, end);
        call(&mut watch, 10, RespCommand::Set, 1, end);
    }
    assert_eq!(watch.open.len(), 2);
    send(&mut watch, 12, 999);
    assert_eq!(totals(&watch), [("GET", 3000, 6000), ("SET", 1000, 2000)]);
    assert_eq!(watch.report(NOW).windows.map(|window| window.calls()), [4000; 3]);
}

#[test]
fn a_call_ends_with_its_last_key() {
    let mut watch = Stopwatch::default();
    call(&mut watch, 0, RespCommand::MGet, 1, 24);
    call(&mut watch, 50, RespCommand::MGet, 0, 48);
    send(&mut watch, 60, 24);
    send(&mut watch, 70, 48);
    assert_eq!(totals(&watch), [("MGET", 1, 70)]);
}

#[test]
fn a_client_that_reads_nothing_takes_few_entries_and_leaves_none() {
    let mut watch = Stopwatch::default();
    (0..200).for_each(|turn| call(&mut watch, turn, RespCommand::Get, 1, turn));
    assert_eq!((watch.open.len(), watch.report(NOW).untimed), (OPEN_OF_ONE_MAX, 72));
    watch.forget(0);
    assert!(watch.open.is_empty() && !watch.has_replied(0, 200, || false));
}

#[test]
fn a_transaction_is_over_when_the_next_one_begins() {
    let mut watch = Stopwatch::default();
    call(&mut watch, 0, RespCommand::Exec, 1, 0);
    send(&mut watch, 10, 0);
    call(&mut watch, 20, RespCommand::Exec, 1, 0);
    send(&mut watch, 30, 0);
    assert_eq!(totals(&watch), [("EXEC", 1, 30)]);
}

#[test]
fn a_slow_call_tells_where_its_time_went() {
    let mut watch = Stopwatch::default();
    let command = CommandId::of(&ReplyForm::Resp(RespForm::new(RespCommand::Get, false)));
    let calls = TimedCalls {
        command,
        count: 2,
        key: &[b'k'; 70],
        end: 2,
        are_pending: true,
        runs_alone: false,
    };
    let mut stop = |slow_micros| {
        watch.begin_turn(100);
        watch.arrive(0, 180);
        watch.begin_turn(101);
        watch.start(0, &calls);
        watch.begin_turn(121);
        watch.stop(0, HandOver { micros: 421, second: 0, slow_micros })
    };
    assert_eq!(stop(322), None);
    let slow = stop(321).expect("it took that long");
    assert_eq!([slow.queued_micros, slow.waited_micros, slow.turn_micros], [1, 20, 300]);
    assert_eq!((slow.key.len(), slow.key_bytes, slow.received_bytes), (64, 70, 180));
    assert_eq!(watch.report(NOW).slow, 2);
}
