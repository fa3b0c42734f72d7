//! Cluster administration commands (`forget`, `promote`, `reweight`, `drain`, `finalize`), with
//! their confirmation prompts and progress output.

use std::io::{self, BufRead, IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use ringlane_admin::steering::{STILL_COMPARING, SteeringCommand, SteeringRequest};
use ringlane_cluster_types::keys::AuthKey;

use super::Cluster;
use crate::CliError;
use crate::client::Port;
use crate::dialling::Dialling;
use crate::key_file::{KeyFile, read_key_of_node};
use crate::local_node::PortKind;
use crate::transfer::wall_time;

/// Pause between two looks at a node that is drained. It shows for longer that it is.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Which node to change, and through which.
#[derive(Args, Debug)]
pub struct NodeOrder {
    /// The node id, as `ringlane cluster status` shows it
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    pub(super) common: Order,
    /// Proceed even if items may be lost or requests may fail
    #[arg(long)]
    force: bool,
}

/// Where to send `finalize`.
#[derive(Args, Debug)]
pub struct FinalizeOrder {
    #[command(flatten)]
    pub(super) common: Order,
    /// Proceed even if the cluster has an even number of members, or two zones
    #[arg(long)]
    force: bool,
}

/// Where to send a command.
#[derive(Args, Debug)]
pub struct Order {
    /// Admin address of the node; for `forget` and `finalize`, of any live member
    /// [default: that of --config]
    #[arg(long, value_name = "ADDR:PORT")]
    admin: Option<String>,
    #[command(flatten)]
    dialling: Dialling,
    /// File with the cluster key, if the cluster has one [default: that of --config]
    #[arg(long, value_name = "FILE")]
    cluster_key_file: Option<KeyFile>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl NodeOrder {
    fn port(&self) -> Port<'_> {
        self.common.port()
    }

    pub(super) fn give(&self, command: SteeringCommand) -> Result<String, CliError> {
        self.common.give(command, Some(&self.node), self.force)
    }
}

impl Order {
    /// Takes what the flags omit from the node's configuration file.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        let key_file = self.dialling.complete(PortKind::Admin, &mut self.admin)?;
        if self.admin.is_none() {
            let fix = "give it, or a configuration file with an admin port as --config";
            return Err(CliError(format!("--admin <ADDR:PORT> is missing: {fix}")));
        }
        if let Some(path) = key_file.filter(|_| self.cluster_key_file.is_none()) {
            let unusable = |why| CliError(format!("the cluster key {} {why}", path.display()));
            let key = read_key_of_node(&path).map_err(unusable)?;
            self.cluster_key_file = Some(KeyFile { key });
        }
        Ok(())
    }

    fn port(&self) -> Port<'_> {
        Port::Admin(self.admin.as_deref().expect("`complete` requires it"), &self.dialling)
    }

    /// Gives the command about `node`, or else about the node that is asked. Returns its reply.
    fn give(
        &self,
        command: SteeringCommand,
        node: Option<&str>,
        is_forced: bool,
    ) -> Result<String, CliError> {
        let port = self.port();
        let asked = Cluster::ask(port)?.stat("node_id").to_owned();
        let request = SteeringRequest { command, node: node.unwrap_or(&asked).into(), is_forced };
        let proof = self.cluster_key_file.as_ref().map(|file| proof(&request, &file.key, &asked));
        port.command(&request.target(), proof)
    }

    /// Prompts for confirmation, unless `--yes` was given.
    fn confirm(&self, question: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(CliError(format!("{question} Give --yes to confirm")));
        }
        render(&format!("{question} [y/N] "));
        let mut reply = String::new();
        let _ = io::stdin().lock().read_line(&mut reply);
        match reply.trim() {
            "y" | "Y" | "yes" => Ok(()),
            _ => Err(CliError("nothing was changed".into())),
        }
    }
}

