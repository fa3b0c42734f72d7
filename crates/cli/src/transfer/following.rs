//! `ringlane warm --follow`: acts as a replica of a Redis or Valkey, and keeps a node equal to it.
//!
//! The primary's data is loaded, and its later writes are sent on as an ordinary client's. Only what
//! the node has is acknowledged, so WAIT on the primary covers the node. A signal ends the command
//! once the node has every write that the primary had accepted until then.
//!
//! A lost connection is resumed from the primary's backlog. If that no longer reaches back far
//! enough, the command fails rather than flush a node that clients may already use.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use super::keeping::Baseline;
use super::node::Node;
use super::peer::{self, keyspace_line};
use super::survey::{Survey, lost_primary, slots_have_moved};
use super::{REPORT_EVERY, SourceArguments, unreadable};
use crate::client::{Port, resp};
use applying::Applier;
use feed::Feed;
use loading::{Loaded, load};
use primary::{ACL_RULES, Primary, PrimaryKind, offset_in};
use ringlane_config::values::printable;
use ringlane_types::key::Database;
use words::Words;

mod applying;
mod feed;
mod footprint;
mod loading;
mod primary;
mod probing;
mod storing;
mod volatile;
mod words;

/// Most commands between two looks at the clock and at signals.
const TURN_COMMANDS: usize = 4000;
/// The time between two acknowledgements that the primary has not asked for.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(500);
/// How long, and how often, a lost primary is called.
const RESUME_PATIENCE: Duration = Duration::from_secs(60);
const RESUME_EVERY: Duration = Duration::from_millis(250);

struct Follower<'a> {
    feed: Feed,
    /// The command that was read last.
    command: Words,
    applier: Applier<'a>,
    /// The last offset at which the node was equal to the primary.
    exact: u64,
    /// The primary has asked for an acknowledgement of this offset.
    awaited: Option<u64>,
    acknowledged: Instant,
    reported: Instant,
    is_signalled: Arc<AtomicBool>,
    /// The primary's offset after the signal.
    goal: Option<u64>,
    baseline: Baseline,
}

/// Runs the command and returns its output.
pub(super) fn follow(source: &SourceArguments, mut node: Node<'_>) -> Result<String, String> {
    let [address] = &source.peer[..] else {
        return Err("--follow takes one --peer: run it once for each primary of a cluster".into());
    };
    let dialling = source.peer_dialling();
    let port = Port::Client(address, &dialling);
    let (failed, mut primary) = (|error| unreadable(port, &error), Primary::new(port));
    let kind = PrimaryKind::of(&require_usable(&mut primary)?);
    if !kind.is_shard {
        require_empty(&mut node)?;
    }
    if let Some(warning) = node.default_ttl_warning()? {
        return Err(format!("{warning}: turn that off until you have moved"));
    }
    let survey = kind.is_shard.then(|| Survey::of(port)).transpose().map_err(failed)?;
    survey.iter().flat_map(|it| &it.doubts).for_each(|doubt| eprintln!("warning: {doubt}"));
    if let Some(survey) = survey.as_ref().filter(|it| it.shard.is_some()) {
        require_empty_slots(&mut node, survey)?;
    }
    let baseline = Baseline::of(&mut node)?;
    baseline.review_quorums(node.port, source.strict)?;
    let mut feed = Feed::begin(port).map_err(failed)?;
    let Loaded { tally: loaded, volatile, selected } = load(&mut feed, port, source, &mut node)?;
    let is_signalled = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // A second signal ends the process at once.
        flag::register_conditional_shutdown(signal, 1, Arc::clone(&is_signalled))
            .and_then(|_| flag::register(signal, Arc::clone(&is_signalled)))
            .map_err(|error| format!("cannot handle signals: {error}"))?;
    }
    eprintln!("{loaded}; following from offset {}", feed.position.offset);
    let (exact, now) = (feed.position.offset, Instant::now());
    let mut follower = Follower {
        feed,
        command: Words::default(),
        applier: Applier::new(node, primary, kind, selected, volatile),
        exact,
        awaited: Some(exact),
        acknowledged: now,
        reported: now,
        is_signalled,
        goal: None,
        baseline,
    };
    while follower.goal.is_none_or(|goal| follower.exact < goal) {
        follower.turn()?;
    }
    let Applier { applied, tally, primary, has_gained_slots, .. } = &mut follower.applier;
    let mut doubts = Vec::from_iter(primary.info().ok().and_then(|info| lost_primary(port, &info)));
    let gap = survey.and_then(|survey| moved_slots(port, &survey, &mut doubts));
    let gap = gap.or_else(|| has_gained_slots.then(|| slots_have_moved(port)));
    doubts.iter().for_each(|doubt| eprintln!("warning: {doubt}"));
    let summary = format!(
        "{loaded}\n{}followed to offset {}: {applied} writes applied; keys copied again: {tally}",
        loaded.gap_lines(),
        follower.exact
    );
    let has_differences = loaded.has_differences() || tally.has_differences();
    follower.baseline.await_counts();
    follower.require_no_loss()?;
    if let Some(gap) = gap.or(doubts.pop().filter(|_| source.strict)) {
        return Err(format!("{gap}: {summary}"));
    }
    match has_differences {
        true => Err(format!("the node differs from {port}: {summary}")),
        false => Ok(summary + "\n"),
    }
}

