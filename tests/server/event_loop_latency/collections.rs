//! Worst-case list, set, hash and sorted-set commands for the event-loop latency test.

use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::resp::RespCommand::*;

/// Requests of a flood.
const FLOOD: usize = 2000;
/// Repetitions of a command with a very long reply or argument.
const FEW: usize = 5;

/// What makes a stream.
const ENTRIES: (usize, &str) = (FLOOD, "XADD stream 1-* field value");

/// Collections with 8,000 elements, and others with some more that are long.
pub(crate) const PREPARED: [&str; 8] = [
    "DEL list hash set ranking stream",
    "RPUSH list {members}",
    "HSET hash {numbered}",
    "SADD set {members}",
    "ZADD ranking {numbered}",
    "RPUSH list {channel} {few}",
    "HSET hash {channel} 1",
    "ZADD ranking 7 {channel}",
];

/// The same of a command about consumer groups. `{pending}` makes a group `g` with 2,560 entries pending for `c`.
pub(crate) fn largest_of_groups(command: RespCommand) -> &'static [(usize, &'static str)] {
    match command {
        XReadGroup => &[(1, "{pending}; XREADGROUP GROUP g c STREAMS stream stream 0 >")],
        XAck => &[(1, "{pending}; XACK stream g {numbers}")],
        XClaim => {
            &[(1, "{pending}; XCLAIM stream g d 0 1 2 3 FORCE; XCLAIM stream g d 0 {numbers}")]
        }
        XAutoClaim => &[(1, "{pending}; XAUTOCLAIM stream g d 0 0 COUNT 9000")],
        XDelEx => &[
            (1, "{pending}; XDELEX stream DELREF IDS 8000 {numbers}"),
            (1, "{pending}; XTRIM stream MAXLEN 0 ACKED; XTRIM stream MAXLEN 0 DELREF"),
        ],
        XAckDel => &[(1, "{pending}; XACKDEL stream g ACKED IDS 8000 {numbers}")],
        XPending => &[(1, "{pending}; XPENDING stream g; XPENDING stream g - + 9000")],
        XGroupCreate => &[(FLOOD, "XGROUP CREATE stream g $ MKSTREAM")],
        XGroupSetId => &[(1, "{pending}; XGROUP SETID stream g 0")],
        XGroupDestroy => &[(1, "{pending}; XGROUP DESTROY stream g")],
        XGroupCreateConsumer => &[(1, "{pending}; XGROUP CREATECONSUMER stream g d")],
        XGroupDelConsumer => &[(1, "{pending}; XGROUP DELCONSUMER stream g c")],
        XInfoStream => &[(1, "{pending}; XINFO STREAM stream; XINFO STREAM stream FULL COUNT 80")],
        XInfoGroups => &[(1, "{pending}; XINFO GROUPS stream")],
        XInfoConsumers => &[(1, "{pending}; XINFO CONSUMERS stream g")],
        _ => unreachable!("{command:?} is not about groups"),
    }
}

