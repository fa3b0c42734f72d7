//! The tables of `docs/redis.md`: each command with what differs from Redis, and the commands that are missing.
//! `RINGLANE_RENEW=1` writes them anew.

use std::fmt::Write as _;

use ringlane_protocol::resp::RespCommand;

const PAGE: &str = "docs/redis.md";
/// What follows is written by this test.
const TABLES: &str = "\n## Every command\n";

/// Why a command answers or does something else than in Redis 7; empty if it does not.
#[expect(clippy::too_many_lines, reason = "one arm per difference")]
fn difference(command: RespCommand) -> &'static str {
    use RespCommand::*;
    match command {
        Set => "`IFEQ` is that of Valkey 8.1 and Redis 8.4.",
        Digest => "Of Redis 8.4.",
        HExpire | HPExpire | HExpireAt | HPExpireAt | HPersist | HTtl | HPTtl | HExpireTime
        | HPExpireTime => "Of Redis 7.4.",
        PfAdd => "The string is that of Redis, and dense beyond 3,000 bytes.",
        PfCount => "Only reads: the count is not cached in the string.",
        GeoSearch | GeoRadius | GeoRadiusRo | GeoRadiusByMember | GeoRadiusByMemberRo => {
            "Places come in another order if none is asked for, and `ANY` may choose others."
        }
        DelIfEq => "Of Valkey 9.",
        SMove => "Keyspace notifications tell of the target first.",
        Sort | SortRo => {
            "Patterns [lock all keys](#commands-on-several-collections). `ALPHA` compares bytes; a set with \
             `BY nosort` comes in that order."
        }
        IncrEx => "Of Redis 8.8.",
        IncrByFloat => "Adds exactly; refuses hexadecimal numbers, and those beyond 1.8e308.",
        MSet => "Others may see some of the values before the rest.",
        MSetNx => "Within `MULTI` at most 1,024 keys. In a cluster as `EXEC`.",
        Lcs => {
            "Values of about 2,000 bytes at most: longer ones would hold up a core. In a cluster as `EXEC`."
        }
        BitCount => "`START` without `END` is that of Valkey 8.",
        Save => "Needs `--snapshot-dir` ([restart.md](restart.md)). Only its own client waits.",
        BgSave => {
            "Needs `--snapshot-dir`. No fork, so not of one moment: see [restart.md](restart.md)."
        }
        BgRewriteAof => {
            "Needs `--log-dir`. Takes a snapshot: see [restart.md](restart.md#the-log-of-writes)."
        }
        BitField | BitFieldRo => "At most 2,048 operations at once.",
        Rename | RenameNx | Move => {
            "The value is stored anew before the old one is removed, which needs memory for both. \
             In a cluster as `EXEC`."
        }
        Copy | BitOp => "In a cluster as `EXEC`.",
        Dump => {
            "A form of our own, which keeps memcached's client flags. Values of 4 MiB at most: their hash \
             is computed at once. A collection has at most about `--max-item-size` in this form."
        }
        Restore => {
            "Takes what this server has dumped. `IDLETIME` and `FREQ` have no effect: the item begins as a new one. \
             A string with a wrong checksum is \
             refused even if the key is taken."
        }
        Expire | PExpire | ExpireAt | PExpireAt => {
            "At a whole second if that is more than 20 days ahead, and after 68 years at most."
        }
        ObjectFreq => {
            "0 to 31 with `--eviction lfu`, logarithmic and fading; 0 to 3 with `s3fifo`; else refused."
        }
        MemoryStats => {
            "Only the names that mean something here; `stats memory` has more. In `@admin`."
        }
        MemoryDoctor => "Its own [findings](operating.md#memory). In `@admin`.",
        MemoryUsage => "What the item takes here; there is nothing to sample.",
        DbSize => "In a cluster it counts what this node keeps, copies included.",
        Keys => {
            "Refused if the keys have more than 16 MiB. Patterns have at most 1,024 bytes. It is [no snapshot](#transactions). \
             In a cluster: those that this node keeps, or answers for with `--redis-cluster`."
        }
        Scan => "Patterns have at most 1,024 bytes. In a cluster as `KEYS`.",
        FlushDb | FlushAll => {
            "Others may find some of the keys a moment longer; a transaction is entirely before it or \
             after it."
        }
        SwapDb => "Not in a cluster, as in Redis Cluster: nodes could not do it at one moment.",
        Publish | SPublish => {
            "In a cluster it counts the subscribers of this node only. Who has subscribed itself gets the message behind the answer, as since Redis 7.2."
        }
        Subscribe | PSubscribe | SSubscribe => {
            "Names have at most 512 bytes. Who is further behind than `--subscriber-queue` is closed."
        }
        BLPop | BRPop | BZPopMin | BZPopMax => {
            "Its keys are tried one after the other, so in a cluster they need no common tag."
        }
        XAdd | XTrim => "`~` trims as exactly as `=`, up to its `LIMIT`. See [streams](#streams).",
        XDel => "At most 256 ids.",
        XReadGroup | XAutoClaim => "At most 64 entries at once. See [streams](#streams).",
        XClaim => "At most 128 ids, of which the first 64 that can be are claimed.",
        XGroupCreate | XGroupSetId => "`ENTRIESREAD` has no effect: the lag is counted.",
        XInfoStream => {
            "Without `radix-tree-*`, `entries-added` and `max-deleted-entry-id`. `FULL` shows about 250 things in all."
        }
        XInfoGroups => "`entries-read` is null; `lag` never is.",
        XInfoConsumers => {
            "`idle` counts from the last entry that it got, not from its last attempt."
        }
        Multi => "Within `MULTI` it has the transaction discarded, as in Valkey 8.",
        Exec => "In a cluster transactions need keys of one `{tag}`: [see above](#transactions).",
        Watch => {
            "A missing key that comes and goes again is noticed [within limits](#transactions)."
        }
        Auth | Hello => "Not within `MULTI`. Users are those of `--auth-file`.",
        ClientList | ClientKill => {
            "About the clients of all protocols. Both take all filters; lines have the fields that mean \
             something here."
        }
        ClientPause | ClientUnpause => {
            "For ten seconds at most. Clients of all protocols wait, with `WRITE` those that read, too."
        }
        ClientSetName => "Names have at most 250 bytes.",
        ClientSetInfo | ClientNoTouch => "Of Redis 7.2.",
        ClientNoEvict => "There is nothing to evict clients for.",
        ClientTracking => {
            "`REDIRECT` names a connection of the same user and node. [In a cluster](cluster.md#client-side-caching) it may be told more. Keys have at most \
             `--tracking-memory`; beyond, clients are told to forget some, as they are at once for keys of \
             more than 512 bytes."
        }
        ReadOnly | ReadWrite | Asking => {
            "Accepted on any node; Redis refuses them without a cluster."
        }
        CommandInfo | CommandDocs => {
            "Without tips, key specifications and descriptions of arguments."
        }
        Info => "The fields that mean something here, with Redis' names.",
        Role => "No replicas are listed: in a cluster all nodes are alike.",
        Wait => {
            "About the connection's [latest writes](cluster.md#waiting-for-replicas). Does not wait for more \
             nodes than keep a key."
        }
        ClientMaintenance => {
            "Of Redis Enterprise. [`MOVING` and `SMIGRATED`](cluster.md#announcements-to-clients) are pushed."
        }
        Cluster => {
            "At a `--redis-port` with `--redis-cluster`; elsewhere only `KEYSLOT` and `HELP` are answered. \
             Nodes join and leave by themselves, so there is nothing to configure."
        }
        ClusterSlots | ClusterShards | ClusterNodes => {
            "Every node is a master of its own slots, and no replicas are shown."
        }
        ClusterMyShardId => "Of Redis 7.2.",
        ClusterCountKeysInSlot | ClusterGetKeysInSlot => {
            "Looks at all keys of the node, in pieces; counts copies that it keeps for others, too."
        }
        ClusterCountFailureReports => "Nodes are not voted down.",
        AclHelp | ClientHelp | ClusterHelp | CommandHelp | ConfigHelp | LatencyHelp
        | MemoryHelp | ModuleHelp | ObjectHelp | PubSubHelp | SlowLogHelp | ScriptHelp
        | FunctionHelp | XGroupHelp | XInfoHelp => "Lists what there is.",
        AclSetUser | AclDelUser => {
            "For this node, until its file is read again; see [users](security.md#users)."
        }
        AclList => "Without hashes of passwords.",
        AclLog => "`object` is always the command; clients are not described.",
        Monitor => {
            "Of all protocols, and with filters. Who reads too slowly misses lines; see \
             [watching requests](operating.md#watching-requests)."
        }
        SlowLogGet => {
            "Of all protocols, with the time that they waited; of the arguments only the first key. See \
             [the slow log](operating.md#slow-log)."
        }
        Eval | EvalSha | EvalRo | EvalShaRo | FCall | FCallRo | Script | Functions => {
            "Only with `--scripts on`: see [scripts](scripts.md)."
        }
        ScriptShow => "Of Valkey 8.",
        FunctionDump | FunctionRestore => "In a form of its own, which Redis cannot restore.",
        ModuleList => "Always empty.",
        LatencyLatest | LatencyHistory => {
            "The events are the causes of [stalls](operating.md#turns-and-stalls); the threshold is always 2 ms."
        }
        LatencyHistogram => {
            "From the arrival of a command to the sending of its answer; see [latency](operating.md#latency)."
        }
        ConfigGet => "The settings that mean something here.",
        ConfigSet => "Only [live settings](operating.md#live-settings), of this node.",
        Time => "To the millisecond.",
        _ => "",
    }
}

