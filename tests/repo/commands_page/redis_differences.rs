//! Lists how each Redis command differs from Redis 7.

use ringlane_protocol::resp::RespCommand;

/// The difference in Markdown, or an empty string if the command behaves as in Redis 7.
#[expect(clippy::too_many_lines, reason = "one arm per difference")]
pub fn difference(command: RespCommand) -> &'static str {
    use RespCommand::*;
    match command {
        Set => "`IFEQ` is from Valkey 8.1.",
        Digest => "From Redis 8.4.",
        HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist | HTtl | HPTtl | HExpireTime
        | HPExpireTime => "From Redis 7.4.",
        PfAdd => "Uses Redis' format, dense above 3,000 bytes.",
        PfCount => "Does not cache the count in the value.",
        GeoSearch | GeoRadius | GeoRadiusRo | GeoRadiusByMember | GeoRadiusByMemberRo => {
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
        MSet => "Atomic only on one tag of a strict cluster.",
        MSetNx => "At most 1,024 keys inside `MULTI`. A cluster needs one tag, and takes 256 keys.",
        Lcs => "Values up to about 2,000 bytes.",
        BitCount => "`START` without `END` is from Valkey 8.",
        Save => "Needs `--snapshot-dir`. Blocks only its client.",
        BgSave => "Needs `--snapshot-dir`. [Not point-in-time](../persistence.md#snapshots).",
        BgRewriteAof => "Needs `--log-dir`.",
        BitField | BitFieldRo => "At most 2,048 operations.",
        Rename | RenameNx | Move => "Needs memory for a copy. A cluster needs one tag.",
        Copy | BitOp => "A cluster needs one tag.",
        Dump => {
            "Ringlane's own format. Strings up to 4 MiB, collections up to about `--max-item-size`."
        }
        Restore => "Only Ringlane's format. `IDLETIME` and `FREQ` are ignored.",
        Expire | PExpire | ExpireAt | PExpireAt => {
            "[Rounded and capped](redis.md#general-differences)."
        }
        ObjectFreq => "0 to 31 with `--eviction lfu`, 0 to 3 with `s3fifo`, otherwise an error.",
        MemoryStats | ConfigGet | Info => "A subset of Redis' fields.",
        MemoryUsage => "`SAMPLES` is ignored.",
        DbSize => "Counts this node's keys, including replicas.",
        Keys => "This node only. Patterns up to 1,024 bytes, replies up to 16 MiB.",
        Scan => "This node only. Patterns up to 1,024 bytes. Cursors can exceed 2^53.",
        FlushDb | FlushAll => "Other clients can briefly see some keys.",
        SwapDb => "Not in a cluster.",
        Publish | SPublish => "Counts this node's subscribers only.",
        Subscribe | PSubscribe | SSubscribe => "Names up to 512 bytes.",
        BLPop | BRPop | BZPopMin | BZPopMax => "Tries its keys one at a time.",
        XAdd | XTrim => "`~` trims exactly, up to `LIMIT`.",
        XDel => "At most 256 ids.",
        XReadGroup | XAutoClaim => "[At most 64 entries](redis.md#streams).",
        XClaim => "Takes at most 128 ids and claims at most 64.",
        XGroupCreate | XGroupSetId => "`ENTRIESREAD` is ignored.",
        XInfoStream => {
            "No `radix-tree-*`, `entries-added` or `max-deleted-entry-id`. `FULL` shows about \
             250 items."
        }
        XInfoGroups => "`entries-read` is always null, `lag` never.",
        XInfoConsumers => "`idle` counts from the last delivery.",
        Multi => "A nested `MULTI` discards the transaction.",
        Exec => "A cluster [needs one tag](redis.md#transactions).",
        Watch => "Missing keys are tracked [within limits](redis.md#transactions).",
        Auth | Hello => "Not inside `MULTI`.",
        ClientList | ClientKill => "Covers all protocols.",
        ClientPause => "At most 10 s, for all protocols. `WRITE` also pauses reads.",
        ClientSetName => "At most 250 bytes.",
        ClientSetInfo | ClientNoTouch | ClusterMyShardId => "From Redis 7.2.",
        ClientTracking => {
            "`REDIRECT` needs the same user and node. Keys above 512 bytes or beyond \
             `--tracking-memory` are invalidated early."
        }
        ReadOnly | ReadWrite | Asking => "Also accepted without a cluster.",
        CommandInfo | CommandDocs => "No tips, key specifications or argument descriptions.",
        Role => "Lists no replicas.",
        Wait => "Covers [recent writes](../consistency.md#waiting-for-replicas).",
        ClientMaintenance => "From Redis Enterprise; pushes `MOVING` and `SMIGRATED`.",
        Cluster => {
            "Needs [`--redis-cluster`](../cluster.md#cluster-aware-clients-of-redis), except for \
             `KEYSLOT`."
        }
        ClusterSlots | ClusterShards | ClusterNodes => "Every node appears as a master.",
        ClusterCountKeysInSlot | ClusterGetKeysInSlot => "Scans the node, including replicas.",
        AclSetUser | AclDelUser => "This node only, until `--auth-file` is reloaded.",
        AclList => "Omits password hashes.",
        AclLog => "`object` is always the command; no client details.",
        Monitor => "Covers all protocols. Slow readers miss lines.",
        SlowLogGet => "Covers all protocols, includes waiting time, and shows only the first key.",
        Eval | Script | Functions => "See [Scripts](redis.md#scripts).",
        EvalSha | EvalRo | EvalShaRo | FCall | FCallRo => "As `EVAL`.",
        ScriptShow => "From Valkey 8.",
        FunctionDump | FunctionRestore => "Ringlane's own format.",
        ModuleList => "Always empty.",
        LatencyLatest | LatencyHistory => "Reports [stalls](../monitoring.md#stalls) above 2 ms.",
        LatencyHistogram => "Measures from arrival to reply.",
        ConfigSet => "Only this node's [live settings](../configuration.md#live-settings).",
        Time => "Millisecond resolution.",
        _ => "",
    }
}