/// Builds the proof for node `asked` that the sender of this request has the cluster key.
pub(super) fn proof(request: &SteeringRequest, key: &AuthKey, asked: &str) -> String {
    // A node takes only proofs that are younger than the last one, by whole milliseconds.
    std::thread::sleep(Duration::from_millis(1));
    request.authorization(key, asked, wall_time())
}

pub(super) fn forget(order: &NodeOrder) -> Result<String, CliError> {
    let node = &order.node;
    order.common.confirm(&format!(
        "Forget {node}? Other nodes take over its keys, and items with no other replica are lost."
    ))?;
    order.give(SteeringCommand::Forget)
}

pub(super) fn finalize(
    FinalizeOrder { common: order, force }: &FinalizeOrder,
) -> Result<String, CliError> {
    order.confirm("Finalize the upgrade? It cannot be rolled back afterwards.")?;
    loop {
        match order.give(SteeringCommand::Finalize, None, *force) {
            Err(CliError(text)) if text.contains(STILL_COMPARING) => {
                render("comparing the replicas\n")
            }
            outcome => return outcome,
        }
    }
}

/// Has the node drained and follows it until it has handed everything over.
pub(super) fn drain(order: &NodeOrder) -> Result<String, CliError> {
    let node = &order.node;
    order.common.confirm(&format!(
        "Drain {node}? Its process exits once other nodes have copied its items."
    ))?;
    let begun = Cluster::ask(order.port())?;
    let items = order.port().stats("general")?;
    let items = items.iter().find(|(name, _)| name == "curr_items");
    let items = items.and_then(|(_, count)| count.parse().ok()).unwrap_or(0);
    render(&order.give(SteeringCommand::Drain)?);
    let is_terminal = io::stderr().is_terminal();
    loop {
        let Ok(now) = Cluster::ask(order.port()) else {
            let text =
                format!("{node} exited before other nodes had copied all its items: see its log");
            return Err(CliError(text));
        };
        let progress = progress(&begun, &now);
        if now.stat("departure") == "complete" {
            let end = if is_terminal { "\n" } else { "" };
            render(end);
            return Ok(format!("{node} is drained: {progress}\n"));
        }
        if is_terminal {
            let copied =
                number(&now, "handed_records").saturating_sub(number(&begun, "handed_records"));
            render(&format!("\r\x1b[K{} {progress}", bar(copied, items)));
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn number(cluster: &Cluster, name: &str) -> u64 {
    cluster.stat(name).parse().unwrap_or(0)
}

/// A progress bar. It is never full: `total` is an estimate.
fn bar(done: u64, total: u64) -> String {
    const WIDTH: usize = 20;
    let filled = (done as usize * WIDTH / total.max(1) as usize).min(WIDTH - 1);
    format!("[{:WIDTH$}]", "#".repeat(filled))
}

/// What others have copied from a node that leaves, and how many of them have everything.
fn progress(begun: &Cluster, now: &Cluster) -> String {
    let copied = |name| number(now, name).saturating_sub(number(begun, name));
    let epoch = number(now, "epoch");
    let own = now.stat("node_id");
    let others = now.members.iter().filter(|(id, member)| {
        *id != own && member.get("roster").is_some_and(|place| place != "none")
    });
    let has_all = |member: &str| member.parse::<u64>().is_ok_and(|settled| settled >= epoch);
    let (mut count, mut complete) = (0, 0);
    for (_, member) in others {
        count += 1;
        complete += u32::from(member.get("settled").is_some_and(|settled| has_all(settled)));
    }
    // Until the roster changes, the other nodes are in sync only with the old roster.
    let is_on_roster = now.members.get(own).is_some_and(|me| me["roster"] != "none");
    let complete = if is_on_roster { 0 } else { complete };
    // With several groups, their leaders send the copies.
    if ringlane_cluster_types::link::has_groups(number(now, "link_version") as u16) {
        return format!("{complete} of {count} nodes are in sync");
    }
    format!(
        "{complete} of {count} nodes are in sync, {} items and {:.1} MiB copied from here",
        copied("handed_records"),
        copied("handed_bytes") as f64 / f64::from(1 << 20)
    )
}

pub(super) fn render(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}