/// The commands of Redis that Ringlane lacks. Each line is a reason, a colon and the names.
const MISSING: &str = include_str!("../data/redis_missing_commands.txt");

fn missing_by_reason() -> impl Iterator<Item = (&'static str, &'static str)> {
    MISSING.lines().map(|line| line.rsplit_once(": ").expect("a reason and names"))
}

fn tables() -> String {
    let mut page = TABLES.to_owned();
    page += "\n| command | does | differs from Redis 7 |\n| --- | --- | --- |\n";
    let above = RespCommand::ALL.iter().filter(|command| !command.is_subcommand());
    for command in above.flat_map(|&above| std::iter::once(above).chain(above.subcommands())) {
        let spec = &command.spec().command;
        let usage = format!("{} {}", spec.name.replace('|', " "), spec.arguments);
        let usage = usage.trim().replace('|', "\\|");
        let _ = writeln!(page, "| `{usage}` | {} | {} |", spec.summary, difference(command));
    }
    page += "\n## What is missing\n\n| why | commands |\n| --- | --- |\n";
    for (why, names) in missing_by_reason() {
        let names: Vec<String> = names.split(' ').map(|name| format!("`{name}`")).collect();
        let _ = writeln!(page, "| {why} | {} |", names.join(" "));
    }
    page
}

fn missing() -> impl Iterator<Item = &'static str> {
    missing_by_reason().flat_map(|(_, names)| names.split(' '))
}

#[test]
fn the_page_about_redis_is_what_the_table_says() {
    let written = std::fs::read_to_string(PAGE).expect("the page");
    let (prose, there) = written.split_once(TABLES).expect("the tables stand behind the text");
    let tables = tables();
    if std::env::var_os("RINGLANE_RENEW").is_some() {
        std::fs::write(PAGE, format!("{prose}{tables}")).expect("the page can be written");
    } else {
        let there = format!("{TABLES}{there}");
        let differs = tables.lines().zip(there.lines()).find(|(told, there)| told != there);
        assert_eq!(
            differs, None,
            "renew {PAGE}: RINGLANE_RENEW=1 cargo test --test repo redis_page"
        );
        assert_eq!(tables.len(), there.len(), "renew {PAGE}");
    }
    for name in missing() {
        assert_eq!(RespCommand::named(name.as_bytes()), None, "{name} is there");
    }
}
