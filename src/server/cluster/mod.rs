//! Cluster I/O: provides sockets, clocks and randomness to the logic in `ringlane-cluster`.
//!
//! ```text
//! control executor                                   each core
//!   gossip      UDP datagrams  <-> cluster manager     links  frames <-> coordinator
//!   dialler     connects       --- handshake ---.
//!   listener    accepts        --- handshake ---+--> commands: ready links, views, liveness
//!   node links  frames         <-> cluster manager <--- events: lost links, what is settled
//! ```
//!
//! The control executor (the thread for work outside the cores) establishes connections and runs
//! the handshakes, since waiting there delays no client. An established connection then moves to
//! the io_uring of its core.

pub(super) mod driver;
pub(super) mod handshake_io;
mod node_links;
pub(super) mod sockets;
