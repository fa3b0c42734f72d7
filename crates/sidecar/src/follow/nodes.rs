//! Reports to the nodes which prefixes are followed, which rows have changed, and how recent that is.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::opcode::request_flags::{ANY_ORDER, QUIET};
use ringlane_protocol::compact::work::{
    read_core_time, read_core_timeline, write_followed, write_timeline,
};
use ringlane_protocol::compact::{Opcode, features};
use ringlane_types::backing::{BackingMode, FollowedPrefix};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::config::{Config, Mapping};
use crate::failure::{Failure, Kind};
use crate::follow::backlog::{Request, Status};
use crate::link::{Link, Partition, malformed, silent};
use crate::retry::{Backoff, warn_rarely};

/// The longest pause between attempts to reach a core.
const RECONNECT_MAX: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time without asking a core for the timeline that it follows.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The least time that a node gets to confirm invalidations.
const ATTEMPT_MIN: Duration = Duration::from_millis(500);

/// The nodes that are [informed](inform).
pub type Nodes = RefCell<Vec<Partition>>;

/// A core's clock, which showed `millis` no later than at `read`.
#[derive(Clone, Copy)]
struct Clock {
    millis: u64,
    read: Instant,
}

impl Clock {
    /// A time of the core that is not after `time`; 0 if there is none.
    fn at(self, time: Instant) -> u64 {
        let since = |later: Instant, earlier| later.duration_since(earlier).as_millis() as u64;
        (self.millis + since(time, self.read)).saturating_sub(since(self.read, time) + 1)
    }
}

/// Fails if a node cannot follow the file's prefixes.
pub fn check_node(link: &Link, config: &Config) -> Result<(), Failure> {
    for (_, mapping) in config.followed() {
        let prefix = &mapping.prefix;
        let outer = link.backed.iter().find(|(_, backed)| prefix.starts_with(backed));
        let reason = match outer {
            _ if link.features & features::FOLLOWING == 0 => "the node's release is too old".into(),
            Some((_, backed)) if mapping.is_followed() => format!("--backed has {backed:?}"),
            _ if mode(link, mapping).is_none() => "it is not in --backed".into(),
            _ => continue,
        };
        return Err(Failure::new(Kind::Setup, format_args!("cannot follow {prefix:?}: {reason}")));
    }
    Ok(())
}

/// Declares the followed prefixes to a core. Returns whether there are any.
pub async fn declare(link: &mut Link, config: &Config) -> Result<bool, Failure> {
    if !config.follows_changes() {
        return Ok(false);
    }
    check_node(link, config)?;
    report(link, config, &Status::default(), None).await.map(|_| true)
}

/// Sends each new status to one core.
pub async fn inform(
    config: &Config,
    node: &Partition,
    core: u16,
    mut status: watch::Receiver<Status>,
) -> ! {
    let mut backoff = Backoff::up_to(RECONNECT_MAX);
    let recipient = Recipient { node, core, salt: RandomState::new() };
    loop {
        let began = Instant::now();
        let Err(failure) = recipient.connect_and_inform(config, &mut status).await;
        warn_rarely!("cannot confirm changes to {}: {failure}", node.target.address);
        if began.elapsed() > RECONNECT_MAX {
            backoff.reset();
        }
        sleep(backoff.delay()).await;
    }
}

/// A core, for as long as its node is among the [`Nodes`].
struct Recipient<'r> {
    node: &'r Partition,
    core: u16,
    /// Gives it new generations. Nobody has checked that earlier invalidations have reached it.
    salt: RandomState,
}

impl Recipient<'_> {
    async fn connect_and_inform(
        &self,
        config: &Config,
        status: &mut watch::Receiver<Status>,
    ) -> Result<!, Failure> {
        let mut link = Link::open(&config.cache, &self.node.target, self.core).await?;
        check_node(&link, config)?;
        let mut clock = report(&mut link, config, &Status::default(), None).await?;
        loop {
            let current = self.own_status(&status.borrow_and_update());
            clock = report(&mut link, config, &current, Some(clock)).await?;
            loop {
                match timeout(POLL_INTERVAL, status.changed()).await {
                    Ok(Ok(())) => break,
                    // The sidecar is stopping.
                    Ok(Err(_)) => return std::future::pending().await,
                    Err(_) => clock = report(&mut link, config, &Status::default(), None).await?,
                }
            }
        }
    }

    /// The status with generations that also change when this node has missed an invalidation.
    fn own_status(&self, status: &Status) -> Status {
        let mut own = status.clone();
        let misses = status.misses.get(&self.node.id);
        for prefix in own.prefixes.values_mut() {
            prefix.generation = self.salt.hash_one((prefix.generation, misses)) | 1;
        }
        own
    }
}

