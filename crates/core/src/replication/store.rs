//! What a core does only in a store, whose keys all form one group.

pub(crate) mod demands;
pub(crate) mod remote_clients;
pub(crate) mod single_core;
pub(crate) mod tunnel_driver;
