//! Keeps comparing a sample of the cached rows with the database, and so finds a change that the
//! stream has lost, whatever the cause.
//!
//! A copy that differs from its row is only a *suspect*, since its invalidation may be on the way.
//! It is stale if its core still serves that very version after `max-lag`. The audit relies on
//! nothing that the stream reports, and has its own connection to the database.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringlane_protocol::compact::audit::{AuditQuery, RowCopy};
use ringlane_protocol::compact::{Opcode, features};
use ringlane_types::backing::row_digest;
use tokio::time::sleep;

use crate::connection::Limits;
use crate::failure::{Failure, Kind};
use crate::follow::Follower;
use crate::lane::Shared;
use crate::link::{Link, Partition, malformed};
use crate::retry::warn_rarely;
use crate::session::Session;
use crate::work::{Action, Record, printable};

/// The pause between two rounds, each of which samples one core.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// How long after `max-lag` a suspect is judged. The clocks of the nodes differ, and an asynchronous
/// commit is visible before it is streamed.
const GRACE: Duration = Duration::from_secs(1);
/// Further suspects are ignored, until a later sample has them again.
const SUSPECTS_MAX: usize = 1024;
/// The connection is replaced at this age, since a new one may lead to another server.
const SESSION_AGE_MAX: Duration = Duration::from_secs(10);
/// The audit gives way to a migration long before either could become the victim of a deadlock.
const LIMITS: Limits =
    Limits { statement: Duration::from_secs(5), lock: Duration::from_millis(20) };

#[derive(Clone)]
struct Core {
    node: Partition,
    number: u16,
}

struct Suspect {
    core: Core,
    key: Vec<u8>,
    version: u64,
    digest: u64,
    /// The row had changed by this time.
    differed_at: Instant,
}

struct Audit<'a> {
    shared: &'a Shared,
    follower: &'a Follower,
    rounds: usize,
    /// The oldest first.
    suspects: VecDeque<Suspect>,
    /// With the id of its node.
    link: Option<(String, Link)>,
    session: Option<(Instant, Session)>,
    has_met_old_node: bool,
}

/// Audits the prefixes whenever this sidecar has their stream.
pub async fn run(shared: &Shared, follower: &Follower) -> ! {
    if !shared.config.follows_changes() || shared.config.following.audit_rows == 0 {
        std::future::pending::<!>().await;
    }
    let mut audit = Audit {
        shared,
        follower,
        rounds: 0,
        suspects: VecDeque::new(),
        link: None,
        session: None,
        has_met_old_node: false,
    };
    loop {
        sleep(ROUND_PAUSE).await;
        let judged = audit.judge_suspects().await;
        let sampled = audit.sample_next_core().await;
        if let Err(failure) = judged.and(sampled) {
            warn_rarely!("cannot audit the cached rows: {failure}");
        }
    }
}

