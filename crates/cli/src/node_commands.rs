//! CLI commands that inspect a running node, its items and its settings (`docs/reference/cli.md`).
//!
//! Each command prints human-readable text, or JSON with `--json`, and the output is the same
//! through a client port and the admin port. Untrusted strings, such as keys, never reach a
//! terminal as control characters.

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::CliError;
use super::client::{NodeClient, Port};
use super::dialling::Dialling;
use super::local_node::CLIENT_DEFAULT;
use table::Table;

mod configuring;
mod deleting;
mod items;
mod monitor;
mod reports;
mod stats;
mod table;
mod top;
mod units;

/// What may be asked of a node.
#[derive(Debug, Subcommand)]
pub enum NodeOperation {
    /// Show a live full-screen dashboard of a running node.
    Top(top::TopArguments),
    /// Print statistics of a running node.
    Stats {
        /// The topic, such as settings, items, slabs, memory, prefixes, rates, conns, cores,
        /// commands, latency or cluster
        #[arg(default_value = "general")]
        topic: String,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Print the slow log, with a breakdown of the time of each command.
    Slowlog(NodeArguments),
    /// Stream the requests of clients until interrupted.
    Monitor(monitor::MonitorArguments),
    /// Print the largest keys of a node.
    Bigkeys(NodeArguments),
    /// Print the most requested keys of a node.
    Hotkeys(NodeArguments),
    /// Print the value of a key; exit code 2 if the key does not exist.
    Get(items::KeyArguments),
    /// Store a value under a key.
    Set(items::SetArguments),
    /// Delete a key, or all that match a pattern; exit code 2 if the one key does not exist.
    Delete(deleting::DeleteArguments),
    /// Print the TTL of a key in seconds; exit code 2 if the key does not exist.
    Ttl(items::KeyArguments),
    /// List keys; on the main port of a cluster node, those of the whole cluster.
    Keys(items::ListArguments),
    /// Show or change the settings of a running node.
    #[command(subcommand)]
    Config(configuring::ConfigOperation),
}

/// Which node to ask, and the output format.
#[derive(Args, Debug)]
pub struct NodeArguments {
    /// Client address of the node, or the path of its unix socket
    /// [default: that of --config, or 127.0.0.1:11211]
    #[arg(long, value_name = "ADDR:PORT")]
    address: Option<String>,
    /// Use the node's admin port instead
    #[arg(long, value_name = "ADDR:PORT", conflicts_with = "address")]
    admin: Option<String>,
    #[command(flatten)]
    dialling: Dialling,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl NodeArguments {
    /// Takes what the flags omit from the node's configuration file.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        self.dialling.complete_either(&mut self.address, &mut self.admin)
    }

    pub(super) fn port(&self) -> Port<'_> {
        match &self.admin {
            Some(admin) => Port::Admin(admin, &self.dialling),
            None => Port::Client(self.address.as_deref().unwrap_or(CLIENT_DEFAULT), &self.dialling),
        }
    }

    /// Whether JSON is wanted.
    pub(super) fn wants_json(&self) -> bool {
        self.json
    }

    fn node_client(&self) -> NodeClient<'_> {
        NodeClient::new(self.port(), 0)
    }

    /// Refuses the admin port for a `command` that it has no page for.
    fn require_client_port(&self, command: &str) -> Result<(), CliError> {
        let refusal = format!("the admin port has no {command}: give a client port as --address");
        self.admin.is_none().then_some(()).ok_or(CliError(refusal))
    }

    /// Prints one line: the one of the two that is wanted.
    fn print(&self, json: &Value, text: &str) -> Outcome {
        let line = if self.json { harmless(json) } else { text.into() };
        print((line + "\n").as_bytes())
    }

    fn print_table(&self, table: Table) -> Outcome {
        let text = table.lines().join("\n");
        self.print(&table.rows.into(), &text)
    }
}

/// Why a command ends early.
#[derive(Debug)]
enum Stop {
    Failed(CliError),
    /// The key does not exist. Scripts must be able to distinguish this from a failure.
    NoSuchKey,
    /// The reader has closed the output, as after `| head`.
    Unread,
}

impl From<CliError> for Stop {
    fn from(error: CliError) -> Self {
        Stop::Failed(error)
    }
}

type Outcome = Result<(), Stop>;

impl NodeOperation {
    fn node(&mut self) -> &mut NodeArguments {
        use configuring::ConfigOperation::{Get, Set};
        match self {
            Self::Stats { node, .. }
            | Self::Slowlog(node)
            | Self::Bigkeys(node)
            | Self::Hotkeys(node)
            | Self::Config(Get { node, .. } | Set { node, .. }) => node,
            Self::Top(arguments) => &mut arguments.node,
            Self::Monitor(arguments) => &mut arguments.node,
            Self::Get(key) | Self::Ttl(key) => &mut key.node,
            Self::Delete(arguments) => &mut arguments.node,
            Self::Set(arguments) => &mut arguments.key.node,
            Self::Keys(arguments) => &mut arguments.node,
        }
    }

    /// Asks the node and prints what it says.
    pub fn execute(mut self) -> Result<ExitCode, CliError> {
        self.node().complete()?;
        let table = |node: NodeArguments, report: reports::Report| {
            node.print_table(report(&mut node.node_client())?)
        };
        let outcome = match self {
            NodeOperation::Top(arguments) => top::run(arguments),
            NodeOperation::Stats { topic, node } => stats::print(&node, &topic),
            NodeOperation::Slowlog(node) => table(node, reports::slow_log),
            NodeOperation::Monitor(arguments) => monitor::run(&arguments),
            NodeOperation::Bigkeys(node) => table(node, reports::big_keys),
            NodeOperation::Hotkeys(node) => table(node, reports::hot_keys),
            NodeOperation::Get(arguments) => items::get(&arguments),
            NodeOperation::Set(arguments) => items::set(arguments),
            NodeOperation::Delete(arguments) => deleting::run(arguments),
            NodeOperation::Ttl(arguments) => items::ttl(&arguments),
            NodeOperation::Keys(arguments) => items::list(&arguments),
            NodeOperation::Config(operation) => operation.execute(),
        };
        match outcome {
            Ok(()) | Err(Stop::Unread) => Ok(ExitCode::SUCCESS),
            Err(Stop::NoSuchKey) => Ok(ExitCode::from(2)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }
}

/// Reads the value of `--count`.
fn count(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or("is not a count: use a number from 1")
}

/// JSON with escapes also for the control characters that it may have raw: U+009B begins a command to a terminal.
fn harmless(json: &Value) -> String {
    let mut text = String::new();
    for character in json.to_string().chars() {
        match character.is_control() {
            true => text += &format!("\\u{:04x}", u32::from(character)),
            false => text.push(character),
        }
    }
    text
}

/// Writes to standard output at once.
fn print(bytes: &[u8]) -> Outcome {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Stop::Unread,
        _ => CliError(format!("cannot write the output: {error}")).into(),
    })
}
