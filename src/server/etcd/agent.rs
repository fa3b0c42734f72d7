//! The thread that keeps a node registered, derives its seed nodes, and publishes the map.
//!
//! An empty etcd looks the same before a cluster's first start and after the loss of etcd's data.
//! Running nodes register again within a renewal period, so a node may bootstrap only after it has
//! been registered without interruption for a whole lease, and no member has appeared. A node that has
//! seen a cluster before the loss does not bootstrap at all.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::map::{self, MAP, PUBLISHER, Published};
use super::registry::{self, Discovered, LocalView, NodeRecord, Registration};
use super::shared::Shared;
use ringlane_etcd::{Client, Election, Entries, Entry, Error, LEASE_TTL, Lease, LeaseId};

/// Interval between two rounds. A round of a member that finds no change sends nothing but renewals.
const ROUND_PERIOD: Duration = Duration::from_millis(500);
/// Interval at which a persistent problem is logged again.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
/// Shortest interval between the warnings about two different problems.
const WARNING_PAUSE: Duration = Duration::from_secs(5);
/// How much longer a persistent node waits in an etcd without a map, as it does for silent seed
/// nodes. Two persistent clusters never merge.
const PERSISTENT_WAIT: Duration = Duration::from_secs(20);

pub(super) struct Agent {
    client: Client,
    election: Election,
    shared: Arc<Shared>,
    lease: Lease,
    /// The lease under which the node is registered, and since when no request has failed.
    registered_since: Option<(LeaseId, Instant)>,
    /// The keys that `registered` and `mapped` were parsed from.
    entries: Arc<Entries>,
    registered: Vec<Registration>,
    /// The data nodes of the stored map.
    mapped: Vec<NodeRecord>,
    /// The members that etcd showed before it lost its data, until it shows them or a cluster again.
    lost: Vec<NodeRecord>,
    is_persistent: bool,
    /// The newest map seen, which outlives a loss of etcd's data.
    newest: Published,
    /// The inputs for which the stored map is known to be current.
    current: Option<MapInputs>,
    /// The ongoing problem as it was last logged, and when.
    warned: Option<(String, Instant)>,
}

/// The roster's digest, the nodes, and the revision of the stored map.
type MapInputs = (u64, Vec<NodeRecord>, Option<i64>);

impl Agent {
    pub(super) fn new(
        client: Client,
        election: Election,
        shared: Arc<Shared>,
        is_persistent: bool,
    ) -> Self {
        Self {
            client,
            election,
            shared,
            lease: Lease::default(),
            registered_since: None,
            entries: Arc::default(),
            registered: Vec::new(),
            mapped: Vec::new(),
            lost: Vec::new(),
            is_persistent,
            newest: Published::default(),
            current: None,
            warned: None,
        }
    }

    /// Runs until the node stops, then removes its keys.
    pub(super) fn run(mut self) {
        while !self.shared.wait(ROUND_PERIOD, |state| state.is_stopped) {
            let Some(local) = self.shared.state().local.clone() else { continue };
            let begun = Instant::now();
            let problem = self.round(&local).unwrap_or_else(|error| {
                self.lease.doubt();
                (self.registered_since, self.current) = (None, None);
                Some(error.to_string())
            });
            self.log(problem.as_deref());
            let seeds = registry::seeds(&self.registered, &[&self.mapped[..], &self.lost].concat());
            let obstacle = problem.or_else(|| self.loss()).or_else(|| {
                let is_cautious = self.is_persistent && self.mapped.is_empty();
                let wait = if is_cautious { LEASE_TTL + PERSISTENT_WAIT } else { LEASE_TTL };
                obstacle(&self.registered, self.registered_since.map(|(_, at)| at), begun, wait)
            });
            self.shared.state().discovered = Arc::new(Discovered { seeds, obstacle });
        }
        drop(self.election);
        // After a failure the registration expires by itself.
        let _ = self.lease.revoke(&self.client);
        self.shared.state().has_ended = true;
        self.shared.notify();
    }

