//! I/O of the cluster: sockets, clocks and randomness for the decisions of `ringlane-cluster`.
//!
//! ```text
//! control executor                                   each core
//!   gossip      UDP datagrams  <-> governor            links  frames <-> coordinator
//!   dialler     connects       --- handshake ---.
//!   listener    accepts        --- handshake ---+--> commands: ready links, views, liveness
//!   node links  frames         <-> governor     <--- events: lost links, what is settled
//! ```
//!
//! The control executor establishes connections and performs handshakes, since waiting there delays
//! no client; afterwards a connection lives on the net ring of its core.

pub(super) mod core;
pub(super) mod driver;
pub(super) mod handshake_io;
mod members;
mod node_links;
pub(super) mod sockets;
