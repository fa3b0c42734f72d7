//! Rejects `#[path]` attributes on modules, and tests that print a skip message instead of skipping
//! through the harness. Test runners hide the output of a passing test.

use super::{HARNESS, Source, has_path};

/// Compiles product files a second time, against loom's atomics.
const MODEL_CHECK: &str = "crates/io/tests/model.rs";

/// A module is in the file that its name gives. Shared test code belongs in a crate.
pub fn path_attributes(source: &Source, breaches: &mut Vec<String>) {
    for (number, line) in source.code().filter(|_| source.path != MODEL_CHECK) {
        let line = line.trim_start();
        if line.starts_with("#[") && (line.contains("[path =") || line.contains(" path =")) {
            breaches.push(format!("{}:{number}: #[path]: move the module instead", source.path));
        }
    }
}

/// Test runners hide what a passing test prints, so a test skips only through the harness.
pub fn printed_skips(source: &Source, breaches: &mut Vec<String>) {
    let is_test = source.path.contains("tests/") || source.path.ends_with("tests.rs");
    if !is_test || source.path.starts_with(HARNESS) {
        return;
    }
    let lines: Vec<(usize, &str)> = source.code().collect();
    for (index, &(number, line)) in lines.iter().enumerate() {
        let prints = ["print!", "println!", "eprint!", "eprintln!", "writeln!"];
        if !prints.iter().any(|name| has_path(line, name)) || line.trim_start().starts_with('"') {
            continue;
        }
        // rustfmt moves a long message to the next line.
        let next = lines.get(index + 1).filter(|_| line.ends_with('(')).map_or("", |next| next.1);
        if [line, next].iter().any(|line| line.to_lowercase().contains("\"skip")) {
            breaches.push(format!("{}:{number}: a printed skip: use require!", source.path));
        }
    }
}

#[test]
fn path_attributes_and_printed_skips_are_found() {
    let count = |rule: fn(&Source, &mut Vec<String>), text: &str| {
        let mut breaches = Vec::new();
        rule(&Source { path: "tests/server/a.rs".into(), text: text.into() }, &mut breaches);
        breaches.len()
    };
    assert_eq!(count(path_attributes, "    #[path = \"../b.rs\"]\nmod b;"), 1);
    assert_eq!(count(path_attributes, "#[cfg_attr(test, path = \"b.rs\")]\nmod b;"), 1);
    assert_eq!(count(path_attributes, "let path = 1; // #[path = \"b.rs\"]"), 0);
    let printed =
        |name: &str, arguments: &str| count(printed_skips, &format!("{name}!({arguments}"));
    assert_eq!(printed("return println", "\"SKIPPED: no curl\");"), 1);
    assert_eq!(printed("eprintln", "\n    \"skipped: no memcached\"\n);"), 1);
    assert_eq!(printed("println", "\"{count} keys\");\nlet word = \"SKIP\";"), 0);
}
