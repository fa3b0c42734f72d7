//! Worst-case commands on several collections for the event-loop latency test.

use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::resp::RespCommand::*;

/// Requests of a flood.
const FLOOD: usize = 500;

/// What a command does most with, as in the table for all of them.
pub(crate) fn largest(command: RespCommand) -> &'static [(usize, &'static str)] {
    match command {
        LMove => &[(FLOOD, "LMOVE list new LEFT RIGHT")],
        RPopLPush => &[(FLOOD, "RPOPLPUSH list list")],
        SMove => &[(FLOOD, "SMOVE set new member:7")],
        LMPop => &[(FLOOD, "LMPOP 2 none list LEFT"), (1, "LMPOP 1 list LEFT COUNT 8000")],
        ZMPop => &[(FLOOD, "ZMPOP 2 none ranking MIN"), (1, "ZMPOP 1 ranking MAX COUNT 8000")],
        SInter => &[(1, "SINTER set set"), (1, "SINTER {few}")],
        SUnion => &[(1, "SUNION set set"), (1, "SUNION {few}")],
        SDiff => &[(1, "SDIFF set none")],
        SInterCard => &[(1, "SINTERCARD 2 set set")],
        SInterStore => &[(1, "SINTERSTORE set set set")],
        SUnionStore => &[(1, "SUNIONSTORE new set set")],
        SDiffStore => &[(1, "SDIFFSTORE new set none")],
        ZInter => &[(1, "ZINTER 2 ranking set WITHSCORES")],
        ZUnion => &[(1, "ZUNION 2 ranking set WITHSCORES")],
        ZDiff => &[(1, "ZDIFF 2 ranking none WITHSCORES")],
        ZInterCard => &[(1, "ZINTERCARD 2 ranking set")],
        ZInterStore => &[(1, "ZINTERSTORE new 2 ranking set")],
        ZUnionStore => &[(1, "ZUNIONSTORE ranking 2 ranking set WEIGHTS 0.1 3")],
        ZDiffStore => &[(1, "ZDIFFSTORE new 2 ranking none")],
        ZRangeStore => &[(1, "ZRANGESTORE new ranking -inf +inf BYSCORE")],
        Sort => &[(1, "SORT list ALPHA STORE new"), (1, "SORT set BY w:* GET # GET h:*->f")],
        SortRo => &[(1, "SORT_RO ranking ALPHA DESC")],
        PfMerge => &[(1, "PFADD log {members}"), (FLOOD, "PFMERGE new log log")],
        GeoSearchStore => &[(1, "GEOSEARCHSTORE new ranking FROMMEMBER member:7 BYBOX 9 9 km")],
        _ => unreachable!("{command:?} is no program"),
    }
}
