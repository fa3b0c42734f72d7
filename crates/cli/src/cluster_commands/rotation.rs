//! `ringlane cluster rotate-key`: replaces the cluster key, the secret that all nodes share. The
//! rotation has several rounds, each of which is applied to all nodes before the next begins.
//!
//! The new key is never sent over the network: each node reads the key from its own key file, which
//! the node also reads after a restart. Every round can be repeated, so running the command again
//! completes an interrupted rotation.

use clap::Args;
use ringlane_admin::steering::{SteeringCommand, SteeringRequest};
use ringlane_cluster_types::keys::RotationRound;

use super::Cluster;
use super::steering::{proof, render};
use crate::CliError;
use crate::client::Port;
use crate::dialling::Dialling;
use crate::key_file::KeyFile;
use crate::local_node::PortKind;

/// Which nodes change their key, and from which to which.
#[derive(Args, Debug)]
pub struct Rotation {
    /// Comma-separated admin addresses of all live nodes
    #[arg(long, value_name = "ADDR:PORT")]
    admin: String,
    #[command(flatten)]
    dialling: Dialling,
    /// File with the current cluster key
    #[arg(long, value_name = "FILE")]
    old_key_file: KeyFile,
    /// File with the new key, which must already be in every node's key file
    #[arg(long, value_name = "FILE")]
    cluster_key_file: KeyFile,
}

impl Rotation {
    /// Takes the CA from the file of `--config`.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        self.dialling.complete(PortKind::Admin, &mut Some(self.admin.clone())).map(drop)
    }
}

pub(super) fn rotate(rotation: &Rotation) -> Result<String, CliError> {
    let (old, new) = (&rotation.old_key_file.key, &rotation.cluster_key_file.key);
    if old == new {
        return Err(CliError("both files hold the same key: make a new one".into()));
    }
    let nodes = all_nodes(rotation)?;
    for round in RotationRound::ALL {
        for (node, port) in &nodes {
            let command = SteeringCommand::RotateKey(round, new.fingerprint());
            let request = SteeringRequest { command, node: node.clone(), is_forced: false };
            let give = |key| port.command(&request.target(), Some(proof(&request, key, node)));
            // Only the first round can meet a node that does not know the new key.
            render(&match give(new) {
                Err(_) if round == RotationRound::Accept => give(old)?,
                outcome => outcome?,
            });
        }
    }
    Ok(format!("all {} nodes use the new key, and accept no other\n", nodes.len()))
}

/// The nodes by their ids. A living member that was left out would be locked out, so there may be none.
fn all_nodes(rotation: &Rotation) -> Result<Vec<(String, Port<'_>)>, CliError> {
    let (mut nodes, mut members) = (Vec::new(), Vec::new());
    for port in rotation.admin.split(',').map(|admin| Port::Admin(admin, &rotation.dialling)) {
        let cluster = Cluster::ask(port)?;
        nodes.push((cluster.stat("node_id").to_owned(), port));
        members.extend(cluster.members.into_iter().filter(|(_, member)| member["state"] != "dead"));
    }
    match members.iter().find(|(member, _)| nodes.iter().all(|(node, _)| node != member)) {
        Some((member, _)) => {
            Err(CliError(format!("{member} would be locked out: add its admin port to --admin")))
        }
        None => Ok(nodes),
    }
}
