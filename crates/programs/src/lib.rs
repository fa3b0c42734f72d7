//! Implements Redis' commands on several keys as [programs](ringlane_types::program): state
//! machines that issue single-key requests.
//!
//! Programs use only single-key commands, so they know nothing of the memory layout of collections.
//! Large inputs and results are read and stored in batches. Only a reply, and the elements that
//! SORT orders, are held whole, within the memory that the caller grants.
//!
//! Rejected alternative: copying all keys to one core, which doubles their memory.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use ringlane_types::key::Database;
use ringlane_types::program::{Program, ProgramCall, ProgramKind, ProgramNeeds};

mod backed;
mod claims;
mod commands;
mod copying;
mod deliveries;
mod executor;
mod geo_store;
mod group_read;
mod json;
mod lookups;
mod moving;
mod name;
mod options;
mod pfmerge;
mod ranges;
mod reader;
mod requester;
mod running;
mod selection;
mod set_ops;
mod sort;
mod stream_read;
mod stream_removal;
mod strings;
mod target;

use backed::guarded;
pub use commands::CommandQueue;
use copying::Copying;
pub use executor::{Executor, Finish, Keyspace, ProgramRequest};
pub use moving::{MoveKeys, MoveRequest, MoveRole, is_move, move_now};
use requester::{Step, Work};

/// Maximum working memory that a program requests when it runs among other commands. This suffices
/// for any command that stores its result, and for any reply of usual length.
const WORK_BYTES_MAX: usize = 2 << 20;

/// Returns the program for a command in `database`. With invalid arguments, the program replies
/// with an error.
pub fn start(call: ProgramCall<'_>, database: Database) -> Box<dyn Program> {
    if call.kind.copies_value() {
        return guarded(Copying::new(call, database));
    }
    if let ProgramKind::XRead | ProgramKind::XAwait = call.kind {
        let waits = call.kind == ProgramKind::XAwait;
        return guarded(stream_read::StreamRead::new(call.arguments, waits));
    }
    if call.kind == ProgramKind::Restore {
        return guarded(Copying::restoring(call.arguments));
    }
    guarded(running::Running::new(call, begin))
}

/// Returns the keys and the memory that the program for `call` needs, before it runs.
pub fn needs(call: ProgramCall<'_>) -> ProgramNeeds {
    use ProgramKind::*;
    /// Expansion factors of a one-byte element: in a table, and in a reply with its score.
    const HELD_TIMES: usize = 128;
    const REPLIED_TIMES: usize = 16;
    let has_patterns = call.patterns().next().is_some();
    let reply_times = match call.kind {
        LMove | RPopLPush | BLPop | BRPop | BZPopMin | BZPopMax => 1,
        XRead | XAwait | XReadGroup | XClaim | XAutoClaim => 4,
        XDelEx | XAckDel | XAdd | XTrim | JsonMGet => 4,
        SInterCard | ZInterCard | PfCount | Move | MSetNx | MSetEx | JsonMSet => 0,
        _ if call.target().is_some() => 0,
        Sort | SortRo if { call.arguments }.any(|word| options::is(word, "GET")) => usize::MAX,
        _ => REPLIED_TIMES,
    };
    // An element grows if it gains a score; the size of values from patterns is unknown.
    let gain = match call.kind {
        _ if has_patterns => usize::MAX,
        ZInterStore | ZUnionStore | ZDiffStore => 9,
        _ => 1,
    };
    let (work_times, work_bytes_max) = match call.kind {
        Rename | RenameNx | Copy | Move | BitOp | Lcs => (1, None),
        kind if kind.takes() || kind == XRead => (0, Some(0)),
        _ => (HELD_TIMES, Some(WORK_BYTES_MAX)),
    };
    ProgramNeeds {
        reach: call.reach(),
        writes: call.writes(),
        own_bytes: call.arguments.0.len(),
        capacity_min: 0,
        reply_times,
        work_times,
        work_bytes_max,
        target: call.target_in(Database::FIRST).map(|_| (call.sources().count(), gain)),
    }
}

/// Whether the program for `call` never has to be rolled back, unless it is a part of a transaction or script.
#[inline]
pub fn is_final(call: ProgramCall<'_>) -> bool {
    call.kind == ProgramKind::XReadGroup && group_read::is_short(call.arguments)
}

/// Reads the arguments of a command.
fn begin(call: ProgramCall<'_>) -> Step<Box<dyn Work>> {
    use ProgramKind::*;
    Ok(match call.kind {
        kind if is_move(kind) => Box::new(moving::Move::new(call)?),
        BitOp => Box::new(strings::BitOp::new(call)?),
        Lcs => Box::new(strings::Lcs::new(call)?),
        MSetNx | MSetEx => Box::new(strings::MultiSet::new(call)?),
        JsonMGet => Box::new(json::MultiGet::new(call)),
        JsonMSet => Box::new(json::MultiSet::new(call)?),
        XClaim => Box::new(claims::Claim::new(call)?),
        XAutoClaim => Box::new(claims::AutoClaim::new(call)?),
        XDelEx | XAckDel => Box::new(stream_removal::Deletion::new(call)?),
        XAdd | XTrim => Box::new(stream_removal::Trimming::new(call)?),
        XReadGroup => Box::new(group_read::GroupRead::new(call)?),
        ZRangeStore => Box::new(ranges::RangeStore::new(call)?),
        Sort | SortRo => Box::new(sort::Sort::new(call)?),
        PfCount | PfMerge => Box::new(pfmerge::Merge::new(call)),
        GeoSearchStore | GeoRadius | GeoRadiusByMember => {
            Box::new(geo_store::SearchStore::new(call)?)
        }
        _ => Box::new(set_ops::Algebra::new(call)?),
    })
}