/// The gap that exists unless a shard is known to have kept its slots. If it has stopped, or has never
/// shown them, that only adds to the `doubts`.
fn moved_slots(port: Port<'_>, survey: &Survey, doubts: &mut Vec<String>) -> Option<String> {
    let unknown = format!("cannot check whether slots of {port} have moved");
    match survey.shard.as_ref().map(|_| survey.later_gap(port)) {
        None => doubts.push(format!("{unknown} (allow +cluster|nodes)")),
        Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            doubts.push(format!("{unknown} (it has stopped)"));
        }
        Some(Err(error)) => return Some(format!("{unknown} ({})", printable(&error.to_string()))),
        Some(Ok(gap)) => return gap,
    }
    None
}

/// Fails if the node has keys, to which the primary's writes could be added.
fn require_empty(node: &mut Node<'_>) -> Result<(), String> {
    // DBSIZE covers a whole cluster, and INFO the databases that this user cannot select.
    let replies = node.with(Database::FIRST, |wire| {
        let mut commands = resp::Pipelined::default();
        commands.push(&[b"INFO", b"keyspace"]);
        for number in (0..Database::COUNT_MAX).rev() {
            commands.push(&[b"SELECT", number.to_string().as_bytes()]);
            commands.push(&[b"DBSIZE"]);
        }
        commands.ask(wire)
    })?;
    let is_used = replies.iter().any(|reply| reply.number() > Some(0))
        || replies[0].text().lines().filter_map(keyspace_line).any(|it| it.1 > 0);
    match is_used {
        true => Err(format!("{} has keys: --follow needs an empty node", node.port)),
        false => Ok(()),
    }
}

/// Fails if the node has a key of this shard. The followers of other shards may have begun already.
fn require_empty_slots(node: &mut Node<'_>, shard: &Survey) -> Result<(), String> {
    let found = node.with(Database::FIRST, |wire| {
        let mut cursor = b"0".to_vec();
        loop {
            let key = peer::scan(wire, &mut cursor)?.into_iter().find(|key| shard.serves(key));
            if key.is_some() || cursor == b"0" {
                return Ok(key);
            }
        }
    })?;
    found.map_or(Ok(()), |key| {
        let (port, key) = (node.port, printable(&String::from_utf8_lossy(&key)));
        Err(format!(
            "{port} has keys of the peer's slots, such as {key}: --follow needs a node without any"
        ))
    })
}

/// Fails if the primary lacks or forbids a command that every run needs. Returns its INFO.
fn require_usable(primary: &mut Primary<'_>) -> Result<String, String> {
    let port = primary.port;
    let failed = |error| unreadable(port, &error);
    let (refusals, info) = (primary.refusals().map_err(failed)?, primary.info());
    if info.as_ref().is_ok_and(|info| info.contains("\nringlane_version:")) {
        return Err(format!("{port} is Ringlane, which has no PSYNC: leave out --follow"));
    }
    if !refusals.commands.is_empty() {
        let refusal = format!("{port} refuses {}", refusals.commands.join(", "));
        let remedy = format!("needs a user with the ACL rules {ACL_RULES}");
        if refusals.commands.iter().any(|name| matches!(*name, "INFO" | "REPLCONF")) {
            return Err(format!("{refusal}: --follow {remedy}"));
        }
        eprintln!("warning: {refusal}: the run fails if it must copy a key again, which {remedy}");
    }
    if refusals.has_key_limits {
        eprintln!(
            "warning: {port} limits this user to some keys, so others may be left out: allow ~*"
        );
    }
    info.map_err(failed)
}

