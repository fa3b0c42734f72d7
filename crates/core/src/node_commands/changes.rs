//! Holds the reply to a change of users or settings until the other nodes have [confirmed](crate::node::live_changes) it.

use super::NodeCommands;
use super::command_plan::AwaitedChange;
use crate::clients::Clients;
use crate::context::{CoreContext, encoded};
use crate::core_message::ReplyTo;

impl NodeCommands {
    pub(super) fn await_change(
        &mut self,
        clients: &mut Clients,
        to: ReplyTo,
        change: AwaitedChange,
    ) {
        clients.at(to.token.index).input.await_node();
        self.changes.push((to, change));
    }

    /// Replies to the clients whose change has an outcome, and forgets disconnected clients.
    pub(crate) fn reply_to_changes(&mut self, cx: &mut CoreContext<'_>) {
        self.changes.retain(|(to, AwaitedChange { ticket, reply })| {
            match cx.node.outcome_of(ticket) {
                None => return cx.clients.named(to.token).is_some(),
                Some(Ok(())) => cx.reply_data(*to, reply),
                Some(Err(why)) => {
                    let error = format!("ERR {why}").replace(['\r', '\n'], " ");
                    cx.reply_data(*to, &encoded(|data| data.error(&error)));
                }
            }
            false
        });
    }
}