    /// Returns a problem other than a failed request, if there is one.
    fn round(&mut self, local: &LocalView) -> Result<Option<String>, Error> {
        // A bootstrap must not rest on a watch, which may lag.
        let entries = match local.view {
            None => Arc::new(self.client.list("")?.0),
            Some(_) => self.shared.state().watched.clone(),
        };
        self.read(entries, local);
        let problem = self.register(local)?;
        let version = self.newest.next_version(local, &self.registered);
        let leads = self.election.term(PUBLISHER).is_some();
        let campaigns = version.is_some() && map::is_candidate(local, &self.registered, leads);
        self.election.campaign(campaigns.then_some(PUBLISHER));
        if let Some(term) = self.election.term(PUBLISHER) {
            self.publish(local, term)?;
        }
        Ok(problem
            .or_else(|| self.background_failure(local))
            .or_else(|| self.foreign_cluster(local)))
    }

    fn read(&mut self, entries: Arc<Entries>, local: &LocalView) {
        if Arc::ptr_eq(&entries, &self.entries) {
            return;
        }
        let before = self.members();
        let stored = entries.get(MAP).map(|it| Published::parse(&it.value)).unwrap_or_default();
        (self.registered, self.mapped) = (registry::registrations(&entries), stored.nodes.clone());
        self.newest.remember(stored);
        self.entries = entries;
        if !self.members().is_empty() {
            self.lost.clear();
        } else if !before.is_empty() && !self.entries.contains_key(&local.registration().0) {
            // An operator who gives up a cluster deletes its map, but not this node's key too.
            self.lost = before;
        }
        let is_back = |id| self.registered.iter().any(|it| it.node.id == id);
        self.lost.retain(|node| node.id != local.own.id && !is_back(node.id.clone()));
    }

    /// The data nodes that belong to a cluster, according to etcd.
    fn members(&self) -> Vec<NodeRecord> {
        let registered = self.registered.iter().filter(|it| it.cluster_id.is_some());
        registered.map(|it| &it.node).chain(&self.mapped).cloned().collect()
    }

    /// A sentence if etcd has forgotten a cluster that may still run.
    fn loss(&self) -> Option<String> {
        let NodeRecord { id, cluster_address, .. } = self.lost.first()?;
        Some(format!(
            "etcd has lost its data: waiting for {id} at {cluster_address}, a member before that; \
             if that cluster is gone for good, restart this node"
        ))
    }

    /// Keeps the node's key current. Returns a sentence if another process holds it.
    fn register(&mut self, local: &LocalView) -> Result<Option<String>, Error> {
        let (key, value) = local.registration();
        let seen = self.entries.get(&key);
        if seen.is_none() {
            // etcd may have lost its data.
            self.lease.doubt();
            self.registered_since = None;
        }
        let lease = self.lease.maintain(&self.client)?;
        let is_current = |it: &Entry| it.lease == Some(lease) && it.value == value;
        if !seen.is_some_and(is_current) {
            let stored = self.client.get(&key)?;
            let holder = stored.as_ref().filter(|it| it.lease.is_some_and(|other| other != lease));
            let holder = holder.and_then(|it| registry::cluster_address(&it.value));
            // A process at this node's address has ended, since the port is this node's now.
            if let Some(address) = holder.filter(|it| *it != local.own.cluster_address) {
                self.registered_since = None;
                let path = self.client.path(&key);
                return Ok(Some(format!(
                    "waiting for the registration of {address} at {path} to end"
                )));
            }
            let unchanged = [(&*key, stored.as_ref().map_or(0, |it| it.revision))];
            if !stored.as_ref().is_some_and(is_current)
                && !self.client.put_if(&unchanged, &key, &value, Some(lease))?
            {
                self.registered_since = None;
                return Ok(None);
            }
        }
        if self.registered_since.is_none_or(|(former, _)| former != lease) {
            self.registered_since = Some((lease, Instant::now()));
        }
        Ok(None)
    }

