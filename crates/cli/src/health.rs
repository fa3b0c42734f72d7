//! `ringlane health`: a health check for images that have neither a shell nor an HTTP client.

use clap::{Args, ValueEnum};

use super::CliError;
use super::client::{NodeClient, Port};
use super::dialling::Dialling;

/// A route of the admin port (`docs/monitoring.md`).
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Check {
    /// The admin port responds
    Live,
    /// The node serves requests
    Ready,
    /// The node is ready, and all members are alive and have their data
    Cluster,
}

#[derive(Args, Debug)]
pub(crate) struct HealthArguments {
    /// What to check
    #[arg(value_enum, default_value = "ready")]
    check: Check,
    /// The node's admin port
    #[arg(long, value_name = "ADDR:PORT", env = "RINGLANE_ADMIN", hide_env_values = true)]
    #[arg(default_value = "127.0.0.1:9150")]
    admin: String,
    #[command(flatten)]
    dialling: Dialling,
}

/// The line to print if the node passes the check.
pub(crate) fn check(arguments: &HealthArguments) -> Result<String, CliError> {
    let route = match arguments.check {
        Check::Live => "/live",
        Check::Ready => "/ready",
        Check::Cluster => "/health",
    };
    let port = Port::Admin(&arguments.admin, &arguments.dialling);
    NodeClient::new(port, 0).page("GET", route, "").map(|_| "ok\n".into())
}