impl Follower<'_> {
    /// Applies one batch of commands, or waits a moment for one.
    fn turn(&mut self) -> Result<(), String> {
        let (mut outcome, mut left) = (self.acknowledge(), TURN_COMMANDS);
        while outcome.is_ok() && left > 0 {
            left -= 1;
            match self.feed.command(&mut self.command) {
                Ok(false) => break,
                Ok(true) if self.command.at(0) == b"REPLCONF" => {
                    self.awaited = Some(self.feed.position.offset);
                    break;
                }
                Ok(true) => self.applier.add(&self.command)?,
                Err(error) => outcome = Err(error),
            }
            if !self.feed.has_input() || self.applier.is_due(self.feed.position.offset) {
                break;
            }
        }
        self.applier.advance(self.feed.position.offset, || self.feed.keep_alive())?;
        if self.applier.is_exact() {
            self.exact = self.feed.position.offset;
        }
        if let Err(error) = outcome {
            self.resume(&error)?;
        }
        if self.goal.is_none() && self.is_signalled.load(Ordering::Relaxed) {
            self.goal = self.applier.primary.offset().ok();
        }
        if self.reported.elapsed() >= REPORT_EVERY {
            self.require_no_loss()?;
            let info = self.applier.primary.info().unwrap_or_default();
            self.report(&info);
            // The primary waits for its replicas in order to shut down.
            if info.contains("\nshutdown_in_milliseconds:") {
                // The next read notices a lost connection.
                let _ = self.feed.acknowledge_exactly(self.exact);
            }
        }
        Ok(())
    }

    /// Fails if the node has lost keys, which no later write of the primary need restore.
    fn require_no_loss(&mut self) -> Result<(), String> {
        let loss = self.baseline.loss(&mut self.applier.node)?;
        loss.map_or(Ok(()), |loss| Err(format!("{loss}; empty it and start again")))
    }

    fn acknowledge(&mut self) -> io::Result<()> {
        let is_awaited = self.awaited.take_if(|offset| *offset <= self.exact).is_some();
        if is_awaited || self.acknowledged.elapsed() >= ACKNOWLEDGE_EVERY {
            self.acknowledged = Instant::now();
            self.feed.acknowledge(self.exact)?;
        }
        Ok(())
    }

    fn report(&mut self, info: &str) {
        let (offset, applier) = (self.feed.position.offset, &self.applier);
        let lag = match offset_in(info) {
            Ok(end) => format!("{} bytes", end.saturating_sub(offset)),
            Err(_) => "unknown".into(),
        };
        let (applied, doubtful) = (applier.applied, applier.doubtful.len());
        let tally = Some(&applier.tally).filter(|it| it.has_differences());
        let rest = tally.map(|tally| format!("; copies: {tally}")).unwrap_or_default();
        eprintln!("lag {lag}, {doubtful} keys to copy again, {applied} writes applied{rest}");
        if let Some(doubt) = lost_primary(applier.primary.port, info) {
            eprintln!("warning: {doubt}");
        }
        self.reported = Instant::now();
    }

    /// Connects again after the feed has failed with `error`.
    fn resume(&mut self, error: &io::Error) -> Result<(), String> {
        let (port, begun, exact) = (self.applier.primary.port, Instant::now(), self.exact);
        eprintln!("{}; connecting again", unreadable(port, error));
        loop {
            std::thread::sleep(RESUME_EVERY);
            match Feed::resume(port, self.feed.position.clone()) {
                Ok(Some(feed)) => {
                    self.feed = feed;
                    return Ok(());
                }
                Ok(None) => {
                    return Err(format!(
                        "{port} no longer has the writes after offset {exact}: raise its \
                         repl-backlog-size and client-output-buffer-limit, empty the node and start \
                         again"
                    ));
                }
                Err(error)
                    if begun.elapsed() >= RESUME_PATIENCE
                        || self.is_signalled.load(Ordering::Relaxed) =>
                {
                    let why = unreadable(port, &error);
                    return Err(format!("{why}; the node has its writes up to offset {exact}"));
                }
                Err(_) => {}
            }
        }
    }
}
