//! ACL LOAD and ACL SAVE: another thread reads or writes the users file, and the client gets the
//! outcome at the core's next periodic tick.

use std::sync::Arc;

use crate::clients::Clients;
use crate::context::{CoreContext, encoded};
use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use crate::node::shared_users_file::UsersFileJob;
use crate::node_commands::NodeCommands;
use crate::node_commands::command_plan::{CommandPlan, Job};
use ringlane_protocol::resp::UsersFileQuery;

const NO_FILE: &str =
    "ERR This instance is not configured to use an ACL file. Start it with --auth-file.";
const BUSY: &str = "TRYAGAIN the users file cannot take further requests now";

impl NodeCommands {
    /// Blocks a client until `job` has finished.
    pub(crate) fn await_users_file(
        &mut self,
        clients: &mut Clients,
        to: ReplyTo,
        job: Arc<UsersFileJob>,
    ) {
        clients.at(to.token.index).input.await_node();
        self.users_file_jobs.push((to, job));
    }

    /// Replies to clients whose job has finished, and forgets disconnected clients.
    pub(crate) fn reply_to_users_file_jobs(&mut self, cx: &mut CoreContext<'_>) {
        self.users_file_jobs.retain(|(to, job)| {
            let reply = match job.outcome.get() {
                None => return cx.clients.named(to.token).is_some(),
                Some(Ok(())) => encoded(|data| data.word("OK")),
                Some(Err(why)) => {
                    encoded(|data| data.error(&format!("ERR {why}").replace(['\r', '\n'], " ")))
                }
            };
            cx.reply_data(*to, &reply);
            false
        });
    }
}

pub(crate) fn plan_users_file(node: &SharedNode, query: UsersFileQuery) -> CommandPlan {
    if node.config.auth_file.as_ref().is_none_or(|file| file.path.is_none()) {
        return CommandPlan::data(|data| data.error(NO_FILE));
    }
    match node.users_file.request(query) {
        Some(job) => CommandPlan::Job(Job::UsersFile(job)),
        None => CommandPlan::data(|data| data.error(BUSY)),
    }
}