impl Audit<'_> {
    async fn judge_suspects(&mut self) -> Result<(), Failure> {
        let wait = self.shared.config.following.lag_max + GRACE;
        while self.suspects.front().is_some_and(|it| it.differed_at.elapsed() > wait) {
            let Suspect { core, key, version, digest, .. } =
                self.suspects.pop_front().expect("it has a first one");
            if !self.follower.nodes.borrow().contains(&core.node) {
                continue;
            }
            let query = AuditQuery::Convict(RowCopy { key: &key, version, digest });
            if self.ask(&core, query).await?.is_empty() {
                continue;
            }
            log::error!(
                "node {} has served a stale row as {} for longer than max-lag: dropping the \
                 prefixes, and starting a new stream",
                core.node.id,
                printable(&key)
            );
            self.suspects.clear();
            self.shared.database.close_idle();
            self.follower.restart();
        }
        Ok(())
    }

    async fn sample_next_core(&mut self) -> Result<(), Failure> {
        let config = &self.shared.config;
        // The nodes keep dropping the other prefixes.
        let mut prefixes = self.follower.status.borrow().prefixes.clone();
        prefixes.retain(|_, prefix| prefix.is_complete);
        let Some(core) = self.next_core().filter(|_| !prefixes.is_empty()) else {
            self.session = None;
            return Ok(());
        };
        let count = config.following.audit_rows.div_ceil(prefixes.len() as u16);
        let mut outcome = Ok(());
        for mapping in prefixes.into_keys() {
            let prefix = config.mappings[mapping].prefix.as_bytes();
            let reply = self.ask(&core, AuditQuery::Sample { prefix, count }).await?;
            let mut copies =
                RowCopy::read_all(&reply).ok_or_else(|| malformed(Opcode::WorkAudit))?;
            copies.retain(|copy| config.mapping_of(copy.key) == Some(mapping));
            match self.compare(&core, mapping, &copies).await {
                Err(failure) if failure.kind == Kind::Outage => return Err(failure),
                // A migration holds the table.
                Err(failure) if failure.kind == Kind::Locked => {}
                // One table must not keep the others from being audited.
                compared => outcome = outcome.and(compared),
            }
        }
        outcome
    }

    fn next_core(&mut self) -> Option<Core> {
        let nodes = self.follower.nodes.borrow();
        let mut cores = nodes.iter().flat_map(|it| (0..it.cores).map(move |number| (it, number)));
        self.rounds = self.rounds.wrapping_add(1);
        let (node, number) = cores.nth(self.rounds.checked_rem(cores.clone().count())?)?;
        Some(Core { node: node.clone(), number })
    }

    /// Loads the rows of some copies, and adds those that differ to the suspects.
    async fn compare(
        &mut self,
        core: &Core,
        mapping: usize,
        copies: &[RowCopy<'_>],
    ) -> Result<(), Failure> {
        if copies.is_empty() {
            return Ok(());
        }
        let load = |copy: &RowCopy<'_>| Record {
            key: copy.key.into(),
            version: copy.version,
            flags: 0,
            action: Action::Load,
            mapping,
            condition: None,
            sole_until: None,
        };
        let (opened, mut session) = match self.session.take() {
            Some((opened, session)) if opened.elapsed() < SESSION_AGE_MAX => (opened, session),
            _ => (Instant::now(), Session::open(&self.shared.config, LIMITS).await?),
        };
        let rows = session.load(&Vec::from_iter(copies.iter().map(load))).await;
        if rows.as_ref().err().is_none_or(|failure| failure.kind != Kind::Outage) {
            self.session = Some((opened, session));
        }
        let differed_at = Instant::now();
        for (&RowCopy { key, version, digest }, row) in copies.iter().zip(rows?) {
            let current = row_digest(row?.as_ref().map(|(value, _)| &value[..]));
            if current != digest && self.suspects.len() < SUSPECTS_MAX {
                let core = core.clone();
                let key = key.into();
                self.suspects.push_back(Suspect { core, key, version, digest, differed_at });
            }
        }
        Ok(())
    }

    /// Returns the copies of the reply. A node of release 0.3.0 has none.
    async fn ask(&mut self, core: &Core, query: AuditQuery<'_>) -> Result<Vec<u8>, Failure> {
        let cache = &self.shared.config.cache;
        let mut link = match self.link.take() {
            Some((id, link)) if id == core.node.id => link,
            _ => Link::open(cache, &core.node.target, core.number).await?,
        };
        if link.features & features::AUDIT == 0 {
            if !std::mem::replace(&mut self.has_met_old_node, true) {
                log::warn!("node {} is too old for the audit of its rows", core.node.id);
            }
            return Ok(Vec::new());
        }
        link.move_to(core.number, cache.timeout).await?;
        let reply = link.call(Opcode::WorkAudit, &query.to_bytes(), cache.timeout).await?;
        self.link = Some((core.node.id.clone(), link));
        Ok(reply)
    }
}
