//! Hands a connection over to another core, and takes one over: see
//! [`connection_moves`](super::connection_moves).

use super::CoreState;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, MovedConnection};
use crate::mesh::Mesh;
use crate::node_commands::acl::update_user;

impl CoreState {
    /// Sends off the connections that are ready to leave this core.
    #[inline]
    pub(crate) fn send_off_connections(&mut self, mesh: &mut Mesh) {
        if !self.departures.is_empty() {
            self.send_off_ready(mesh);
        }
    }

    #[cold]
    fn send_off_ready(&mut self, mesh: &mut Mesh) {
        for (index, core) in self.departures.take_ready(&mut self.clients) {
            let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
            self.monitors.forget_watched(cx, index);
            self.request_timer.stopwatch().forget(index);
            let meter = self.rate_limiters.remove(index);
            let topology = self.maintenance.topology_known_to(index);
            let connection = cx.clients.detach(index, cx.engine, cx.node, core);
            let moved = MovedConnection { connection, meter, topology };
            mesh.send(core, CoreMessage::Moved(Box::new(moved)));
        }
    }

    /// Begins to serve a connection that another core has sent off.
    #[cold]
    pub(crate) fn take_over(&mut self, moved: MovedConnection) {
        let node = self.view.node();
        let connection = self.clients.attach(moved.connection, node, self.view.now());
        let index = connection.token.index;
        if let Some(meter) = moved.meter {
            self.rate_limiters.take_over(connection, meter);
        }
        if connection.session.user().is_some() {
            self.engine.check_rights();
        }
        // Both cores may have looked for changed users while neither had the connection.
        if !update_user(connection, node.logins().users()) {
            return self.clients.abort(index);
        }
        self.maintenance.catch_up(index, moved.topology);
        self.clients.wake(index);
        self.clients.mark_dirty(index);
    }
}
