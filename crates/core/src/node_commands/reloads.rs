//! The `refresh_certs` command: another thread reloads the TLS files, and the client gets the
//! outcome at the core's next periodic tick.

use super::NodeCommands;
use super::command_plan::{CommandPlan, Job};
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use ringlane_io::layer::Reload;
use ringlane_protocol::admin_command::AdminReply;

impl NodeCommands {
    /// Blocks a client until `reload` has finished.
    pub(super) fn await_reload(&mut self, clients: &mut Clients, to: ReplyTo, reload: Reload) {
        clients.at(to.token.index).input.await_node();
        self.reloads.push((to, reload));
    }

    /// Replies to clients whose reload has finished, and forgets disconnected clients.
    pub(crate) fn reply_to_reloads(&mut self, cx: &mut CoreContext<'_>) {
        self.reloads.retain(|&(to, reload)| {
            let reply = match cx.node.layers.as_ref().and_then(|tls| tls.has_succeeded(reload)) {
                None => return cx.clients.named(to.token).is_some(),
                Some(true) => AdminReply::Done,
                Some(false) => AdminReply::CertificatesUnusable,
            };
            cx.reply_admin(to, reply);
            false
        });
    }
}

pub(super) fn plan_reload(node: &SharedNode) -> CommandPlan {
    match node.layers.as_ref().and_then(|layers| layers.request_reload()) {
        Some(reload) => CommandPlan::Job(Job::Reload(reload)),
        None => CommandPlan::Reply(AdminReply::TlsNotEnabled),
    }
}
