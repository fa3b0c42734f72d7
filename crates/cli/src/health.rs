//! `ringlane health`: a health check for images that have neither a shell nor an HTTP client.

use clap::{Args, ValueEnum};

use super::CliError;
use super::client::{NodeClient, Port};
use super::dialling::Dialling;
use super::local_node::{HEALTH_DEFAULT, PortKind};

/// A route of the admin port (`docs/monitoring.md`).
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Check {
    /// The admin port responds
    Live,
    /// The node serves requests
    Ready,
    /// It is safe to stop a node: all members are alive and have their data
    Cluster,
}

#[derive(Args, Debug)]
pub(crate) struct HealthArguments {
    /// What to check
    #[arg(value_enum, default_value = "ready")]
    check: Check,
    /// The node's admin port [default: that of --config, or 127.0.0.1:9150]
    #[arg(long, value_name = "ADDR:PORT", env = "RINGLANE_ADMIN", hide_env_values = true)]
    admin: Option<String>,
    #[command(flatten)]
    dialling: Dialling,
}

/// The line to print if the node passes the check.
pub(crate) fn check(mut arguments: HealthArguments) -> Result<String, CliError> {
    arguments.dialling.complete(PortKind::Health, &mut arguments.admin)?;
    let admin = arguments.admin.as_deref().unwrap_or(HEALTH_DEFAULT);
    let mut node = NodeClient::new(Port::Admin(admin, &arguments.dialling), 0);
    let route = match arguments.check {
        Check::Live => "/live",
        Check::Ready => "/ready",
        Check::Cluster => safe_to_stop_route(&mut node)?,
    };
    node.page("GET", route, "").map(|_| "ok\n".into())
}

/// The route at which this node's release reports whether a node may be stopped.
fn safe_to_stop_route(node: &mut NodeClient<'_>) -> Result<&'static str, CliError> {
    if node.has_route("/safe-to-stop")? {
        return Ok("/safe-to-stop");
    }
    // `/health` had this meaning only in 0.2.0, which also added `/live`.
    if node.has_route("/live")? {
        return Ok("/health");
    }
    let why = "this node cannot tell whether a node may be stopped: ask one that is newer than \
        0.1.0, or read `ringlane cluster status`";
    Err(CliError(why.into()))
}
