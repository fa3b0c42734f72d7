//! The `refresh_certs` command: another thread reloads the TLS files, and the client gets the
//! outcome at the next heartbeat.

use std::mem;

use super::plan::CommandPlan;
use crate::core_state::CoreState;
use ringlane_io::Token;
use ringlane_io::layer::Reload;
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::encode_admin;

impl CoreState {
    pub(super) fn plan_reload(&self) -> CommandPlan {
        match self.node.layers.as_ref().and_then(|layers| layers.request_reload()) {
            Some(reload) => CommandPlan::Reload(reload),
            None => CommandPlan::Reply(AdminReply::TlsNotEnabled),
        }
    }

    /// Has a client wait for the end of `reload`.
    pub(super) fn await_reload(&mut self, token: Token, sequence: u32, reload: Reload) {
        self.connection_at(token.index).input.await_node();
        self.node_commands.reloads.push((token, sequence, reload));
    }

    /// Replies to clients whose reload has finished, and forgets disconnected clients.
    pub(crate) fn reply_to_reloads(&mut self) {
        let mut reloads = mem::take(&mut self.node_commands.reloads);
        reloads.retain(|&(token, sequence, reload)| {
            let reply = match self.node.layers.as_ref().and_then(|tls| tls.has_succeeded(reload)) {
                None => return self.connection(token).is_some(),
                Some(true) => AdminReply::Done,
                Some(false) => AdminReply::CertificatesUnusable,
            };
            self.finish(token, sequence, &|reply_context, mut out| {
                encode_admin(reply_context, reply, &mut out)
            });
            false
        });
        self.node_commands.reloads = reloads;
    }
}
