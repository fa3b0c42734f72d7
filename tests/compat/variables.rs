//! The variables that 0.2.0 and 0.3.0 give different meanings keep those of 0.3.0, with a way back.

use std::process::Command;

use ringlane_harness::{free_port, has_tool, require, ringlane, ringlane_by};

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

#[test]
fn a_client_command_names_the_node_of_ringlane_config_and_can_ignore_it() {
    require!(has_tool("ip"), "iproute2");
    let has_namespaces = Command::new("unshare").args(["-n", "true"]).status();
    require!(has_namespaces.is_ok_and(|it| it.success()), "permission to create namespaces");
    let config = scratch().join("ringlane.toml");
    std::fs::write(&config, "port = 12000\n").unwrap();
    // The default port is free only in a network of its own.
    let script = r#"
        ip link set lo up || exit
        for port in 11211 12000; do
            "$0" -m 16 -t 1 --log off -p $port &
            until "$0" set port $port --address 127.0.0.1:$port >/dev/null 2>&1; do sleep 0.05; done
        done
        "$0" get port
        RINGLANE_IGNORE=CONFIG "$0" get port
    "#;
    let prefix =
        ["timeout", "-s", "KILL", "60", "unshare", "-np", "--kill-child", "sh", "-c", script];
    let output = ringlane_by(&prefix).env("RINGLANE_CONFIG", &config).output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert_eq!(String::from_utf8_lossy(&output.stdout).replace('\n', ""), "1200011211", "{notes}");
    assert!(notes.contains("RINGLANE_IGNORE=CONFIG selects 127.0.0.1:11211"), "{notes}");
}
