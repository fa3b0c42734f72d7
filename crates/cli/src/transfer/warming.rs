//! `ringlane warm`: writes imported items to a running node as an ordinary client, without
//! overwriting existing keys.

use clap::Args;

use super::keeping::Baseline;
use super::node::Node;
use super::tally::GapKind;
use super::{SourceArguments, following};
use crate::client::{Port, RedisReply, resp};
use crate::dialling::Dialling;
use crate::local_node::{CLIENT_DEFAULT, PortKind};
use ringlane_types::key::Database;

/// Keys in a second, unless another rate is given.
const RATE: u32 = 10_000;

/// Which node is warmed, and with what.
#[derive(Args, Debug)]
pub(crate) struct WarmArguments {
    /// Client address of the node, or the path of its unix socket
    /// [default: that of --config, or 127.0.0.1:11211]
    #[arg(long, value_name = "ADDR:PORT")]
    address: Option<String>,
    /// Replicate from one --peer, a Redis or Valkey, into an empty node until interrupted
    #[arg(long, conflicts_with_all = ["memcached", "rdb", "keys", "ttl"])]
    follow: bool,
    #[command(flatten)]
    dialling: Dialling,
    #[command(flatten)]
    source: SourceArguments,
}

/// Runs the command and returns its output.
pub(crate) fn warm(mut arguments: WarmArguments) -> Result<String, String> {
    arguments.dialling.complete(PortKind::Client, &mut arguments.address).map_err(|it| it.0)?;
    let address = arguments.address.as_deref().unwrap_or(CLIENT_DEFAULT);
    let port = Port::Client(address, &arguments.dialling);
    let mut node = Node::new(port);
    // Better found out before the source is troubled.
    if let RedisReply::Error(why) = node.with(Database::FIRST, |it| resp::ask(it, &[b"PING"]))?
        && why.starts_with("LOADING")
    {
        return Err(format!("{port} is loading a snapshot: try again when /health says ok"));
    }
    if arguments.follow {
        return following::follow(&arguments.source, node);
    }
    let source = &arguments.source;
    // The values of a loader can be fetched again, and are meant to displace colder ones.
    let baseline = source.keys.is_none().then(|| Baseline::of(&mut node)).transpose()?;
    let (mut tally, _) = source.transfer(&mut node, Some(RATE))?;
    if let Some(baseline) = baseline {
        baseline.await_counts();
        baseline
            .loss(&mut node)?
            .into_iter()
            .for_each(|it| tally.count_gap(GapKind::Tolerable, it));
    }
    if source.keys.is_none() && source.ttl.is_none() {
        node.default_ttl_warning()?
            .into_iter()
            .for_each(|gap| tally.count_gap(GapKind::Tolerable, gap));
    }
    tally.conclude(format!("{tally}\n"), source.strict)
}
