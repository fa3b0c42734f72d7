//! Builds the mesh, the message queues between the cores of a node, with eventfds for wake-ups.

use std::sync::Arc;

use super::linux::Linux;
pub use ringlane_core::mesh::{Mesh, MessageLane};
use ringlane_sys::doorbell::Doorbell;

/// Builds the meshes of all cores, and the control executor's lanes to them, in core order.
/// `ring_bytes` limits the bytes in transit on a lane; the last doorbell is the control executor's.
pub fn build(
    core_count: usize,
    ring_bytes: usize,
    doorbells: Arc<[Doorbell]>,
) -> (Vec<Mesh>, Vec<MessageLane>) {
    assert_eq!(doorbells.len(), core_count + 1, "one for each executor");
    ringlane_core::mesh::build(core_count, ring_bytes, &Linux::host(doorbells))
}
