//! Tests that the configuration files and user files of earlier releases still yield the same
//! settings, logins and permissions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ringlane_harness::authority::Authority;
use ringlane_harness::{free_port, free_ports};

use crate::node::{Node, RECORDED_AT, ShiftedClock, first_cpu, scratch, word};
use crate::release::{Facts, Release, file_name, files, write_new};
use crate::script::{call, try_call};

/// The values of the `$NAME` variables in a release's input files.
pub struct Variables {
    values: BTreeMap<&'static str, String>,
    directory: PathBuf,
    _authority: Authority,
}

impl Variables {
    pub fn new(release: &Release) -> Self {
        let (directory, authority) = (scratch(), Authority::new());
        let copy = |name: &str| {
            write_new(&directory.join(name), release.text(&format!("input/{name}")).as_bytes());
            word(&directory.join(name))
        };
        let local = |name: &str, source: String| {
            write_new(&directory.join(name), &std::fs::read(source).unwrap());
            word(&directory.join(name))
        };
        let mut values = BTreeMap::from([
            ("$DIR", word(&directory)),
            ("$CPU", first_cpu()),
            ("$KEY", copy("cluster.key")),
            ("$PASSWORDS", copy("users.txt")),
            ("$USERS", copy("users.toml")),
            ("$CERT", local("node.pem", authority.issue("localhost"))),
            ("$AUTHORITY", local("ca.pem", authority.file())),
            ("$CRL", local("crl.pem", authority.revoke(&[]))),
            ("$SHARD_PORTS", free_ports(2).to_string()),
        ]);
        for name in ["$PORT1", "$PORT2", "$PORT3", "$PORT4", "$PORT5"] {
            values.insert(name, free_port().to_string());
        }
        Self { values, directory, _authority: authority }
    }

    pub fn set(&mut self, name: &'static str, value: String) {
        self.values.insert(name, value);
    }

    pub fn substitute(&self, text: &str) -> String {
        self.values.iter().fold(text.into(), |text, (name, value)| text.replace(name, value))
    }

    /// Writes the configuration file `input/config/NAME`, and returns its path.
    pub fn config_file(&self, release: &Release, name: &str) -> String {
        let text = self.substitute(&release.text(&format!("input/config/{name}")));
        write_new(&self.directory.join(name), text.as_bytes());
        word(&self.directory.join(name))
    }
}

pub fn config_names(release: &Release) -> Vec<String> {
    files(&release.path("input/config")).iter().map(|path| file_name(path).into()).collect()
}

/// The settings of servers that were started with the configuration files, or without them.
fn settings(release: &Release, uses_files: bool) -> Facts {
    let (clock, mut facts) = (ShiftedClock::at(RECORDED_AT), Facts::new());
    for name in ["standalone.toml", "cluster.toml"] {
        let variables = Variables::new(release);
        let flags = format!("--config {}", variables.config_file(release, name));
        let node = Node::start(&clock, 1, if uses_files { &flags } else { "--memory 8MiB" });
        let config = call(&mut node.server.connect(), &["CONFIG", "GET", "*"]);
        let fact = |it: &[_]| format!("{name}: CONFIG GET {} => {}", it[0], it[1]);
        facts.extend(config.elements().chunks(2).map(fact));
        let stats = node.server.connect().stats_of("settings");
        facts.extend(stats.iter().map(|(key, value)| format!("{name}: stats {key} => {value}")));
    }
    facts
}

/// Whether each line of `input/logins.txt` is accepted, or the code of its error.
fn logins(release: &Release) -> Facts {
    let (clock, variables) = (ShiftedClock::at(RECORDED_AT), Variables::new(release));
    let mut facts = Facts::new();
    for file in ["$PASSWORDS", "$USERS"] {
        let flags = variables.substitute(&format!("--memory 8MiB --auth-file {file}"));
        let node = Node::start(&clock, 1, &flags);
        for line in release.input("logins.txt").iter().filter(|line| line.starts_with(file)) {
            let mut client = node.server.connect();
            let outcome = |command: &str| {
                let words: Vec<_> = command.split(' ').map(|it| it.replace('_', " ")).collect();
                let reply = try_call(&mut client, &words);
                let code = reply.to_string().split(' ').next().map(str::to_owned);
                code.filter(|_| reply.is_error()).unwrap_or("ok".into())
            };
            let outcomes: Vec<_> = line.split("; ").skip(1).map(outcome).collect();
            facts.insert(format!("{line} => {}", outcomes.join("; ")));
        }
    }
    facts
}

#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    // Ports and paths differ between two runs, and a default is not an effect of the file.
    let persistent = &settings(release, true) & &settings(release, true);
    release.write_facts("replies/config.txt", &(&persistent - &settings(release, false)));
    release.write_facts("replies/logins.txt", &logins(release));
}

#[test]
fn configuration_files_yield_the_same_settings() {
    for release in Release::all() {
        release.assert_kept("replies/config.txt", &settings(&release, true));
    }
}

#[test]
fn user_files_yield_the_same_logins_and_permissions() {
    for release in Release::all() {
        release.assert_kept("replies/logins.txt", &logins(&release));
    }
}
