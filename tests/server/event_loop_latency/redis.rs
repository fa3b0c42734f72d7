//! Tests event-loop latency with the worst case of each command in the Redis command table.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::LazyLock;

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server, free_port};
use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::resp::RespCommand::*;
use ringlane_types::command::Categories;

use super::collections;
use super::{fill, is_short, judge, longest_turn_after, measured};

/// Requests of a flood.
const FLOOD: usize = 2000;
/// Times that a command with a long key is sent.
const LONG: usize = 30;
/// Repetitions of a command with a very long reply or argument.
const FEW: usize = 5;

/// What a command does most with: how often it is sent, and its words. Those in braces stand for many or
/// long ones, see [`words`].
#[expect(clippy::too_many_lines, reason = "a table, in which the compiler misses whatever is new")]
fn largest(command: RespCommand) -> &'static [(usize, &'static str)] {
    match command {
        LMove | RPopLPush | SMove | LMPop | ZMPop | SInter | SUnion | SDiff | SInterCard
        | SInterStore | SUnionStore | SDiffStore | ZInter | ZUnion | ZDiff | ZInterCard
        | ZInterStore | ZUnionStore | ZDiffStore | ZRangeStore | Sort | SortRo | PfMerge
        | GeoSearchStore => super::programs::largest(command),
        Eval | EvalSha | EvalRo | EvalShaRo | FCall | FCallRo | Script | Functions | ScriptLoad
        | ScriptExists | ScriptShow | ScriptFlush | ScriptKill | ScriptHelp | FunctionLoad
        | FunctionDelete | FunctionFlush | FunctionList | FunctionStats | FunctionKill
        | FunctionDump | FunctionRestore | FunctionHelp => super::scripts::largest(command),
        Get => &[(FLOOD, "GET a"), (LONG, "GET {key}"), (FEW, "GET long")],
        Set => &[
            (FLOOD, "SET a x PX 100000"),
            (LONG, "SET {key} x GET"),
            (FEW, "SET long {value} GET"),
            (FEW, "SET long x IFEQ {value}"),
        ],
        SetNx => &[(LONG, "SETNX {key} x"), (FEW, "SETNX new {value}")],
        SetEx => &[(LONG, "SETEX {key} 100 x"), (FEW, "SETEX long 100 {value}")],
        PSetEx => &[(LONG, "PSETEX {key} 100 x"), (FEW, "PSETEX long 100 {value}")],
        GetSet => &[(LONG, "GETSET {key} x"), (FEW, "GETSET long {value}")],
        GetDel => &[(LONG, "GETDEL {key}"), (1, "GETDEL long")],
        GetEx => &[(LONG, "GETEX {key} EX 100"), (FEW, "GETEX long EX 100")],
        Append => &[(LONG, "APPEND {key} x"), (LONG, "APPEND long x"), (FEW, "APPEND long {part}")],
        StrLen => &[(LONG, "STRLEN {key}"), (FLOOD, "STRLEN long")],
        Digest => &[(LONG, "DIGEST million"), (LONG, "DIGEST long")],
        GetRange => &[(LONG, "GETRANGE million 0 -1"), (FEW, "GETRANGE long 0 -1")],
        SubStr => &[(LONG, "SUBSTR million 0 -1"), (FEW, "SUBSTR long 0 -1")],
        SetRange => &[(LONG, "SETRANGE million 900000 x"), (FEW, "SETRANGE long 9 {part}")],
        Incr => &[(FLOOD, "INCR number"), (LONG, "INCR {key}")],
        Decr => &[(FLOOD, "DECR number"), (LONG, "DECR {key}")],
        IncrBy => &[(FLOOD, "INCRBY number 7"), (LONG, "INCRBY {key} 7")],
        DecrBy => &[(FLOOD, "DECRBY number 7"), (LONG, "DECRBY {key} 7")],
        IncrByFloat => &[(FLOOD, "INCRBYFLOAT number 1e300"), (LONG, "INCRBYFLOAT {key} 0.1")],
        MGet => &[(1, "MGET {names}"), (1, "MGET {keys}"), (1, "MGET long long")],
        MSet => &[(1, "MSET {pairs}"), (1, "MSET {keys}"), (1, "MSET long {value} new {value}")],
        MSetNx => &[(1, "MSETNX {pairs}"), (1, "MSETNX {keys}"), (1, "MSETNX new {value}")],
        MSetEx => &[(FLOOD, "MSETEX 2 a x b x EX 100")],
        DelEx => &[(FLOOD, "DELEX a IFNE x"), (FEW, "DELEX long IFEQ {value}")],
        HSetEx => &[(FLOOD, "HSETEX new EX 100 FIELDS 1 f x")],
        HGetEx => &[(FLOOD, "HGETEX new EX 100 FIELDS 1 f")],
        HGetDel => &[(FLOOD, "HGETDEL new FIELDS 1 f")],
        XSetId => &[(1, "XADD new 1-1 f x"), (FLOOD, "XSETID new 5-5")],
        WaitAof => &[(FLOOD, "WAITAOF 0 0 0")],
        Shutdown => &[(FLOOD, "SHUTDOWN ABORT")],
        // Without an argument, it would close the connection.
        FullSync => &[(FLOOD, "SYNC now")],
        PartialSync => &[(FLOOD, "PSYNC ? -1")],
        ReplConf => &[(FLOOD, "REPLCONF capa eof")],
        ReplicaOf => &[(FLOOD, "REPLICAOF NO ONE")],
        SlaveOf => &[(FLOOD, "SLAVEOF NO ONE")],
        Lolwut => &[(FLOOD, "LOLWUT")],
        Sentinel => &[(FLOOD, "SENTINEL")],
        SentinelAddress => &[(FLOOD, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")],
        SentinelMasters => &[(FLOOD, "SENTINEL MASTERS")],
        SentinelMaster => &[(FLOOD, "SENTINEL MASTER mymaster")],
        SentinelReplicas => &[(FLOOD, "SENTINEL REPLICAS mymaster")],
        SentinelSlaves => &[(FLOOD, "SENTINEL SLAVES mymaster")],
        SentinelSentinels => &[(FLOOD, "SENTINEL SENTINELS mymaster")],
        SentinelHelp => &[(FLOOD, "SENTINEL HELP")],
        ClientCapa => &[(FLOOD, "CLIENT CAPA redirect")],
        CommandGetKeysAndFlags => &[(FLOOD, "COMMAND GETKEYSANDFLAGS LMOVE a b LEFT LEFT")],
        AclGetUser => &[(FLOOD, "ACL GETUSER default")],
        AclDryRun => &[(FLOOD, "ACL DRYRUN default GET a")],
        MemoryMallocStats => &[(FLOOD, "MEMORY MALLOC-STATS")],
        MemoryPurge => &[(FLOOD, "MEMORY PURGE")],
        AclGenPass => &[(LONG, "ACL GENPASS 4096")],
        GetBit => &[(FLOOD, "GETBIT long 8000000"), (LONG, "GETBIT {key} 1")],
        SetBit => &[(LONG, "SETBIT million 7000000 1"), (LONG, "SETBIT {key} 8000000 1")],
        BitCount => &[(LONG, "BITCOUNT million"), (LONG, "BITCOUNT long 1 -2 BIT")],
        BitPos => &[(LONG, "BITPOS million 1"), (LONG, "BITPOS long 1 1 -2 BIT")],
        BitOp => &[
            (LONG, "BITOP XOR new million million"),
            (LONG, "BITOP NOT new million"),
            (1, "BITOP OR new {names}"),
            (1, "BITOP AND new {millions}"),
        ],
        IncrEx => &[(FLOOD, "INCREX counter EX 10"), (LONG, "INCREX {key} EX 10")],
        PfAdd => &[(FLOOD, "PFADD new x"), (FEW, "PFADD new {members}")],
        PfCount => &[(1, "PFADD log {members}"), (FLOOD, "PFCOUNT log")],
        HExpire => &[(FLOOD, "HEXPIRE hash 100 FIELDS 1 7777")],
        HPExpire => &[(FEW, "HPEXPIRE hash 1 FIELDS 8000 {numbers}")],
        HExpireAt => &[(1, "HEXPIREAT hash 1 FIELDS 8000 {numbers}")],
        HPExpireAt => &[(FEW, "HPEXPIREAT hash 9000000000000 FIELDS 8000 {numbers}")],
        HPersist => &[(FEW, "HPERSIST hash FIELDS 8000 {numbers}")],
        HTtl => &[(FEW, "HTTL hash FIELDS 8000 {numbers}")],
        HPTtl => &[(FLOOD, "HPTTL hash FIELDS 1 7777")],
        HExpireTime => &[(FEW, "HEXPIRETIME hash FIELDS 8000 {numbers}")],
        HPExpireTime => &[(FLOOD, "HPEXPIRETIME hash FIELDS 1 7777")],
        GeoAdd => &[(FLOOD, "GEOADD ranking 13.3 38.1 member:7")],
        GeoPos => &[(FEW, "GEOPOS ranking {members}")],
        GeoHash => &[(FEW, "GEOHASH ranking {members}")],
        GeoDist => &[(FLOOD, "GEODIST ranking member:7 member:7000")],
        GeoSearch => &[
            (FEW, "GEOSEARCH ranking FROMMEMBER member:7 BYBOX 9 9 km ASC WITHCOORD"),
            (1, "GEOSEARCH ranking BYPOLYGON 4096 {vertices} COUNT 5"),
        ],
        GeoRadius => &[(FEW, "GEORADIUS ranking 0 0 30000 km COUNT 5")],
        GeoRadiusRo => &[(FEW, "GEORADIUS_RO ranking 0 0 30000 km WITHDIST")],
        GeoRadiusByMember => &[(FEW, "GEORADIUSBYMEMBER ranking member:7 9 km DESC")],
        GeoRadiusByMemberRo => &[(FEW, "GEORADIUSBYMEMBER_RO ranking member:7 9 km")],
        JsonSet => {
            &[(FEW, "JSON.SET document $ {document}"), (FLOOD, "JSON.SET document $[7].n 1")]
        }
        JsonMSet => &[(FEW, "JSON.MSET new $ {document}")],
        JsonMerge => &[(FEW, "JSON.MERGE document $[7].n {document}")],
        JsonGet => &[(FEW, "JSON.GET document INDENT - $"), (FEW, "JSON.GET document $..[?@.n<0]")],
        JsonMGet => &[(FEW, "JSON.MGET document $"), (1, "JSON.MGET {keys} $")],
        JsonDel => &[(1, "JSON.DEL document $..n")],
        JsonForget => &[(1, "JSON.FORGET document")],
        JsonClear => &[(1, "JSON.CLEAR document $[*]")],
        JsonType => &[(FEW, "JSON.TYPE document $..*")],
        JsonResp => &[(FEW, "JSON.RESP document")],
        JsonToggle => &[(FLOOD, "JSON.TOGGLE document $[7].flag")],
        JsonNumIncrBy => &[(FEW, "JSON.NUMINCRBY document $..n 1")],
        JsonNumMultBy => &[(FLOOD, "JSON.NUMMULTBY document $[7].n 1")],
        JsonStrAppend => &[(FLOOD, "JSON.STRAPPEND document $[7].text \"x\"")],
        JsonStrLen => &[(FEW, "JSON.STRLEN document $..text")],
        JsonArrAppend => &[(FEW, "JSON.ARRAPPEND document $ {numbers}")],
        JsonArrInsert => &[(FLOOD, "JSON.ARRINSERT document $ 7 1")],
        JsonArrPop => &[(FLOOD, "JSON.ARRPOP document $ 7")],
        JsonArrTrim => &[(1, "JSON.ARRTRIM document $ 7 8")],
        JsonArrIndex => &[(FEW, "JSON.ARRINDEX document $ 7")],
        JsonArrLen => &[(FLOOD, "JSON.ARRLEN document")],
        JsonObjKeys => &[(FEW, "JSON.OBJKEYS document $[*]")],
        JsonObjLen => &[(FEW, "JSON.OBJLEN document $[*]")],
        JsonDebug => &[(FLOOD, "JSON.DEBUG")],
        JsonDebugMemory => &[(FEW, "JSON.DEBUG MEMORY document")],
        JsonDebugHelp => &[(FLOOD, "JSON.DEBUG HELP")],
        BloomReserve => &[(1, "BF.RESERVE new 0.01 10000000")],
        BloomAdd => &[(FLOOD, "BF.ADD new x"), (FEW, "BF.ADD new {value}")],
        BloomMAdd => &[(FEW, "BF.MADD new {members}")],
        BloomInsert => &[(FEW, "BF.INSERT new CAPACITY 10000000 ITEMS {members}")],
        BloomExists => &[(FLOOD, "BF.EXISTS filter x")],
        BloomMExists => &[(FEW, "BF.MEXISTS filter {members}")],
        BloomCard => &[(FLOOD, "BF.CARD filter")],
        BloomInfo => &[(FLOOD, "BF.INFO filter")],
        Throttle => &[(FLOOD, "CL.THROTTLE new 100 100 1"), (LONG, "CL.THROTTLE {key} 1 1 1")],
        Rm => &[(FEW, "RM 0 COUNT 1000000"), (FEW, "RM 0 MATCH {pattern} COUNT 1000000")],
        Dump => &[(FLOOD, "DUMP a"), (FEW, "DUMP million")],
        // An invalid payload is detected by its hash, which costs as much as for a valid payload.
        Restore => &[(FEW, "RESTORE {key} 0 {value}"), (FEW, "RESTORE new 0 {value}")],
        RestoreAsking => &[(FEW, "RESTORE-ASKING new 0 {value}")],
        Lcs => &[(LONG, "LCS some more"), (FEW, "LCS million million LEN")],
        BitField => &[(FEW, "BITFIELD million {fields}"), (FLOOD, "BITFIELD a SET u63 7000000 7")],
        BitFieldRo => &[(FEW, "BITFIELD_RO million {reads}"), (FLOOD, "BITFIELD_RO long GET u1 9")],
        Del => &[(1, "DEL {names}"), (1, "DEL {keys}"), (1, "DEL long million")],
        Unlink => &[(1, "UNLINK {names}"), (1, "UNLINK {keys}"), (1, "UNLINK long million")],
        DelIfEq => &[(LONG, "DELIFEQ {key} x"), (FEW, "DELIFEQ long {value}")],
        Exists => &[(1, "EXISTS {names}"), (1, "EXISTS {keys}")],
        Touch => &[(1, "TOUCH {names}"), (1, "TOUCH {keys}")],
        Rename => &[(LONG, "RENAME {key} {key}"), (FEW, "RENAME long long")],
        RenameNx => &[(LONG, "RENAMENX {key} {key}"), (1, "RENAMENX long new")],
        Copy => &[(LONG, "COPY {key} new REPLACE"), (FEW, "COPY long new REPLACE")],
        Move => &[(LONG, "MOVE {key} 1"), (1, "MOVE long 1")],
        Type => &[(FLOOD, "TYPE long"), (LONG, "TYPE {key}")],
        Expire => &[(FLOOD, "EXPIRE long 100"), (LONG, "EXPIRE {key} 100")],
        PExpire => &[(FLOOD, "PEXPIRE long 100000"), (LONG, "PEXPIRE {key} 100")],
        ExpireAt => &[(FLOOD, "EXPIREAT long 9000000000"), (LONG, "EXPIREAT {key} 9")],
        PExpireAt => &[(FLOOD, "PEXPIREAT long 9000000000000"), (LONG, "PEXPIREAT {key} 9")],
        Persist => &[(FLOOD, "PERSIST long"), (LONG, "PERSIST {key}")],
        Ttl => &[(FLOOD, "TTL long"), (LONG, "TTL {key}")],
        PTtl => &[(FLOOD, "PTTL long"), (LONG, "PTTL {key}")],
        ExpireTime => &[(FLOOD, "EXPIRETIME long"), (LONG, "EXPIRETIME {key}")],
        PExpireTime => &[(FLOOD, "PEXPIRETIME long"), (LONG, "PEXPIRETIME {key}")],
        DbSize => &[(FLOOD, "DBSIZE")],
        Keys => &[(1, "KEYS *"), (1, "KEYS {pattern}")],
        Scan => &[(FEW, "SCAN 0 COUNT 1000000"), (FEW, "SCAN 0 MATCH {pattern} COUNT 1000000")],
        RandomKey => &[(FLOOD, "RANDOMKEY")],
        SwapDb => &[(FLOOD, "SWAPDB 0 1")],
        FlushDb => &[(LONG, "FLUSHDB")],
        FlushAll => &[(LONG, "FLUSHALL")],
        Publish => &[(LONG, "PUBLISH {channel} x"), (FEW, "PUBLISH {channel} {part}")],
        SPublish => &[(LONG, "SPUBLISH {channel} x"), (FEW, "SPUBLISH {channel} {part}")],
        Subscribe => &[(1, "SUBSCRIBE {names}"), (FLOOD, "SUBSCRIBE {channel}")],
        Unsubscribe => &[(1, "UNSUBSCRIBE {names}"), (FLOOD, "UNSUBSCRIBE {channel}")],
        PSubscribe => &[(1, "PSUBSCRIBE {names}"), (FLOOD, "PSUBSCRIBE {channel}")],
        PUnsubscribe => &[(1, "PUNSUBSCRIBE {names}"), (FLOOD, "PUNSUBSCRIBE {channel}")],
        SSubscribe => &[(1, "SSUBSCRIBE {names}"), (FLOOD, "SSUBSCRIBE {channel}")],
        SUnsubscribe => &[(1, "SUNSUBSCRIBE {names}"), (FLOOD, "SUNSUBSCRIBE {channel}")],
        PubSubChannels => &[(1, "PUBSUB CHANNELS"), (1, "PUBSUB CHANNELS {pattern}")],
        PubSubShardChannels => {
            &[(1, "PUBSUB SHARDCHANNELS"), (1, "PUBSUB SHARDCHANNELS {pattern}")]
        }
        PubSubNumSub => &[(1, "PUBSUB NUMSUB {names}"), (LONG, "PUBSUB NUMSUB {few}")],
        PubSubShardNumSub => {
            &[(1, "PUBSUB SHARDNUMSUB {names}"), (LONG, "PUBSUB SHARDNUMSUB {few}")]
        }
        PubSubNumPat => &[(FLOOD, "PUBSUB NUMPAT")],
        Multi => &[(FLOOD, "MULTI; DISCARD")],
        Discard => &[(1, "MULTI; {gets}; DISCARD")],
        Exec => &[
            (FLOOD, "MULTI; GET a; EXEC"),
            (1, "MULTI; {gets}; EXEC"),
            (1, "MULTI; DEL {names}; EXEC"),
            (1, "MULTI; MGET {keys}; EXEC"),
            (1, "MULTI; MSET {pairs}; EXEC"),
            (FEW, "MULTI; COPY long other REPLACE; BITOP NOT other long; DBSIZE; EXEC"),
            (FEW, "MULTI; APPEND long {part}; DIGEST long; EXEC"),
            (FEW, "MULTI; GET million; GET million; BITCOUNT long; BITCOUNT long; EXEC"),
        ],
        Watch => &[(1, "WATCH {names}; MULTI; GET a; EXEC"), (LONG, "WATCH {key}")],
        Unwatch => &[(1, "WATCH {names}; UNWATCH"), (FLOOD, "UNWATCH")],
        Ping => &[(FLOOD, "PING"), (LONG, "PING {key}"), (FEW, "PING {part}")],
        Echo => &[(FLOOD, "ECHO a"), (LONG, "ECHO {key}"), (FEW, "ECHO {part}")],
        Hello => &[(FLOOD, "HELLO 3 SETNAME me")],
        Auth => &[(LONG, "AUTH {key}")],
        Select => &[(FLOOD, "SELECT 0")],
        Quit => &[(1, "QUIT")],
        Reset => &[(1, "WATCH {names}; RESET; HELLO 3"), (FLOOD, "RESET; HELLO 3")],
        ClientId => &[(FLOOD, "CLIENT ID")],
        ClientInfo => &[(FLOOD, "CLIENT INFO")],
        ClientGetName => &[(FLOOD, "CLIENT GETNAME")],
        ClientSetName => &[(LONG, "CLIENT SETNAME {key}")],
        ClientSetInfo => &[(LONG, "CLIENT SETINFO LIB-NAME {key}")],
        ClientReply => &[(FLOOD, "CLIENT REPLY ON")],
        ClientNoTouch => &[(FLOOD, "CLIENT NO-TOUCH ON")],
        ClientNoEvict => &[(FLOOD, "CLIENT NO-EVICT ON")],
        ClientTracking => &[
            (FLOOD, "CLIENT TRACKING ON; CLIENT TRACKING OFF"),
            (1, "CLIENT TRACKING ON; MGET {names}; MSET {pairs}"),
            (
                LONG,
                "CLIENT TRACKING ON BCAST PREFIX {channel}; SET {channel} 1; CLIENT TRACKING OFF",
            ),
        ],
        ClientCaching => &[(FLOOD, "CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; GET a")],
        ClientGetRedir => &[(FLOOD, "CLIENT GETREDIR")],
        ClientTrackingInfo => &[(FLOOD, "CLIENT TRACKINGINFO")],
        ClientMaintenance => &[(FLOOD, "CLIENT MAINT_NOTIFICATIONS OFF")],
        ClientPause => &[(1, "CLIENT PAUSE 1; GET a")],
        ClientUnpause => &[(FLOOD, "CLIENT UNPAUSE")],
        ClientList => &[(LONG, "CLIENT LIST"), (FEW, "CLIENT LIST ID {names}")],
        ClientKill => &[(LONG, "CLIENT KILL ID 999999999"), (1, "CLIENT KILL ID {names}")],
        ClientUnblock => &[(FLOOD, "CLIENT UNBLOCK 1")],
        Asking => &[(FLOOD, "ASKING")],
        ConfigRewrite => &[(FLOOD, "CONFIG REWRITE")],
        ReadOnly => &[(FLOOD, "READONLY")],
        ReadWrite => &[(FLOOD, "READWRITE")],
        Command => &[(LONG, "COMMAND")],
        CommandCount => &[(FLOOD, "COMMAND COUNT")],
        CommandList => &[(LONG, "COMMAND LIST")],
        CommandInfo => {
            &[(LONG, "COMMAND INFO"), (1, "COMMAND INFO {names}"), (LONG, "COMMAND INFO {few}")]
        }
        CommandDocs => {
            &[(LONG, "COMMAND DOCS"), (1, "COMMAND DOCS {names}"), (LONG, "COMMAND DOCS {few}")]
        }
        CommandGetKeys => {
            &[(1, "COMMAND GETKEYS MGET {names}"), (LONG, "COMMAND GETKEYS MGET {few}")]
        }
        Time => &[(FLOOD, "TIME")],
        Info => &[(LONG, "INFO everything"), (LONG, "INFO {few}"), (1, "INFO {names}")],
        Role => &[(FLOOD, "ROLE")],
        Wait => &[(FLOOD, "WAIT 0 1")],
        Cluster => &[(1, "CLUSTER {names}"), (LONG, "CLUSTER {key}")],
        ClusterSlots => &[(FLOOD, "CLUSTER SLOTS")],
        ClusterShards => &[(FLOOD, "CLUSTER SHARDS")],
        ClusterNodes => &[(FLOOD, "CLUSTER NODES")],
        ClusterInfo => &[(FLOOD, "CLUSTER INFO")],
        ClusterMyId => &[(FLOOD, "CLUSTER MYID")],
        ClusterMyShardId => &[(FLOOD, "CLUSTER MYSHARDID")],
        ClusterKeySlot => &[(FLOOD, "CLUSTER KEYSLOT a"), (LONG, "CLUSTER KEYSLOT {key}")],
        ClusterCountKeysInSlot => &[(FEW, "CLUSTER COUNTKEYSINSLOT 1")],
        ClusterGetKeysInSlot => &[(FEW, "CLUSTER GETKEYSINSLOT 1 1000000")],
        ClusterCountFailureReports => &[(LONG, "CLUSTER COUNT-FAILURE-REPORTS {key}")],
        ClusterScan => &[(FEW, "CLUSTERSCAN 0 COUNT 1000000 SLOT 1")],
        ClusterHelp => &[(FLOOD, "CLUSTER HELP")],
        ObjectHelp => &[(FLOOD, "OBJECT HELP")],
        MemoryHelp => &[(FLOOD, "MEMORY HELP")],
        PubSubHelp => &[(FLOOD, "PUBSUB HELP")],
        ClientHelp => &[(FLOOD, "CLIENT HELP")],
        CommandHelp => &[(FLOOD, "COMMAND HELP")],
        ConfigHelp => &[(FLOOD, "CONFIG HELP")],
        SlowLogHelp => &[(FLOOD, "SLOWLOG HELP")],
        LatencyHelp => &[(FLOOD, "LATENCY HELP")],
        ModuleHelp => &[(FLOOD, "MODULE HELP")],
        AclHelp => &[(FLOOD, "ACL HELP")],
        SlowLogGet => &[(FLOOD, "SLOWLOG GET -1")],
        SlowLogLen => &[(FLOOD, "SLOWLOG LEN")],
        SlowLogReset => &[(FLOOD, "SLOWLOG RESET")],
        CommandLog => &[(LONG, "COMMANDLOG {key}")],
        CommandLogGet => &[(FLOOD, "COMMANDLOG GET -1 slow")],
        CommandLogLen => &[(FLOOD, "COMMANDLOG LEN slow"), (LONG, "COMMANDLOG LEN {key}")],
        CommandLogReset => &[(FLOOD, "COMMANDLOG RESET slow")],
        CommandLogHelp => &[(FLOOD, "COMMANDLOG HELP")],
        LatencyHistogram => &[(FLOOD, "LATENCY HISTOGRAM")],
        LatencyLatest => &[(FLOOD, "LATENCY LATEST")],
        LatencyHistory => &[(FLOOD, "LATENCY HISTORY command")],
        LatencyReset => &[(FLOOD, "LATENCY RESET")],
        LatencyDoctor => &[(FLOOD, "LATENCY DOCTOR")],
        // A connection that watches takes no further commands.
        Monitor => &[(LONG, "MONITOR {key}")],
        // Refused here, since the node has no directory for snapshots.
        Save => &[(FLOOD, "SAVE")],
        BgSave => &[(FLOOD, "BGSAVE")],
        BgRewriteAof => &[(FLOOD, "BGREWRITEAOF")],
        LastSave => &[(FLOOD, "LASTSAVE")],
        Acl => &[(LONG, "ACL {key}")],
        AclWhoAmI => &[(FLOOD, "ACL WHOAMI")],
        AclCat => &[(FLOOD, "ACL CAT fast")],
        AclUsers => &[(FLOOD, "ACL USERS")],
        AclList => &[(FLOOD, "ACL LIST")],
        AclSetUser => &[(LONG, "ACL SETUSER {key} on")],
        AclDelUser => &[(LONG, "ACL DELUSER {key}")],
        AclLoad => &[(FLOOD, "ACL LOAD")],
        AclSave => &[(FLOOD, "ACL SAVE")],
        AclLog => &[(FLOOD, "ACL LOG")],
        ModuleList => &[(FLOOD, "MODULE LIST")],
        ConfigGet => {
            &[(LONG, "CONFIG GET *"), (LONG, "CONFIG GET {few}"), (LONG, "CONFIG GET {pattern}")]
        }
        ConfigSet => &[(1, "CONFIG SET maxmemory 600mb; CONFIG SET maxmemory 512mb")],
        ConfigResetStat => &[(FLOOD, "CONFIG RESETSTAT")],
        LPush | RPush | LPushX | RPushX | LPop | RPop | LLen | LIndex | LRange | LSet | LInsert
        | LRem | LTrim | LPos | HSet | HSetNx | HMSet | HGet | HMGet | HGetAll | HKeys | HVals
        | HLen | HExists | HDel | HStrLen | HIncrBy | HIncrByFloat | HRandField | HScan | SAdd
        | SRem | SIsMember | SMIsMember | SCard | SMembers | SPop | SRandMember | SScan | ZAdd
        | ZIncrBy | ZRem | ZCard | ZScore | ZMScore | ZRank | ZRevRank | ZCount | ZLexCount
        | ZRange | ZRangeByScore | ZRangeByLex | ZRevRange | ZRevRangeByScore | ZRevRangeByLex
        | ZPopMin | ZPopMax | ZRemRangeByRank | ZRemRangeByScore | ZRemRangeByLex | ZRandMember
        | ZScan | BLPop | BRPop | BZPopMin | BZPopMax | BLMove | BRPopLPush | BLMPop | BZMPop
        | XAdd | XTrim | XDel | XLen | XRange | XRevRange | XRead => collections::largest(command),
        XReadGroup | XAck | XClaim | XAutoClaim | XPending | XGroupCreate | XGroupSetId
        | XGroupDestroy | XGroupCreateConsumer | XGroupDelConsumer | XInfoStream | XInfoGroups
        | XInfoConsumers | XDelEx | XAckDel => collections::largest_of_groups(command),
        XGroup => &[(LONG, "XGROUP {key}")],
        XInfo => &[(LONG, "XINFO {key}")],
        XGroupHelp => &[(FLOOD, "XGROUP HELP")],
        XInfoHelp => &[(FLOOD, "XINFO HELP")],
        // What needs another word: an unknown one is refused, however long.
        Object => &[(LONG, "OBJECT {key}"), (1, "OBJECT {names}")],
        ObjectEncoding => &[(FLOOD, "OBJECT ENCODING long"), (LONG, "OBJECT ENCODING {key}")],
        ObjectFreq => &[(FLOOD, "OBJECT FREQ long"), (LONG, "OBJECT FREQ {key}")],
        ObjectIdleTime => &[(FLOOD, "OBJECT IDLETIME long"), (LONG, "OBJECT IDLETIME {key}")],
        ObjectRefCount => &[(FLOOD, "OBJECT REFCOUNT long"), (LONG, "OBJECT REFCOUNT {key}")],
        MemoryUsage => &[(FLOOD, "MEMORY USAGE long"), (LONG, "MEMORY USAGE {key} SAMPLES 9999")],
        MemoryStats => &[(FLOOD, "MEMORY STATS")],
        MemoryDoctor => &[(FLOOD, "MEMORY DOCTOR")],
        Memory => &[(LONG, "MEMORY {key}")],
        PubSub => &[(LONG, "PUBSUB {key}")],
        Client => &[(LONG, "CLIENT {key}")],
        SlowLog => &[(LONG, "SLOWLOG {key}")],
        Latency => &[(LONG, "LATENCY {key}")],
        Module => &[(LONG, "MODULE {key}")],
        Config => &[(LONG, "CONFIG {key}")],
    }
}

/// What a word stands for.
fn words(word: &str) -> Vec<Vec<u8>> {
    let numbered =
        |count: usize, name: &str| (0..count).map(|n| format!("{name}{n}").into()).collect();
    match word {
        // A square, 1,024 times, around the corner of the map in which low scores lie.
        "{vertices}" => {
            ["-180", "-85.0511287", "-179", "-85.0511287", "-179", "-84", "-180", "-84"]
                .repeat(1024)
                .into_iter()
                .map(Vec::from)
                .collect()
        }
        // Nearly the longest key.
        "{key}" => vec![vec![b'k'; 60_000]],
        "{value}" => {
            vec![vec![b'v'; 1_000_000]]
        }
        "{document}" => {
            let element = |n| format!(r#"{{"n":{n},"flag":true,"text":"{n:064}"}}"#);
            vec![format!("[{}]", Vec::from_iter((0..10_000).map(element)).join(",")).into()]
        }
        "{part}" => vec![vec![b'p'; 900 << 10]],
        "{channel}" => vec![vec![b'a'; 500]],
        "{names}" => numbered(200_000, "key:"),
        "{few}" => numbered(250, "channel:"),
        // As many values as keys, for those that store.
        "{pairs}" => numbered(100_000, "key:"),
        "{keys}" => (0..30).map(|n| format!("{n:060000}").into()).collect(),
        "{members}" => numbered(8000, "member:"),
        "{numbers}" => numbered(8000, ""),
        "{numbered}" => (0..8000)
            .flat_map(|n| [format!("{n}"), format!("member:{n}")])
            .map(Into::into)
            .collect(),
        "{millions}" => vec![b"million".to_vec(); 60],
        "{fields}" => {
            ["INCRBY", "i63", "7100000", "7"].repeat(4000).into_iter().map(Into::into).collect()
        }
        "{reads}" => ["GET", "u63", "7100000"].repeat(4000).into_iter().map(Into::into).collect(),
        // Each comparison nearly succeeds, wherever it begins.
        "{pattern}" => vec![format!("*{}b", "[^b]*".repeat(200)).into()],
        word => vec![super::scripts::text(word).into()],
    }
}

/// The bytes of commands, separated by semicolons.
fn encode(commands: &str) -> Vec<u8> {
    let encode = |line: &str| match line {
        "{pending}" => {
            let (adding, reading) =
                ("XADD stream * field value", "XREADGROUP GROUP g c STREAMS stream >");
            let lines = ["XGROUP CREATE stream g 0 MKSTREAM"]
                .into_iter()
                .chain([adding; 3000])
                .chain([reading; 40]);
            lines.flat_map(|line| command(&Vec::from_iter(line.split(' ')))).collect()
        }
        "{gets}" => command(&["GET", "a"]).repeat(100_000),
        line => command(&line.split(' ').flat_map(words).collect::<Vec<_>>()),
    };
    // Byte by byte, megabytes for each command would take minutes.
    commands.split("; ").map(encode).collect::<Vec<Vec<u8>>>().concat()
}

/// Sends commands, and reads until all replies have arrived or the server closes the connection.
fn converse(server: &Server, commands: &[u8]) {
    let last = command(&["PING", "that was all"]);
    let requests = [&command(&["HELLO", "3"]), commands, &last].concat();
    super::converse(server, &requests, b"that was all\r\n");
}

/// A server with all that makes commands long: items, long values and keys, channels and patterns.
fn crowded() -> (Server, Vec<Client>) {
    let server = measured(&["-m", "512", "--scripts", "on"]);
    let subscribers = (0..4).map(|subscriber| {
        let mut client = server.connect();
        let channels = (0..7_000).map(|n| format!("channel:{subscriber}:{n}"));
        // Each nearly matches, wherever a comparison begins.
        let patterns = (0..250).map(|n| match n % 2 {
            0 => format!("*{}{subscriber}{n}", "a*".repeat(28)),
            _ => format!("*[{}a]{subscriber}{n}", "b".repeat(50)),
        });
        for (name, names) in [
            ("SUBSCRIBE", channels.clone().collect::<Vec<_>>()),
            ("SSUBSCRIBE", channels.collect()),
            ("PSUBSCRIBE", patterns.collect()),
        ] {
            for names in names.chunks(100) {
                client.send(&command(&[&[name.to_string()], names].concat()));
                (0..6 * names.len()).for_each(|_| drop(client.line()));
            }
        }
        client
    });
    let subscribers = subscribers.collect();
    (server, subscribers)
}

/// Makes up for what the command before may have removed or changed.
fn prepare(server: &Server) {
    if server.stat("curr_items") < 200_000 {
        fill(&mut server.connect(), 200_000);
    }
    static COMMANDS: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
        let strings = [
            "DEL new number counter",
            "SET million {value}",
            "SET long {value}",
            "SET some {channel}",
            "SET more {channel}",
            "MSET {keys}",
            "SET {key} 1",
            "JSON.SET document $ {document}",
            "BF.MADD filter {members}",
        ];
        [strings.map(encode).concat(), collections::PREPARED.map(encode).concat()]
    });
    COMMANDS.iter().for_each(|commands| converse(server, commands));
}

/// Whether a command leaves everything as it is.
fn changes_nothing(command: RespCommand) -> bool {
    let categories = command.spec().command.categories;
    !categories.contain(Categories::WRITE) && !categories.contain(Categories::TRANSACTION)
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn each_command_of_redis_is_short_turns_at_its_largest() {
    let (server, _subscribers) = crowded();
    let is_changed = Cell::new(true);
    let mut too_long = Vec::new();
    for &command in RespCommand::ALL {
        let prepare = || {
            if is_changed.replace(!changes_nothing(command)) {
                prepare(&server);
            }
        };
        for (times, line) in largest(command) {
            let commands = encode(line).repeat(*times);
            let longest = longest_turn_after(&server, prepare, || converse(&server, &commands));
            if !is_short(&format!("{times} x {line}"), longest) {
                too_long.push((line, longest));
            }
        }
    }
    assert!(too_long.is_empty(), "{too_long:?}");
}

#[test]
fn pipelined_searches_of_a_short_document_are_short_turns() {
    let server = measured(&[]);
    let nested = format!("JSON.SET nested $ {}{}", "[".repeat(100), "]".repeat(100));
    converse(&server, &encode(&nested));
    let commands = encode("JSON.GET nested $..*..*..x").repeat(100);
    judge("JSON.GET", longest_turn_after(&server, || (), || converse(&server, &commands)));
}

#[test]
fn questions_about_slots_are_short_turns() {
    let port = free_port();
    let server = measured(&["-m", "512", "--redis-port", &port.to_string(), "--redis-cluster"]);
    fill(&mut server.connect(), 200_000);
    let address = SocketAddr::new(server.address().ip(), port);
    for (times, line) in RespCommand::Cluster.subcommands().chain([ClusterScan]).flat_map(largest) {
        let last = command(&["PING", "that was all"]);
        let commands = [encode(line).repeat(*times), last].concat();
        let converse = || super::converse_at(address, &commands, b"that was all\r\n");
        let longest = longest_turn_after(&server, || (), converse);
        judge(&format!("{times} x {line}"), longest);
    }
}
