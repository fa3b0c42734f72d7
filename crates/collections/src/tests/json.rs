//! Tests JSON documents as they are stored in blocks.

use super::*;
use KeyCommand::*;

/// An object of `count` members with about 50 bytes each.
fn users(count: usize) -> String {
    let user = |number| format!(r#""user{number}":{{"visits":[{number}],"name":"somebody-else"}}"#);
    format!("{{{}}}", Vec::from_iter((0..count).map(user)).join(","))
}

#[test]
fn a_document_changes_wholly_or_not_at_all_when_memory_runs_out() {
    let long = format!(r#""{}""#, "x".repeat(700));
    for (command, arguments) in [
        (JsonSet, format!("$ {}", users(300))),
        (JsonSet, format!("$.*.name {long}")),
        (JsonArrAppend, format!("$..visits {long} {long}")),
        (JsonMerge, format!(r#"$ {{"user1":null,"a":{0},"z":{0}}}"#, users(100))),
    ] {
        let mut bench = Bench::new(ValueType::Json);
        bench.ask(JsonSet, &format!("$ {}", users(100)));
        let mut refusals = 0;
        loop {
            bench.memory.left = refusals;
            if !bench.ask(command, &arguments).starts_with("-OOM") {
                break;
            }
            assert_eq!(bench.ask(JsonGet, ""), users(100));
            refusals += 1;
        }
        let mut ample = Bench::new(ValueType::Json);
        ample.ask(JsonSet, &format!("$ {}", users(100)));
        ample.ask(command, &arguments);
        assert!(refusals > 0 && bench.ask(JsonGet, "") == ample.ask(JsonGet, ""), "{command:?}");
    }
}

#[test]
fn commands_that_remove_values_need_no_memory() {
    let numbers = format!("[{}]", vec!["1234567"; 3000].join(","));
    for (command, arguments) in [
        (JsonClear, "$"),
        (JsonClear, "$.numbers"),
        (JsonClear, "$.numbers[*]"),
        (JsonClear, "$.users.*"),
        (JsonDel, "$..name"),
        (JsonArrPop, "$..visits"),
        (JsonArrTrim, "$.numbers 7 8"),
    ] {
        let [full, ample] = [0, usize::MAX].map(|left| {
            let mut bench = Bench::new(ValueType::Json);
            bench.ask(JsonSet, &format!(r#"$ {{"numbers":{numbers},"users":{}}}"#, users(200)));
            bench.memory.left = left;
            [bench.ask(command, arguments), bench.ask(JsonGet, "")]
        });
        assert!(full == ample && !full[0].starts_with('-'), "{command:?} {arguments}: {}", full[0]);
    }
}

#[test]
fn a_number_changes_without_a_look_at_the_long_string_beside_it() {
    let mut bench = Bench::new(ValueType::Json);
    let long = "x".repeat(90_000);
    bench.ask(JsonSet, &format!(r#"$ {{"a":"{long}","n":9,"users":{},"z":"{long}"}}"#, users(500)));
    bench.memory.longest_used.set(0);
    bench.replies(&[
        (JsonNumIncrBy, "n 1", "*1 :10"),
        (JsonNumIncrBy, "$.users.user250.visits[0] 1", "*1 :251"),
        (JsonGet, "$.m", "[]"),
    ]);
    assert!(bench.memory.longest_used.get() < long.len());
}
