//! Tests that an outsider with access to the cluster ports causes no permanent damage and little
//! cost.
//!
//! The tests attack real nodes over real sockets.

mod duplicate_ids;
mod forged_frames;
mod log_flooding;

use ringlane_harness::cluster::Node;
use ringlane_harness::wait_for;

/// A node of one core, alone in its cluster.
fn alone(id: &str, flags: &[&str]) -> Node {
    let flags = [&["-m", "64", "-t", "1"], flags].concat();
    let mut node = Node::new(id, None, &flags);
    node.start();
    wait_for("the node to found its cluster", || node.client().ask("get a") == "END");
    node
}
