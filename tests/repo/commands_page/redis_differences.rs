//! Lists how each Redis command differs from Redis 7.

use ringlane_protocol::resp::RespCommand;

/// The difference in Markdown, or an empty string if the command behaves as in Redis 7.
#[expect(clippy::too_many_lines, reason = "one arm per difference")]
pub fn difference(command: RespCommand) -> &'static str {
    use RespCommand::*;
    match command {
        Set => "`IFEQ` is from Valkey 8.1, the other conditions from Redis 8.4.",
        Digest | DelEx | MSetEx => "From Redis 8.4.",
        HSetEx | HGetEx | HGetDel => "From Redis 8.0.",
        HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist | HTtl | HPTtl | HExpireTime
        | HPExpireTime => "From Redis 7.4.",
        PfAdd => "Uses Redis' format, dense above 3,000 bytes.",
        PfCount => "Does not cache the count in the value.",
        GeoSearch | GeoSearchStore => {
            "`BYPOLYGON` is from Valkey 9, and takes neither `FROMMEMBER` nor `FROMLONLAT`. Unsorted \
             and `ANY` results differ."
        }
        GeoRadius | GeoRadiusRo | GeoRadiusByMember | GeoRadiusByMemberRo => {
            "Unsorted and `ANY` results differ."
        }
        DelIfEq => "From Valkey 9.",
        SMove => "Notifies about the target first.",
        Sort | SortRo => {
            "Patterns [lock the node](redis.md#multi-key-commands). `ALPHA` compares bytes, and \
             so does `BY nosort` on a set."
        }
        IncrEx => "From Redis 8.8.",
        IncrByFloat => "Exact; refuses hexadecimal numbers and those above 1.8e308.",
        MSet => "In a cluster without a leader, atomic only on one tag with strict quorums.",
        BitCount => "`START` without `END` is from Valkey 8.",
        Save => "Needs `--snapshot-dir`. Blocks only its client.",
        BgSave => {
            "Needs `--snapshot-dir`. In a cluster without a leader it is [not point-in-time](../persistence.md#snapshots)."
        }
        BgRewriteAof => "Needs `--snapshot-dir`.",
        Rename | RenameNx | Move => {
            "May need memory for a copy. A cluster without a leader needs one tag."
        }
        BitOp => {
            "Also has `DIFF`, `DIFF1`, `ANDOR` and `ONE` of Redis 8. A cluster without a leader needs one tag."
        }
        Copy | MSetNx => "A cluster without a leader needs one tag.",
        Dump => "Ringlane's own format.",
        Restore | RestoreAsking => {
            "Also Redis' format. `IDLETIME` counts up to 180 days and `FREQ` up to 31; a cluster without a leader ignores both."
        }
        ObjectFreq => "0 to 31 with `--eviction lfu`, 0 to 3 with `s3fifo`, otherwise an error.",
        MemoryStats | ConfigGet | Info => "A subset of Redis' fields.",
        MemoryUsage => "`SAMPLES` is ignored.",
        DbSize => {
            "Can be [an estimate](redis.md#commands-about-the-whole-cluster) in a cluster without a leader."
        }
        FlushDb | FlushAll => "Other clients can briefly see some keys.",
        SwapDb => "A cluster needs a [leader](../setups.md#store).",
        BLPop | BRPop | BZPopMin | BZPopMax => "Tries its keys one at a time.",
        XAdd | XTrim => {
            "`~` trims exactly, up to `LIMIT`. [`KEEPREF`, `DELREF` and `ACKED`](redis.md#streams) \
             are from Redis 8.2."
        }
        XDelEx | XAckDel => "From Redis 8.2.",
        XInfoStream => "`radix-tree-*` count blocks.",
        Multi => "A nested `MULTI` discards the transaction.",
        Exec => "A cluster without a leader [needs one tag](redis.md#transactions).",
        Watch => "Missing keys are tracked [within limits](redis.md#transactions).",
        Auth | Hello => "Not inside `MULTI`.",
        ClientList | ClientKill => "Covers all protocols.",
        ClientPause => "Other protocols are paused entirely, also by `WRITE`.",
        ClientSetName => "At most 250 bytes.",
        ClientSetInfo | ClientNoTouch | ClusterMyShardId => "From Redis 7.2.",
        ClientTracking => {
            "`REDIRECT` needs the same user and node. Keys beyond \
             `--tracking-memory` are invalidated early."
        }
        ReadOnly | ReadWrite | Asking => "Also accepted without a cluster.",
        CommandInfo | CommandDocs => "No tips or argument descriptions.",
        Sentinel => "See [Failover](../clients.md#sentinel-clients).",
        Shutdown => "`SAVE` and `NOSAVE` must agree with `--snapshot-dir`.",
        FullSync => {
            "Covers the whole cluster, and sends no later changes. See [Backups with `redis-cli`](../persistence.md#backups-with-redis-cli)."
        }
        PartialSync => "A replica cannot follow a node.",
        ReplConf => {
            "Only `capa`, `rdb-only`, `rdb-filter-only functions`, `listening-port`, `ip-address` and `version`."
        }
        WaitAof => "Counts no replicas. A cluster needs `--fsync always`.",
        Role => "A master lists no replicas.",
        Wait => "Covers [recent writes](quorums.md#waiting-for-replicas).",
        ClientMaintenance => "From Redis Enterprise; pushes `MOVING` and `SMIGRATED`.",
        Cluster => {
            "Needs [`--redis-cluster`](../clients.md#redis-cluster-clients), except for \
             `KEYSLOT`."
        }
        ClusterScan => {
            "From Valkey 9.1. Needs [`--redis-cluster`](../clients.md#redis-cluster-clients). \
             `SLOT` looks at all keys. Not in scripts."
        }
        ClusterSlots | ClusterShards | ClusterNodes => {
            "Every node appears as a master, unless the cluster has a leader."
        }
        ClusterCountKeysInSlot | ClusterGetKeysInSlot => "Scans the node, including replicas.",
        AclSetUser | AclDelUser => {
            "Reaches [all nodes](access.md#users-in-a-cluster), and lasts until they restart or reload, unless saved."
        }
        AclLoad => "Reads this node's `--auth-file`.",
        AclSave => "Needs an `--auth-file` [in Redis' format](../security.md#users).",
        AclList => "Omits password hashes.",
        AclLog => "`object` is always the command; no client details.",
        Monitor => "Covers all protocols. Slow readers miss lines.",
        SlowLogGet => "Covers all protocols, includes waiting time, and shows only the first key.",
        CommandLog => "From Valkey 8.1. The types `large-request` and `large-reply` get an error.",
        Eval | Script | Functions => "See [Scripts](redis.md#scripts).",
        EvalSha | EvalRo | EvalShaRo | FCall | FCallRo => "As `EVAL`.",
        ScriptShow => "From Valkey 8.",
        FunctionDump | FunctionRestore => "Ringlane's own format.",
        ModuleList => "Always empty.",
        LatencyLatest | LatencyHistory => "Reports [stalls](diagnostics.md#stalls) above 2 ms.",
        LatencyHistogram => "Measures from arrival to reply.",
        ConfigSet => {
            "Only [live settings](configuration.md#live-settings), of this node or of a whole store."
        }
        Time => "Millisecond resolution.",
        _ => "",
    }
}
