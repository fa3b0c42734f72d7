//! Decides whether the compact protocol's CORE moves a connection.

use ringlane_protocol::AdminReply;

use super::command_plan::CommandPlan;
use crate::context::CoreContext;

/// Plans CORE for the connection in slot `index`.
pub(super) fn plan_move(cx: &mut CoreContext<'_>, index: u32, core: u32) -> CommandPlan {
    let config = cx.engine.config();
    if cx.clients.at(index).is_remote() {
        CommandPlan::Reply(AdminReply::CannotMove)
    } else if core >= config.core_count {
        CommandPlan::Reply(AdminReply::Unknown)
    } else if core == config.core {
        CommandPlan::Reply(AdminReply::Done)
    } else if cx.clients.at(index).session.has_subscribed() {
        // Its keys are in this core's table.
        CommandPlan::Reply(AdminReply::CannotMove)
    } else {
        CommandPlan::Move(core)
    }
}
