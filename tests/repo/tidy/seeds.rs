//! Checks that every property test takes its seed from `ringlane-seeded`, so that a failure can be
//! reproduced.

use super::{SEEDED, Source, has_word};

/// Names that run a property without the seeded macro.
const UNSEEDED: [&str; 2] = ["TestRunner", "unseeded_proptest"];

pub fn unseeded_tests(source: &Source, breaches: &mut Vec<String>) {
    if source.path.starts_with(SEEDED) || source.path == file!() {
        return;
    }
    for (number, line) in source.code() {
        for name in UNSEEDED.into_iter().filter(|name| has_word(line, name)) {
            let path = &source.path;
            breaches.push(format!("{path}:{number}: {name}: use ringlane_seeded::proptest!"));
        }
    }
}

#[test]
fn a_property_outside_the_seeded_macro_is_found() {
    let count = |text: &str| {
        let mut breaches = Vec::new();
        unseeded_tests(&Source { path: "src/a.rs".into(), text: text.into() }, &mut breaches);
        breaches.len()
    };
    assert_eq!(count("let runner = prop::test_runner::TestRunner::default();"), 1);
    assert_eq!(count("ringlane_seeded::unseeded_proptest! {"), 1);
    assert_eq!(count("proptest! {"), 0);
}

#[test]
fn only_the_seeded_crate_depends_on_proptest() {
    let lock = std::fs::read_to_string(ringlane_harness::repository().join("Cargo.lock"));
    let lock = lock.expect("Cargo.lock is readable");
    let is_proptest = |line: &str| line.trim_start().split(['"', ' ']).nth(1) == Some("proptest");
    let dependents: Vec<&str> = lock
        .split("[[package]]\n")
        .filter(|package| package.lines().any(is_proptest))
        .filter_map(|package| package.split('"').nth(1))
        .collect();
    assert_eq!(dependents, ["ringlane-seeded"], "depend on ringlane-seeded instead of proptest");
}