    /// Writes the map if it has changed, provided that this node still leads in `term`.
    fn publish(&mut self, local: &LocalView, term: i64) -> Result<(), Error> {
        let Some(view) = &local.view else { return Ok(()) };
        let seen = self.entries.get(MAP).map(|it| it.revision);
        let inputs = (view.roster().digest(), local.nodes.clone(), seen);
        if self.current.as_ref() == Some(&inputs) {
            return Ok(());
        }
        let stored = self.client.get(MAP)?;
        stored.iter().for_each(|it| self.newest.remember(Published::parse(&it.value)));
        let Some(version) = self.newest.next_version(local, &self.registered) else {
            return Ok(());
        };
        let value = map::render(local, view.ring(), version);
        if stored.as_ref().is_none_or(|it| it.value != value) {
            let unchanged = [(PUBLISHER, term), (MAP, stored.map_or(0, |it| it.revision))];
            if !self.client.put_if(&unchanged, MAP, &value, None)? {
                return Ok(());
            }
            self.newest.remember(Published::parse(&value));
            log::info!(kind = "etcd"; "published version {version} of {}", self.client.path(MAP));
        }
        self.current = Some(inputs);
        Ok(())
    }

    /// A sentence if the watch or the election is failing. Only a member depends on them.
    fn background_failure(&self, local: &LocalView) -> Option<String> {
        local.view.as_ref()?;
        if let Some(error) = self.shared.state().watch_error.clone() {
            return Some(format!("cannot read the keys below {}: {error}", self.client.path("")));
        }
        let error = self.election.error()?;
        Some(format!("cannot campaign for {}: {error}", self.client.path(PUBLISHER)))
    }

    /// A sentence if a node of another cluster uses the same prefix.
    fn foreign_cluster(&self, local: &LocalView) -> Option<String> {
        let own = local.cluster_id()?;
        let is_foreign = |it: &&Registration| it.cluster_id.as_ref().is_some_and(|id| *id != own);
        let id = &self.registered.iter().find(is_foreign)?.node.id;
        let fix = "check --etcd-prefix, or see docs/etcd.md if etcd has lost its data";
        Some(format!("{id} is registered in etcd with another cluster: {fix}"))
    }

    fn log(&mut self, problem: Option<&str>) {
        let Some(problem) = problem else {
            if self.warned.take().is_some() {
                log::info!(kind = "etcd"; "etcd works again");
            }
            return;
        };
        let is_due = |(former, at): &(String, Instant)| {
            at.elapsed() >= if former == problem { WARNING_PERIOD } else { WARNING_PAUSE }
        };
        if self.warned.as_ref().is_none_or(is_due) {
            self.warned = Some((problem.into(), Instant::now()));
            log::warn!(kind = "etcd"; "{problem}");
        }
    }
}

/// Why a node without a cluster must not bootstrap one. `registered` was read after `read_at`; the
/// time since then does not count, because a member may have registered during a pause.
fn obstacle(
    registered: &[Registration],
    registered_since: Option<Instant>,
    read_at: Instant,
    wait: Duration,
) -> Option<String> {
    if let Some(member) = registered.iter().find(|it| it.cluster_id.is_some()) {
        let NodeRecord { id, cluster_address, .. } = &member.node;
        return Some(format!("waiting for {id} at {cluster_address}, a member according to etcd"));
    }
    let has_waited = registered_since.is_some_and(|since| read_at >= since + wait);
    (!has_waited).then(|| format!("waiting {wait:?} for other nodes to register in etcd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_after_a_whole_lease_allows_a_bootstrap() {
        let since = Instant::now();
        assert!(obstacle(&[], Some(since), since + LEASE_TTL - ROUND_PERIOD, LEASE_TTL).is_some());
        assert!(obstacle(&[], None, since + LEASE_TTL, LEASE_TTL).is_some());
        assert_eq!(obstacle(&[], Some(since), since + LEASE_TTL, LEASE_TTL), None);
    }
}
