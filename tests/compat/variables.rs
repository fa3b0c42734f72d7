//! The variables that 0.2.0 and 0.3.0 give different meanings keep those of 0.3.0, with a way back.

use ringlane_harness::{free_port, ringlane};

use crate::node::scratch;

/// The output of `ringlane check` with these variables.
fn check(variables: &[(&str, &str)]) -> String {
    let mut command = ringlane();
    command.args(["check", "-t", "1", "-m", "64", "-p", &free_port().to_string()]);
    let output = command.envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_variable_that_was_once_ignored_warns_and_can_be_ignored_again() {
    let directory = scratch();
    let directory = directory.to_str().unwrap();
    let report = check(&[("RINGLANE_DIR", directory)]);
    assert!(
        report.contains(directory) && report.contains("RINGLANE_IGNORE=RINGLANE_DIR"),
        "{report}"
    );
    let report = check(&[("RINGLANE_DIR", directory), ("RINGLANE_IGNORE", "SAVE,RINGLANE_DIR")]);
    assert!(!report.contains(directory) && !report.contains("RINGLANE_"), "{report}");
    assert!(check(&[("RINGLANE_SAVE", "yes")]).contains("RINGLANE_SAVE has no effect"));
}
