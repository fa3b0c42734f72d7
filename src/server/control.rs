//! What the tasks of the control thread share: their executor, their queues to the cores, and systemd.

pub(crate) mod control_mesh;
pub(crate) mod service_manager;
pub(crate) mod tasks;
