//! Checks the compatibility of subcommands, flags, their values, configuration-file keys and exit
//! codes.
//!
//! No check depends on the wording or layout of `--help`.

use std::process::{Output, Stdio};

use ringlane::server::ServerError;
use ringlane_harness::{repository, ringlane};

use crate::node::{Node, RECORDED_AT, ShiftedClock};
use crate::release::{Facts, Release};
use crate::settings_files::{Variables, config_names};

pub fn run(line: &str) -> Output {
    let mut command = ringlane();
    command.current_dir(repository()).args(line.split_whitespace()).stdin(Stdio::null());
    command.output().unwrap()
}

/// Each subcommand and flag in the Bash completions, as in `ringlane cluster ring --json`.
fn completed() -> Facts {
    let script = String::from_utf8(run("completions bash").stdout).unwrap();
    let (mut command, mut facts) = (String::new(), Facts::new());
    for line in script.lines().map(str::trim) {
        if let Some(label) = line.strip_suffix(')').filter(|it| it.starts_with("ringlane")) {
            command = label.replace("__subcmd__", " ").replace("__", "-");
        } else if let Some(words) = line.strip_prefix("opts=\"") {
            let words = words.trim_end_matches('"').split_whitespace();
            let words = words.filter(|word| !word.starts_with(['<', '[']));
            facts.extend(words.map(|word| format!("{command} {word}")));
        }
    }
    facts.retain(|fact| !fact.split(' ').any(|word| word == "help"));
    facts
}

/// Whether the last word of a line is still recognised, perhaps as a hidden alias. It is unless the
/// error starts like the one for a made-up word. `--help` keeps the command from being executed.
fn is_recognised(line: &str) -> bool {
    let (command, word) = line.rsplit_once(' ').unwrap();
    let try_word = |word| run(&format!("{} {word} --help --help", &command["ringlane".len()..]));
    let made_up = if word.starts_with('-') { "--zzzzzz" } else { "zzzzzz" };
    let unknown = String::from_utf8(try_word(made_up).stderr).unwrap();
    // The error names another word if the subcommand itself is gone.
    let Some((start, _)) = unknown.split_once(made_up) else { return false };
    !try_word(word).stderr.starts_with(format!("{start}{word}").as_bytes())
}

/// A line `key = value` of a configuration file as a flag.
fn as_flag(line: &str) -> String {
    let (key, value) = line.split_once(" = ").unwrap();
    let value = value.replace(['"', '[', ']', ' '], "");
    if key == "verbose" { "--verbose".into() } else { format!("--{key}={value}") }
}

/// The exit code of each line in `input/command-lines.txt`.
fn exit_codes(release: &Release) -> Facts {
    let (mut variables, mut facts) = (Variables::new(release), Facts::new());
    let clock = ShiftedClock::at(RECORDED_AT);
    let flags = variables.substitute("--memory 8MiB --snapshot-dir $DIR/snapshots");
    let node = Node::start(&clock, 1, &flags);
    variables.set("$NODE", node.server.address().to_string());
    variables.set("$ADMIN", node.admin.clone());
    for line in release.input("command-lines.txt") {
        let output = run(&variables.substitute(&line));
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        facts.insert(format!("ringlane {line} => {}", output.status.code().unwrap()));
    }
    node.server.signal("TERM");
    facts.insert(format!("SIGTERM => {}", node.server.ended().code().unwrap()));
    let superseded =
        ServerError::Superseded { node_id: "a".into(), by: ([127, 0, 0, 1], 1).into() };
    facts.insert(format!("superseded by another process => {}", superseded.exit_code()));
    facts
}

#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    release.write_facts("interfaces/flags.txt", &completed());
    release.write_facts("interfaces/exit-codes.txt", &exit_codes(release));
}

#[test]
fn every_subcommand_and_flag_remains() {
    assert!(is_recognised("ringlane check --threads") && !is_recognised("ringlane check --thread"));
    assert!(is_recognised("ringlane cluster ring") && !is_recognised("ringlane cluster rin"));
    for release in Release::all() {
        let mut current = completed();
        let hidden = &release.facts("interfaces/flags.txt") - &current;
        current.extend(hidden.into_iter().filter(|line| is_recognised(line)));
        release.assert_kept("interfaces/flags.txt", &current);
    }
}

#[test]
fn every_setting_is_accepted_as_a_file_key_and_as_a_flag() {
    for release in Release::all() {
        for name in config_names(&release) {
            let variables = Variables::new(&release);
            let lines = release.input(&format!("config/{name}"));
            let flags: Vec<_> = lines.iter().map(|it| as_flag(&variables.substitute(it))).collect();
            let file = format!("--config {}", variables.config_file(&release, &name));
            // `check` refuses a memory directory on a disk, as the server does. It creates none.
            let is_warm = flags.iter().any(|flag| flag.starts_with("--memory-dir"));
            let in_memory = if is_warm { "--memory-dir /dev/shm/ringlane-checked" } else { "" };
            for arguments in [file, flags.join(" ")] {
                let output = run(format!("check {arguments} {in_memory}").trim_end());
                let error = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{}/input/config/{name}: {error}", release.name);
            }
        }
    }
}

#[test]
fn aliases_values_and_exit_codes_remain() {
    for release in Release::all() {
        release.assert_kept("interfaces/exit-codes.txt", &exit_codes(&release));
    }
}