/// What a command does most with, as in the table for all of them.
#[expect(clippy::too_many_lines, reason = "a table")]
pub(crate) fn largest(command: RespCommand) -> &'static [(usize, &'static str)] {
    match command {
        LPush => {
            &[(FLOOD, "LPUSH list x"), (FEW, "LPUSH new {members}"), (FEW, "LPUSH new {value}")]
        }
        RPush => {
            &[(FLOOD, "RPUSH list x"), (FEW, "RPUSH new {members}"), (FEW, "RPUSH new {keys}")]
        }
        LPushX => &[(FEW, "LPUSHX list {members}")],
        RPushX => &[(FEW, "RPUSHX list {members}")],
        LPop => &[(FLOOD, "LPOP list"), (1, "LPOP list 100000")],
        RPop => &[(FLOOD, "RPOP list"), (1, "RPOP list 100000")],
        LLen => &[(FLOOD, "LLEN list")],
        LIndex => &[(FLOOD, "LINDEX list 4000")],
        LRange => &[(FEW, "LRANGE list 0 -1"), (FLOOD, "LRANGE list 4000 4010")],
        LSet => &[(FLOOD, "LSET list 4000 {channel}")],
        LInsert => {
            &[(FEW, "LINSERT list BEFORE none x"), (FEW, "LINSERT list AFTER member:7999 x")]
        }
        LRem => &[(FEW, "LREM list 0 member:7000"), (FEW, "LREM list -1 none")],
        LTrim => &[(1, "LTRIM list 1 -2"), (1, "LTRIM list 1 0")],
        LPos => &[(FEW, "LPOS list none COUNT 0"), (FEW, "LPOS list none RANK -1")],
        HSet => {
            &[(FLOOD, "HSET hash new x"), (FEW, "HSET new {numbered}"), (FEW, "HSET new a {value}")]
        }
        HSetNx => &[(FLOOD, "HSETNX hash member:7 x")],
        HMSet => &[(FEW, "HMSET hash {numbered}")],
        HGet => &[(FLOOD, "HGET hash 7777")],
        HMGet => &[(FEW, "HMGET hash {members}")],
        HGetAll => &[(FEW, "HGETALL hash")],
        HKeys => &[(FEW, "HKEYS hash")],
        HVals => &[(FEW, "HVALS hash")],
        HLen => &[(FLOOD, "HLEN hash")],
        HExists => &[(FLOOD, "HEXISTS hash 7777")],
        HDel => &[(FEW, "HDEL hash {members}"), (FLOOD, "HDEL hash 7")],
        HStrLen => &[(FLOOD, "HSTRLEN hash 7777")],
        HIncrBy => &[(FLOOD, "HINCRBY hash number 7")],
        HIncrByFloat => &[(FLOOD, "HINCRBYFLOAT hash decimal 0.1")],
        HRandField => &[(1, "HRANDFIELD hash 8000 WITHVALUES"), (1, "HRANDFIELD hash -8000")],
        HScan => &[(FEW, "HSCAN hash 0 COUNT 100000"), (FEW, "HSCAN hash 0 MATCH {pattern}")],
        SAdd => &[(FLOOD, "SADD set new"), (FEW, "SADD new {members}")],
        SRem => &[(FEW, "SREM set {members}")],
        SIsMember => &[(FLOOD, "SISMEMBER set member:7777")],
        SMIsMember => &[(FEW, "SMISMEMBER set {members}")],
        SCard => &[(FLOOD, "SCARD set")],
        SMembers => &[(FEW, "SMEMBERS set")],
        SPop => &[(FLOOD, "SPOP set"), (1, "SPOP set 8000")],
        SRandMember => &[(1, "SRANDMEMBER set 7000"), (1, "SRANDMEMBER set -8000")],
        SScan => &[(FEW, "SSCAN set 0 COUNT 100000")],
        ZAdd => &[(FLOOD, "ZADD ranking INCR 1 member:7"), (FEW, "ZADD new {numbered}")],
        ZIncrBy => &[(FLOOD, "ZINCRBY ranking 1 member:7")],
        ZRem => &[(FEW, "ZREM ranking {members}")],
        ZCard => &[(FLOOD, "ZCARD ranking")],
        ZScore => &[(FLOOD, "ZSCORE ranking member:7")],
        ZMScore => &[(FEW, "ZMSCORE ranking {members}")],
        ZRank => &[(FLOOD, "ZRANK ranking member:7000")],
        ZRevRank => &[(FLOOD, "ZREVRANK ranking member:7000")],
        ZCount => &[(FLOOD, "ZCOUNT ranking 10 7000")],
        ZLexCount => &[(FLOOD, "ZLEXCOUNT ranking [a [z")],
        ZRange => &[(FEW, "ZRANGE ranking 0 -1 WITHSCORES"), (FLOOD, "ZRANGE ranking 10 20")],
        ZRangeByScore => &[(FEW, "ZRANGEBYSCORE ranking -inf +inf")],
        ZRangeByLex => &[(FEW, "ZRANGEBYLEX ranking - +")],
        ZRevRange => &[(FEW, "ZREVRANGE ranking 0 -1 WITHSCORES")],
        ZRevRangeByScore => &[(FEW, "ZREVRANGEBYSCORE ranking +inf -inf")],
        ZRevRangeByLex => &[(FEW, "ZREVRANGEBYLEX ranking + -")],
        ZPopMin => &[(FLOOD, "ZPOPMIN ranking"), (1, "ZPOPMIN ranking 8000")],
        ZPopMax => &[(FLOOD, "ZPOPMAX ranking"), (1, "ZPOPMAX ranking 8000")],
        ZRemRangeByRank => &[(1, "ZREMRANGEBYRANK ranking 0 -1")],
        ZRemRangeByScore => &[(1, "ZREMRANGEBYSCORE ranking -inf +inf")],
        ZRemRangeByLex => &[(1, "ZREMRANGEBYLEX ranking - +")],
        ZRandMember => &[(1, "ZRANDMEMBER ranking 7000"), (1, "ZRANDMEMBER ranking -8000")],
        ZScan => &[(FEW, "ZSCAN ranking 0 COUNT 100000")],
        BLPop => &[(FLOOD, "BLPOP list 0"), (FEW, "BLPOP {few} list 0")],
        BRPop => &[(FLOOD, "BRPOP list 0")],
        BLMove => &[(FLOOD, "BLMOVE list new LEFT RIGHT 0")],
        BRPopLPush => &[(FLOOD, "BRPOPLPUSH list list 0")],
        BLMPop => &[(1, "BLMPOP 0 1 list LEFT COUNT 8000")],
        BZMPop => &[(1, "BZMPOP 0 1 ranking MIN COUNT 8000")],
        XAdd => &[(FLOOD, "XADD stream MAXLEN 1000 * a b"), (FEW, "XADD stream * {numbered}")],
        XTrim => &[ENTRIES, (1, "XTRIM stream MAXLEN 0")],
        XDel => &[ENTRIES, (FLOOD, "XDEL stream 1-700 1-1500")],
        XLen => &[ENTRIES, (FLOOD, "XLEN stream")],
        XRange => &[ENTRIES, (FEW, "XRANGE stream - +")],
        XRevRange => &[ENTRIES, (FEW, "XREVRANGE stream + -")],
        XRead => &[ENTRIES, (FEW, "XREAD BLOCK 1 STREAMS stream stream 0 0")],
        BZPopMin => &[(FLOOD, "BZPOPMIN ranking 0")],
        BZPopMax => &[(FLOOD, "BZPOPMAX ranking 0")],
        _ => unreachable!("{command:?} is not about collections"),
    }
}