fn mode(link: &Link, mapping: &Mapping) -> Option<BackingMode> {
    if mapping.is_followed() {
        return Some(BackingMode::Follow);
    }
    link.mode_of(mapping.prefix.as_bytes()).map(BackingMode::from)
}

async fn report(
    link: &mut Link,
    config: &Config,
    status: &Status,
    clock: Option<Clock>,
) -> Result<Clock, Failure> {
    let mut value = Vec::new();
    let confirmed_at = clock.zip(status.confirmed).map_or(0, |(clock, time)| clock.at(time));
    if link.features & features::TIMELINES != 0 {
        write_timeline(status.confirmed.map_or(0, |_| status.timeline), &mut value);
    }
    for (at, mapping) in config.followed() {
        let state = status.prefixes.get(&at).copied().unwrap_or_default();
        let prefix = FollowedPrefix {
            prefix: &mapping.prefix,
            mode: mode(link, mapping).expect("the node was checked"),
            lag_max_millis: config.following.lag_max.as_millis() as u32,
            generation: state.generation,
            confirmed_at: if state.is_complete { confirmed_at } else { 0 },
            retained_wal_bytes: status.retained_wal_bytes,
        };
        write_followed(&prefix, &mut value);
    }
    let reply = link.call(Opcode::WorkFollow, &value, REPLY_TIMEOUT).await?;
    let millis = read_core_time(&reply).ok_or_else(|| malformed(Opcode::WorkFollow))?;
    config.database.primary.observe_timeline(read_core_timeline(&reply).unwrap_or_default());
    Ok(Clock { millis, read: Instant::now() })
}

/// Sends invalidations to one node, which routes them. After a failure it tries the next node.
///
/// In a cache, that node stands in for those that it takes for dead, and confirms in their place.
/// They may only be cut off from it, and go on serving their rows. So its confirmation counts only
/// for the nodes that it still lists afterwards.
pub struct Invalidator<'c> {
    config: &'c Config,
    nodes: &'c Nodes,
    link: Option<Link>,
    failures: usize,
}

impl<'c> Invalidator<'c> {
    pub fn new(config: &'c Config, nodes: &'c Nodes) -> Self {
        Self { config, nodes, link: None, failures: 0 }
    }

    /// Returns the ids of the nodes that may have missed the keys; `None` if no node has confirmed
    /// them. It tries for `max-lag`, after which the nodes drop the prefixes anyway.
    pub async fn deliver(&mut self, request: &Request) -> Option<Vec<String>> {
        let (lag_max, began) = (self.config.following.lag_max, Instant::now());
        let (limit, mut backoff) =
            ((lag_max / 2).clamp(ATTEMPT_MIN, REPLY_TIMEOUT), Backoff::up_to(RECONNECT_MAX));
        let mut pause = Duration::ZERO;
        while began.elapsed() < lag_max {
            match timeout(limit, self.attempt(request, limit))
                .await
                .unwrap_or_else(|_| Err(silent()))
            {
                Ok(missed) => return Some(missed),
                Err(failure) => warn_rarely!("cannot invalidate, and will try again: {failure}"),
            }
            self.failures += 1;
            sleep(std::mem::replace(&mut pause, backoff.delay())).await;
        }
        warn_rarely!("dropping prefixes, since the nodes have not confirmed their invalidations");
        None
    }

    async fn attempt(
        &mut self,
        request: &Request,
        limit: Duration,
    ) -> Result<Vec<String>, Failure> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => {
                let nodes = self.nodes.borrow().clone();
                let node = nodes.get(self.failures % nodes.len().max(1)).ok_or_else(silent)?;
                let mut link = Link::open(&self.config.cache, &node.target, 0).await?;
                declare(&mut link, self.config).await?;
                link
            }
        };
        for (_, key) in &request.0 {
            link.send(Frame {
                key,
                flags: ANY_ORDER | QUIET,
                ..Frame::new(Opcode::WorkInvalidate, 0)
            });
        }
        link.call(Opcode::Noop, &[], limit).await?;
        let mut missed = Vec::new();
        if let Some(reached) = link.members(limit).await? {
            let ids = Vec::from_iter(self.nodes.borrow().iter().map(|node| node.id.clone()));
            missed.extend(ids.into_iter().filter(|id| !reached.contains(id)));
        }
        if missed.is_empty() {
            self.link = Some(link);
        } else {
            let ids = missed.join(", ");
            warn_rarely!(
                "dropping the prefixes on {ids}, which invalidations may not have reached"
            );
            self.failures += 1;
        }
        Ok(missed)
    }
}
