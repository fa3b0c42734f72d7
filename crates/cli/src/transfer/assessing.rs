//! `ringlane assess`: reads a running Redis or Valkey, and reports what would not work in Ringlane,
//! which set-up fits, and how much memory it needs.
//!
//! It sends no command that changes the server. A command that the server refuses makes its topic
//! *not checked*, and the other topics are still reported.
//!
//! Rejected alternative: a sample of `MONITOR`, which would show the options of commands, but slows
//! the server and exposes values.

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use clap::Args;
use ringlane_config::values::{PositiveNumber, printable};

use super::survey::{Survey, missing_primaries};
use super::{PeerAccess, unreadable};
use crate::client::Port;
use crate::dialling::Dialling;
use keys::KeyScan;
use report::{Report, Topic};
use server::Server;
use url::Url;
use weighing::Scale;

mod commands;
mod keys;
mod report;
mod sampling;
mod server;
mod set_up;
mod settings;
mod url;
mod weighing;

/// Keys in a second, unless another rate is given.
const RATE: u32 = 50_000;

/// Which server is assessed, and how.
#[derive(Args, Debug)]
pub(crate) struct AssessArguments {
    #[arg(
        value_name = "URL",
        required = true,
        help = "redis://[USER:PASSWORD@]HOST[:PORT], rediss:// for TLS, or the path of a unix socket; \
                one for each primary of a Redis Cluster"
    )]
    urls: Vec<String>,
    /// Scan only about this many keys of each database, and extrapolate [default: all]
    #[arg(long, value_name = "COUNT")]
    sample: Option<PositiveNumber>,
    /// Maximum keys per second [default: 50000]
    #[arg(long, value_name = "COUNT")]
    rate: Option<PositiveNumber>,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: PeerAccess,
}

/// Runs the command, which prints its own output.
pub(crate) fn assess(arguments: AssessArguments) -> Result<ExitCode, String> {
    let urls = arguments.urls.iter().map(|it| Url::parse(it)).collect::<Result<Vec<_>, _>>()?;
    let diallings = urls.iter().map(|url| dialling(url, &arguments.access));
    let diallings = diallings.collect::<Result<Vec<_>, _>>()?;
    let ports = urls.iter().zip(&diallings).map(|(url, it)| Port::Client(&url.address, it));
    let servers = ports.map(|port| Server::open(port).map_err(|error| failure(port, &error)));
    let mut servers = servers.collect::<Result<Vec<_>, _>>()?;
    require_one_data_set(&servers)?;

    let mut report = Report::default();
    let mut calls = commands::Calls::default();
    for server in &mut servers {
        report.servers.push(server.summary());
        calls.read(server, &mut report).map_err(|error| failure(server.port, &error))?;
    }
    calls.judge(&mut report);

    let rate = arguments.rate.map_or(RATE, |it| it.0);
    let used = servers[0].survey.field("used_memory").and_then(|it| it.parse().ok());
    let scale = Scale::new(used.unwrap_or(u64::MAX));
    let mut scan = KeyScan::new(scale, rate, arguments.sample.map(|it| it.0.into()));
    for server in &mut servers {
        scan.read(server).map_err(|error| failure(server.port, &error))?;
    }
    let surveys = Vec::from_iter(servers.iter().map(|it| &it.survey));
    add_gaps(&surveys, &mut scan, &mut report);
    let data = scan.judge(&mut report);
    set_up::choose(&surveys, data, &mut report);
    for server in &mut servers {
        settings::judge(server, &mut report).map_err(|error| failure(server.port, &error))?;
    }

    let text = if arguments.json { report.json() } else { report.text() };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write the report: {error}"))
        }
        _ => Ok(report.exit_code()),
    }
}

fn dialling(url: &Url, access: &PeerAccess) -> Result<Dialling, String> {
    match (url.has_tls, &access.peer_tls_ca) {
        (Some(true), None) => Err("rediss:// needs the CA of the server's certificate: give \
                                   --peer-tls-ca FILE, or the system's file for a public CA"
            .into()),
        (Some(false), Some(_)) => Err("--peer-tls-ca needs TLS: write rediss://".into()),
        _ if url.login.is_some() && access.peer_login_file.is_some() => {
            Err("the URL has a login too: remove it, or --peer-login-file".into())
        }
        _ => Ok(access.dialling().with_login(url.login.clone())),
    }
}

/// Refuses servers whose keys must not be added up.
fn require_one_data_set(servers: &[Server<'_>]) -> Result<(), String> {
    for (index, server) in servers.iter().enumerate() {
        let history = server.survey.field("master_replid");
        let is_same = |other: &&Server<'_>| {
            history.is_some() && other.survey.field("master_replid") == history
        };
        if let Some(other) = servers[..index].iter().find(is_same) {
            return Err(format!("{} has the same keys as {}: name one", server.port, other.port));
        }
        if servers.len() > 1 && server.survey.field("cluster_enabled") != Some("1") {
            return Err(format!(
                "{} does not show that it is in a Redis Cluster: assess each server by itself",
                server.port
            ));
        }
    }
    Ok(())
}

/// Reports the keys that the servers do not show.
fn add_gaps(surveys: &[&Survey], scan: &mut KeyScan, report: &mut Report) {
    let gaps = surveys.iter().flat_map(|it| it.gaps.iter().chain(&it.doubts));
    gaps.for_each(|gap| scan.add_gap(gap.clone()));
    let missing = missing_primaries(surveys.iter().copied());
    if !missing.is_empty() {
        let urls = Vec::from_iter(missing.iter().map(|it| format!("redis://{}", printable(it))));
        scan.add_gap(format!("the Redis Cluster has more keys: add {}", urls.join(" ")));
    }
    for module in surveys.iter().flat_map(|it| it.modules()) {
        let text =
            "Ringlane lacks this module; its commands and keys are blocking if they are in use";
        report.differs(Topic::Module, module, text);
    }
}

/// The sentence about a server that cannot be read at all.
fn failure(port: Port<'_>, error: &io::Error) -> String {
    let why = match error.kind() {
        ErrorKind::PermissionDenied => {
            "it requires a valid login: give USER:PASSWORD in --peer-login-file, or in the URL"
        }
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
            if !port.dialling().may_lack_certificate(error) =>
        {
            "it has closed the connection, speaks another protocol, or requires TLS (rediss://)"
        }
        _ => return unreadable(port, error),
    };
    format!("cannot read {port}: {why}")
}
