//! Passes a request for a page of the admin port from the HTTP port to the control executor, and
//! its reply back. The connection's later requests wait meanwhile.

use super::command_plan::{CommandPlan, Job};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, PageRequest};
use crate::mesh::Mesh;

pub(super) fn plan_page(
    cx: &mut CoreContext<'_>,
    index: u32,
    head: &[u8],
    is_logged_in: bool,
) -> CommandPlan {
    let user = cx.clients.at(index).session.user().filter(|_| is_logged_in);
    CommandPlan::Job(Job::Page(head.into(), user.map(|user| (*user.name).into())))
}

pub(super) fn request(cx: &mut CoreContext<'_>, request: PageRequest, mesh: &mut Mesh) {
    cx.clients.at(request.to.token.index).input.await_node();
    mesh.send(mesh.control(), CoreMessage::PageRequest(Box::new(request)));
}
