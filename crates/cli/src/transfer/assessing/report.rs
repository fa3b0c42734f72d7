//! The result of an assessment, as text and as JSON.

use std::collections::BTreeMap;
use std::process::ExitCode;

use ringlane_config::size::Size;
use ringlane_config::values::printable;
use serde::Serialize;

/// What a finding is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Topic {
    Command,
    Type,
    Keys,
    Module,
    Setting,
    SetUp,
}

#[derive(PartialEq, Serialize)]
struct Finding {
    topic: Topic,
    name: String,
    text: String,
}

#[derive(Serialize)]
pub(super) struct ServerSummary {
    pub(super) address: String,
    pub(super) software: Option<String>,
}

#[derive(Serialize)]
pub(super) struct SetUp {
    pub(super) name: &'static str,
    pub(super) nodes: u64,
    /// What it replaces.
    pub(super) reason: &'static str,
    /// The `--memory` of each node.
    pub(super) memory_bytes: Option<u64>,
    pub(super) command: String,
}

/// Its fields are those of the JSON object.
#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) servers: Vec<ServerSummary>,
    /// How many commands, settings and keys were checked.
    pub(super) commands: usize,
    pub(super) settings: usize,
    pub(super) keys: u64,
    /// The checked keys of each type.
    pub(super) types: BTreeMap<String, u64>,
    blocking: Vec<Finding>,
    differences: Vec<Finding>,
    not_checked: Vec<Finding>,
    /// The `used_memory` of one node with all keys, and the `--memory` for that.
    pub(super) data_bytes: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    /// The sizes leave out keys that are not checked.
    pub(super) is_lower_bound: bool,
    pub(super) set_up: Option<SetUp>,
}

impl Report {
    pub(super) fn blocks(&mut self, topic: Topic, name: &str, text: &str) {
        add(&mut self.blocking, topic, name, text);
    }

    pub(super) fn differs(&mut self, topic: Topic, name: &str, text: &str) {
        add(&mut self.differences, topic, name, text);
    }

    pub(super) fn not_checked(&mut self, topic: Topic, name: &str, text: &str) {
        add(&mut self.not_checked, topic, name, text);
    }

    pub(super) fn exit_code(&self) -> ExitCode {
        match (self.blocking.len(), self.not_checked.len()) {
            (0, 0) => ExitCode::SUCCESS,
            (0, _) => ExitCode::from(2),
            _ => ExitCode::FAILURE,
        }
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("all its keys are strings") + "\n"
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for ServerSummary { address, software } in &self.servers {
            text += &format!("{} at {address}\n", software.as_deref().unwrap_or("A server"));
        }
        let Self { commands, settings, keys, .. } = self;
        text += &format!("Checked {commands} commands, {settings} settings and {keys} keys");
        let types = self.types.iter().map(|(name, keys)| format!("{keys} {}", printable(name)));
        text += &match Vec::from_iter(types).join(", ") {
            types if types.is_empty() => "\n".into(),
            types => format!(" ({types})\n"),
        };
        for (heading, findings) in [
            ("Blocking", &self.blocking),
            ("Different in Ringlane", &self.differences),
            ("Not checked", &self.not_checked),
        ] {
            if !findings.is_empty() {
                text += &format!("\n{heading}\n");
                text.extend(findings.iter().map(Finding::line));
            }
        }
        format!("{text}\n{}{}\n{}", self.memory_line(), self.set_up_lines(), self.conclusion())
    }

    fn memory_line(&self) -> String {
        let Some((data, memory)) = self.data_bytes.zip(self.memory_bytes) else {
            return "Memory: not checked\n".into();
        };
        let amount = if self.is_lower_bound { "the checked keys alone" } else { "today's keys" };
        format!(
            "Memory: {amount} take about {:.1} MiB in Ringlane, and fit into --memory {}; add to that \
             for growth\n",
            data as f64 / f64::from(1 << 20),
            Size(memory)
        )
    }

    fn set_up_lines(&self) -> String {
        match &self.set_up {
            None => "Set-up: not checked\n".into(),
            Some(SetUp { name, nodes: 1, reason, command, .. }) => {
                format!("Set-up: {name}, for {reason}\n  {command}\n")
            }
            Some(SetUp { name, nodes, reason, command, .. }) => {
                format!("Set-up: a {name} of {nodes} nodes, for {reason}\n  {command}\n")
            }
        }
    }

    fn conclusion(&self) -> String {
        let verdict = match (self.blocking.len(), self.not_checked.len()) {
            (0, 0) => "Nothing blocks the move".into(),
            (0, _) => "Nothing that was checked blocks the move".into(),
            (1, _) => "1 finding blocks the move".into(),
            (count, _) => format!("{count} findings block the move"),
        };
        format!(
            "{verdict}. Redis shows neither the options of commands, nor the calls before its last \
             restart\nor CONFIG RESETSTAT, so run your own tests against Ringlane too.\n"
        )
    }
}

/// The shards of a cluster have most findings in common.
fn add(findings: &mut Vec<Finding>, topic: Topic, name: &str, text: &str) {
    let finding = Finding { topic, name: name.into(), text: text.into() };
    if !findings.contains(&finding) {
        findings.push(finding);
    }
}

impl Finding {
    fn line(&self) -> String {
        let topic = match self.topic {
            Topic::Command => "command",
            Topic::Type => "type",
            Topic::Keys => "keys",
            Topic::Module => "module",
            Topic::Setting => "setting",
            Topic::SetUp => "set-up",
        };
        format!("  {topic:8} {}: {}\n", printable(&self.name), printable(&self.text))
    }
}
