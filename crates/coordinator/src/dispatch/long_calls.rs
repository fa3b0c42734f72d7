//! Fetches a long reply, such as that of LRANGE on a large list, in parts from the replica that
//! executed the command.
//!
//! The first request is an ordinary quorum read or write. The replica that executes it returns the
//! first part and a ticket, and keeps the rest: a point-in-time version of the collection, or a
//! search in progress. The client's node records that replica in the ticket and requests each
//! further part from it, even if the ring changes. A long reply therefore reflects a single
//! version, and is transferred no faster than the client reads.
//!
//! Rejected alternative: continuing on another replica if the first dies. Replicas hash
//! differently, and the version may be gone.

use crate::state::operation::Task;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::codec;
use ringlane_types::data::NextPart;
use ringlane_types::request::Operation as Command;

/// Returns the remote node that holds the rest of the reply that `task` requests.
pub(crate) fn holder_of(task: &Task) -> Option<NodeKey> {
    let Command::Call(call) = codec::decode_request(&task.request).ok()?.operation else {
        return None;
    };
    NextPart::named_by(call.arguments)?.holder.map(NodeKey)
}
