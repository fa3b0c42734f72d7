//! What an operator does to a whole store: `CLIENT PAUSE`, `CONFIG RESETSTAT` and `ACL LOG`.

use std::time::Duration;

use super::{ACL_LOG, ACL_LOG_RESET, ChangeTicket, LiveChanges, PAUSES, STATISTICS_RESET};
use crate::node::SharedNode;
use crate::node::audit::{AuditEvent, AuditLog};
use crate::node::manager_reports::ManagerReport;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_shared::register::{Register, Subject};
use ringlane_types::time::Instant;
use ringlane_types::wire::Reader;

/// The shortest time between two copies of the ACL log, which any client can make change.
const ACL_LOG_PERIOD: Duration = Duration::from_millis(100);

/// The ends of the pauses of `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pauses {
    pub(crate) all: Instant,
    pub(crate) writes: Instant,
}

/// The changes that each core has to carry out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CoreOrders {
    pub(crate) pauses: Pauses,
    /// Changes whenever the statistics are to be reset.
    pub(crate) statistics_reset: u64,
}

fn pauses_in(register: &Register) -> Pauses {
    let value = register.get(&Subject::new(PAUSES, b"")).map_or(&[][..], |it| &it.change.value);
    let mut reader = Reader::new(value);
    let mut time = || reader.u64().map(Instant::from_millis).unwrap_or_default();
    Pauses { all: time(), writes: time() }
}

impl SharedNode {
    pub(crate) fn core_orders(&self) -> CoreOrders {
        let register = &self.live_changes().register;
        let reset = register.get(&Subject::new(STATISTICS_RESET, b""));
        CoreOrders {
            pauses: pauses_in(register),
            statistics_reset: reset.map_or(0, |it| it.revision),
        }
    }

    /// Changes the pauses of all nodes of a store.
    pub(crate) fn pause_store(
        &self,
        change: impl FnOnce(Pauses) -> Pauses,
    ) -> Option<ChangeTicket> {
        self.order(PAUSES, |register| {
            let Pauses { all, writes } = change(pauses_in(register));
            [all, writes].map(|it| it.as_millis().to_le_bytes()).concat()
        })
    }

    /// Ends the pauses of a store, because an operator promotes this node. As with Redis' FAILOVER, the
    /// clients that have waited for that go on.
    pub fn end_pauses(&self) {
        let Pauses { all, writes } = self.core_orders().pauses;
        let now = self.clock.now();
        if all.max(writes) > now {
            self.pause_store(|_| Pauses { all: now, writes: now });
        }
    }

    /// Resets the statistics of all nodes of a store.
    pub(crate) fn reset_store_statistics(&self) -> Option<ChangeTicket> {
        self.order(STATISTICS_RESET, |_| Vec::new())
    }

    fn order(&self, kind: u8, value: impl FnOnce(&Register) -> Vec<u8>) -> Option<ChangeTicket> {
        let ((), ticket) = self.record_changes(|register| {
            register.record(Subject::new(kind, b""), self.change_to(value(register)));
        });
        self.announce_user_news();
        ticket
    }

    /// Records `count` denials in the ACL log.
    pub fn record_denial(&self, event: AuditEvent, count: u64) {
        let was_sent = self.audit().record(event, count, self.clock.now());
        if was_sent && self.config.mode().leads_all_keys() {
            self.report_to_manager(ManagerReport::LiveChanges);
        }
    }

    /// The ACL log of this node, and in a store those of all nodes.
    pub(crate) fn whole_acl_log(&self) -> AuditLog {
        let changes = self.live_changes();
        let mut log = self.audit().clone();
        let own = changes.own.to_le_bytes();
        let others = changes.register.of_kind(ACL_LOG).filter(|(it, _)| *it.name != own);
        others.for_each(|(_, entry)| log.add(&entry.change.value));
        log
    }

    /// `ACL LOG RESET`.
    pub(crate) fn reset_acl_log(&self) -> Option<ChangeTicket> {
        let ((), ticket) = self.record_changes(|register| {
            self.audit().reset();
            if self.config.mode().leads_all_keys() {
                register.record(Subject::new(ACL_LOG_RESET, b""), self.change_to(Vec::new()));
                for log in Vec::from_iter(register.of_kind(ACL_LOG).map(|(it, _)| it.clone())) {
                    register.record(log, self.change_to(Vec::new()));
                }
            }
        });
        ticket
    }

    /// Records this node's ACL log for the other nodes of a store, if it has changed.
    pub(super) fn record_acl_log(&self, changes: &mut LiveChanges, own: NodeKey, now: Instant) {
        changes.own = own.0;
        if self.config.mode().leads_all_keys()
            && now.distance(changes.acl_log_sent_at) >= ACL_LOG_PERIOD
            && let Some(log) = self.audit().take_unsent()
        {
            changes.acl_log_sent_at = now;
            changes
                .register
                .record(Subject::new(ACL_LOG, &own.0.to_le_bytes()), self.change_to(log));
        }
    }

    pub(super) fn adopt_operation(&self, subject: &Subject, value: &[u8], own: NodeKey) {
        match subject.kind {
            PAUSES | STATISTICS_RESET => self.announce_user_news(),
            ACL_LOG_RESET => self.audit().reset(),
            // It is from an earlier process of this node.
            ACL_LOG if *subject.name == own.0.to_le_bytes() => self.audit().add(value),
            _ => {}
        }
    }
}
