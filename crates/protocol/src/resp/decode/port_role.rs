//! The role in which a port presents the node, and the commands that a Sentinel port has.

use super::{Facts, RespDecoder};
use crate::resp::RespCommand;

/// What a node is to the clients of one of its ports. A port never changes its role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortRole {
    /// A master.
    #[default]
    Master,
    /// A replica. It accepts all commands, as a master does.
    Replica,
    /// A Redis Sentinel, which has no keys and only its own channels.
    Sentinel,
}

impl RespDecoder {
    /// The role of the client's port.
    pub fn port_role(&self) -> PortRole {
        self.about.as_ref().map_or(PortRole::Master, |about| about.port_role)
    }

    /// Sets the role of the client's port, before its first command.
    pub fn set_port_role(&mut self, role: PortRole) {
        if role != PortRole::Master {
            self.about.get_or_insert_default().port_role = role;
        }
        if role == PortRole::Sentinel {
            // This turns the fast path off. No command of this port changes a client flag.
            self.facts.set(Facts::CLIENT_FLAGS, true);
        }
    }

    /// Whether the client's port has this command.
    pub(super) fn port_has(&self, command: RespCommand) -> bool {
        use RespCommand::*;
        self.port_role() != PortRole::Sentinel
            || matches!(command, Auth | Hello | Ping | Quit | Reset | Info | Role | AclWhoAmI)
            || matches!(command, Subscribe | Unsubscribe | PSubscribe | PUnsubscribe)
            || matches!(command, ClientId | ClientInfo | ClientGetName | ClientSetName)
            || matches!(command, ClientSetInfo | ClientCapa | ClientNoEvict | ClientTracking)
            || command.spec().command.name.starts_with("SENTINEL")
    }
}
