//! Executes cluster administration commands (drain, finalize, forget, promote, key rotation,
//! reweight) and reports their outcome.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;

use super::ClusterDriver;
use crate::server::control::tasks;
use ringlane_admin::steering::{STILL_COMPARING, SteeringCommand, SteeringRequest};
use ringlane_cluster::manager::{ManagerEvent, SteeringRefusal};
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::keys::{AuthKey, Keyring, RotationRound};
use ringlane_cluster_types::quorum::Replication;
use ringlane_config::Fsync;
use ringlane_core::node::members;
use ringlane_ring::WEIGHT_MAX;
use ringlane_shard::Eviction;
use ringlane_sys::secret_file;
use ringlane_types::log_limiter::LogKind;

const FINALIZED: &str = "the upgrade is finalized: nodes of the older release cannot join";
/// Longest wait for the members to decide; a deferred change takes effect later.
const DECISION_WAIT: Duration = Duration::from_secs(3);

impl ClusterDriver {
    /// Executes an administration command and returns the outcome as one sentence.
    ///
    /// # Errors
    /// The reason for the refusal, in one sentence.
    pub(crate) async fn steer(
        self: &Rc<Self>,
        request: &SteeringRequest,
    ) -> Result<String, String> {
        let SteeringRequest { command, node, is_forced } = request;
        let own = &self.node.config.cluster.as_ref().expect("it has a driver").node_id;
        if *command != SteeringCommand::Forget && node != own {
            return Err(format!("this is {own}, not {node}: ask the admin port of {node} itself"));
        }
        let is_router = self.state.borrow().manager.is_router();
        let outcome = match command {
            SteeringCommand::Finalize | SteeringCommand::Forget if is_router => {
                Err(format!("{own} is a router: ask the admin port of a data node"))
            }
            SteeringCommand::Promote | SteeringCommand::Reweight(_) if is_router => {
                Err(format!("{own} is a router, which holds no keys"))
            }
            SteeringCommand::Drain => self.drain(node, *is_forced),
            SteeringCommand::Finalize => self.finalize(*is_forced).await,
            SteeringCommand::Forget => self.forget(node, *is_forced).await,
            SteeringCommand::Promote => self.promote(node).await,
            SteeringCommand::RotateKey(round, key) => self.rotate_key(node, *round, *key).await,
            SteeringCommand::Reweight(weight) => self.reweight(node, *weight).await,
        };
        match &outcome {
            // A successful command is always logged.
            Ok(text) => log::warn!(kind = LogKind::Operator.name(); "operator request: {text}"),
            Err(text) if text == STILL_COMPARING => {}
            Err(text) => {
                let line = format_args!("operator request refused: {text}");
                self.node.log(log::Level::Warn, LogKind::Operator, text, line);
            }
        }
        outcome
    }

    fn drain(&self, node: &str, is_forced: bool) -> Result<String, String> {
        if self.node.is_leaving() {
            return Ok(format!("{node} is already leaving the cluster"));
        }
        let checked = self.state.borrow().manager.check_drain();
        match checked.and_then(|()| self.check_memory_for_drain()) {
            Err(refusal) if !(is_forced && refusal.yields_to_force()) => {
                return Err(refused(node, "drained", &refusal));
            }
            _ => self.node.drain(),
        }
        Ok(format!("{node} is leaving the cluster, and ends when others have copied its items"))
    }

    /// Checks that the other nodes have memory for this node's items, or may evict.
    pub(super) fn check_memory_for_drain(&self) -> Result<(), SteeringRefusal> {
        if self.node.settings().eviction != Eviction::None {
            return Ok(());
        }
        self.state.borrow().manager.check_memory_for_drain(self.node.config.pinned_databases)
    }

    async fn finalize(self: &Rc<Self>, is_forced: bool) -> Result<String, String> {
        let is_finalized = || self.state.borrow().manager.is_finalized();
        let is_migrating = || self.state.borrow().manager.is_migrating();
        let was_awaited = self.is_migration_awaited.get();
        if is_finalized() && !was_awaited {
            return Ok("the upgrade is already finalized".into());
        }
        if !was_awaited {
            let checked = self.state.borrow().manager.check_finalize();
            checked.map_err(|refusal| refused("the upgrade", "finalized", &refusal))?;
            let risk = self.state.borrow().manager.risk_of_finalizing();
            if let Some(risk) = risk.filter(|_| !is_forced && !is_migrating()) {
                return Err(format!(
                    "the upgrade is not finalized: {risk}. Use an odd number of members in one zone \
                     or in three, or give --force"
                ));
            }
            self.event(ManagerEvent::Finalize);
        }
        let has_migration = was_awaited || is_migrating();
        or(self.mesh.until(is_finalized), tasks::sleep(DECISION_WAIT)).await;
        self.is_migration_awaited.set(is_migrating());
        match is_finalized() {
            true if has_migration && self.needs_restart_wait() => Ok(format!(
                "{FINALIZED}. After a crash of all nodes, the cluster now waits for each of them: \
                 --restart-wait 20s lets a majority go on as before"
            )),
            true => Ok(FINALIZED.into()),
            false if is_migrating() => Err(STILL_COMPARING.into()),
            false if has_migration => {
                Err("the comparison of the replicas was cancelled, and nothing has \
                changed: see the logs of the members, and try again"
                    .into())
            }
            false => {
                Err("the members have not agreed to finalize the upgrade yet, and still may: \
                check `ringlane cluster status`, and try again"
                    .into())
            }
        }
    }

