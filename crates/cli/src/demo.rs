//! `ringlane demo`: runs three nodes on loopback under a light load, and restarts those that are killed.
//!
//! The nodes are child processes without files. This thread starts and stops them, and never waits
//! for a reply. Other threads send the load and ask for the cluster's state.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use ringlane_config::values::UnitDuration;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::CliError;
use clients::Clients;
use node::Node;

mod clients;
mod node;

/// The interval at which signals and exits are noticed.
const TICK: Duration = Duration::from_millis(50);

#[derive(Args, Debug)]
pub(crate) struct DemoArguments {
    /// The first of nine consecutive ports on 127.0.0.1 [default: 17001, or the next that are free]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// How long a killed node stays down
    #[arg(long, value_name = "DURATION", default_value = "15s")]
    restart_after: UnitDuration,
    /// Become a node of the demo that has this process id.
    #[arg(long, hide = true)]
    child_of: Option<u32>,
    /// The flags of that node.
    #[arg(last = true, hide = true, requires = "child_of")]
    flags: Vec<OsString>,
}

/// Runs until a signal arrives. Dropping the nodes kills them, also after an error.
pub(crate) fn run(arguments: &DemoArguments) -> Result<ExitCode, CliError> {
    if let Some(parent) = arguments.child_of {
        return Err(node::become_server(parent, &arguments.flags));
    }
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let registered = signal_hook::flag::register(signal, is_stopped.clone());
        registered.map_err(|error| CliError(format!("cannot handle signals: {error}")))?;
    }
    let restart_after = arguments.restart_after.0;
    let mut nodes = node::start_all(arguments.port)?;
    let clients = Clients::start(nodes.iter().map(Node::client_address).collect());
    print("Starting three nodes. Each key has three copies, and a request needs two.")?;
    let mut has_formed = false;
    while !is_stopped.load(Ordering::Relaxed) {
        for node in &mut nodes {
            if let Some(event) = node.supervise(restart_after)? {
                print(&event)?;
            }
        }
        if let Some(summary) = clients.new_summary() {
            if !has_formed && summary.starts_with("healthy") {
                has_formed = true;
                clients.start_load();
                print(&instructions(&nodes, restart_after))?;
                print(&summary)?;
            } else if has_formed {
                print(&format!("{summary} ({})", clients.totals()))?;
            }
        }
        std::thread::sleep(TICK);
    }
    drop(nodes);
    // After SIGHUP there may be no terminal.
    let _ = print(&format!("\nStopped all nodes ({}).", clients.totals()));
    Ok(ExitCode::SUCCESS)
}

fn instructions(nodes: &[Node], restart_after: Duration) -> String {
    let rows: String = nodes.iter().map(Node::row).collect();
    let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
    let (admin, port) = (first.admin_address(), first.client_port());
    let kill = last.pid().map_or("PID".into(), |pid| pid.to_string());
    format!(
        "
node  pid      clients          console
{rows}
A client is reading and writing keys. Open a console, and in another terminal try:

  redis-cli -p {port} SET greeting hello
  kill -9 {kill}
  redis-cli -p {port} GET greeting
  ringlane cluster watch --admin {admin}

A killed node starts again after {restart_after:?}, and copies its keys from the others.
While two are down, requests fail. Ctrl-C stops the demo, which keeps nothing on disk.
"
    )
}

fn print(line: &str) -> Result<(), CliError> {
    writeln!(io::stdout(), "{line}").map_err(|error| CliError(format!("cannot print: {error}")))
}