    /// Whether a restart after a crash of all nodes would wait for a missing one without a limit.
    fn needs_restart_wait(&self) -> bool {
        let config = &self.node.config;
        config.is_persistent()
            && config.later.restart_wait.is_none()
            && config.journal.as_ref().is_none_or(|it| it.fsync != Fsync::Always)
    }

    async fn forget(self: &Rc<Self>, node: &str, is_forced: bool) -> Result<String, String> {
        let key = members::forgettable(&self.node, &self.state.borrow().manager, node, is_forced);
        let key = key.map_err(|refusal| refused(node, "forgotten", &refusal))?;
        self.event(ManagerEvent::Forget(key));
        if let Some(awaits) = self.state.borrow().manager.awaits() {
            return Ok(format!("{node} is forgotten; no cluster yet: {awaits}"));
        }
        Ok(match self.decided(|weight| weight.is_none(), key).await {
            true => format!("{node} is forgotten"),
            false => format!(
                "{node} will be forgotten when more than half of the members agree: start the dead ones that \
                 can return, and forget only those that are lost, through each node that lives"
            ),
        })
    }

    async fn reweight(self: &Rc<Self>, node: &str, weight: u32) -> Result<String, String> {
        if !(1..=WEIGHT_MAX).contains(&weight) {
            return Err(format!("a weight of {weight} is not possible: use 1 to {WEIGHT_MAX}"));
        }
        self.event(ManagerEvent::SetWeight(weight));
        Ok(match self.decided(|now| now == Some(weight), NodeKey::of(node)).await {
            true => {
                format!("{node} has weight {weight}: items move until all members have settled")
            }
            false => format!("{node} gets weight {weight} after the change that is under way"),
        })
    }

    async fn promote(self: &Rc<Self>, node: &str) -> Result<String, String> {
        let checked = self.state.borrow().manager.check_promotion();
        checked.map_err(|refusal| refused(node, "promoted", &refusal))?;
        self.event(ManagerEvent::Promote);
        let is_promoted = || self.state.borrow().manager.is_promoted();
        or(self.mesh.until(is_promoted), tasks::sleep(DECISION_WAIT)).await;
        self.node.end_pauses();
        Ok(match is_promoted() {
            true => format!("{node} is the first replica of all its keys"),
            false => format!("{node} will be promoted after the change that is under way"),
        })
    }

    /// Proposes the quorums of `wanted` and waits for the members to agree.
    ///
    /// # Errors
    /// Why the members have not agreed, in one sentence.
    pub(crate) async fn agree_on(self: &Rc<Self>, wanted: Replication) -> Result<(), String> {
        let checked = self.state.borrow().manager.check_quorums(wanted.larger_quorum());
        checked.map_err(|why| format!("the quorums cannot be changed: {why}"))?;
        let agreed = || self.view().map(|view| view.roster().quorums).unwrap_or_default();
        let before = agreed();
        self.event(ManagerEvent::SetQuorums(wanted.write_quorum(), wanted.read_quorum()));
        or(self.mesh.until(|| agreed() != before), tasks::sleep(DECISION_WAIT)).await;
        let why = match agreed() {
            now if wanted.as_agreed(now) == wanted => return Ok(()),
            now if now != before => {
                "have just agreed on other quorums: look at them, and try again"
            }
            _ => "have not agreed on the quorums yet, as while items move: look again in 15 s",
        };
        Err(format!("the members {why}"))
    }

    /// The roster with its ring, once there is a cluster.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        self.state.borrow().manager.view().cloned()
    }

    /// The cluster's keys as they are now, if it has any.
    pub(crate) fn keys(&self) -> Option<Keyring> {
        self.party.borrow().key.clone()
    }

    /// Executes one round of key rotation. The key in the key file must match `fingerprint`.
    async fn rotate_key(
        &self,
        node: &str,
        round: RotationRound,
        fingerprint: u64,
    ) -> Result<String, String> {
        let path = self.node.config.cluster.as_ref().and_then(|config| config.key_file.clone());
        let path = path.ok_or_else(|| format!("{node} has no key: a first one takes a restart"))?;
        let file = format!("{} of {node}", path.display());
        let read = blocking::unblock(move || secret_file::read_key(&path)).await;
        let new = AuthKey::from_file_contents(&read.map_err(|why| format!("{file} {why}"))?);
        if new.fingerprint() != fingerprint {
            return Err(format!("{file} does not hold the new key: put it there first"));
        }
        let keys = self.keys().and_then(|keys| keys.after(round, &new));
        let keys =
            keys.ok_or_else(|| format!("{node} is amid another rotation: finish that first"))?;
        Arc::make_mut(&mut self.party.borrow_mut()).key = Some(keys.clone());
        self.state.borrow_mut().manager.set_keys(keys);
        Ok(match round {
            RotationRound::Accept => format!("{node} accepts the new key"),
            RotationRound::Use => format!("{node} uses the new key"),
            RotationRound::Retire => format!("{node} has retired the old key"),
        })
    }

    /// Waits briefly until `is_so` accepts the member's weight (`None` if not in the roster).
    async fn decided(&self, is_so: impl Fn(Option<u32>) -> bool, node: NodeKey) -> bool {
        let is_decided = || {
            let state = self.state.borrow();
            is_so(state.manager.roster().and_then(|roster| Some(roster.member(node)?.weight)))
        };
        or(self.mesh.until(is_decided), tasks::sleep(DECISION_WAIT)).await;
        is_decided()
    }
}

fn refused(node: &str, done: &str, refusal: &SteeringRefusal) -> String {
    let insist = if refusal.yields_to_force() { " (--force insists)" } else { "" };
    format!("{node} cannot be {done}: {refusal}{insist}")
}
