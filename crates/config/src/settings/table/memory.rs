//! Settings of memory, eviction, collections, databases and scripts.

use super::prelude::*;
use super::seconds_or_none;
use crate::values::{MemorySize, mebibytes};

const BACKED_PREFIXES: Storage =
    Storage::new(&BACKED, Store::Config(|config, values| config.backed = BACKED.all(values)));

const FOLLOWED_PREFIXES: Storage = Storage::new(
    &FOLLOWED,
    Store::Config(|config, values| config.set_followed_prefixes(&FOLLOWED.all(values))),
);

pub(super) static ROWS: &[Setting] = &[
    setting("memory", Memory, field!(memory_bytes, SIZE).load(shown_limit))
        .short('m')
        .aliases(&["memory-limit"])
        .help("Memory for items and their index. When it is full, the eviction policy applies")
        .computed_default("1GiB, or a quarter of RAM if less")
        .live_with(|config, text| {
            let MemorySize(bytes) = text.parse()?;
            (config.memory_bytes, config.starved_bytes) = (bytes, None);
            Ok(())
        })
        .redis(&["maxmemory"], |config| limit(config).to_string(), Set::Assignment(maxmemory))
        .line_with("memory", |config| {
            let per_core = mebibytes(config.shard().memory_bytes);
            Some(format!("{}, {per_core} per core", Size(config.memory_bytes)))
        }),
    setting("memory-max", Memory, field!(memory_bytes_max, SIZE))
        .help("Limit for raising `--memory` at runtime. Only address space is reserved")
        .computed_default(
            "16 times `--memory`, at most all RAM; `--memory` if locked or with warm restart",
        )
        .line_with("memory max", |config| {
            Some(Size(config.memory_bytes_max.unwrap_or(config.memory_bytes)).to_string())
        }),
    setting("max-entries", Memory, field!(items_max, COUNT))
        .help("Maximum number of items. At the limit, the node acts as if memory were full")
        .unset_means("no limit")
        .live_with(|config, text| or_none(&COUNT, text).map(|count| config.items_max = count))
        .line_with("max entries", |config| {
            Some(config.items_max.map_or("as many as fit".into(), |items| items.to_string()))
        }),
    setting("lock-memory", Memory, field!(lock_memory, SWITCH))
        .short('k')
        .help("Allocate item memory at startup and lock it into RAM, avoiding page faults and swap")
        .line_with("memory locked", |it| Some(if it.lock_memory { "yes" } else { "no" }.into())),
    setting("max-item-size", Memory, field!(item_bytes_max, ITEM_SIZE))
        .short('I')
        .help("Largest accepted item, up to 1GiB. A plain number counts bytes")
        .computed_default("1MiB; in the Redis protocol 512MiB, or half of the memory if less")
        .redis(
            &["proto-max-bulk-len"],
            |config| config.value_bytes_max().to_string(),
            Set::Assignment(|text| Ok((redis::LONGEST_VALUE, redis::bytes(text)?.to_string()))),
        )
        .line_with("max item size", |config| {
            let sizes = [config.item_bytes_max, config.value_bytes_max()];
            let [item, redis] = sizes.map(|bytes| crate::size::Size(bytes.into()));
            Some(match sizes[0] == sizes[1] {
                true => item.to_string(),
                false => format!("{item}, but {redis} in the Redis protocol"),
            })
        }),
    setting("eviction", Memory, field!(eviction, EVICTION))
        .aliases(&["maxmemory-policy"])
        .help(
            "Eviction policy: `adaptive` (learns which items are read least for their size), \
             `lru`, `lfu`, `s3fifo` (new items are on probation), `fifo`, `random` or `none` \
             (writes fail). `volatile-lru`, `volatile-lfu`, `volatile-random` and `ttl` (earliest \
             expiry first) evict only keys with a TTL. Redis' names work too",
        )
        .default("adaptive")
        .live()
        .redis(
            &["maxmemory-policy"],
            |config| redis::policy_name(config.eviction).into(),
            Set::Value(redis::policy),
        )
        .line("eviction"),
    setting("disable-evictions", Memory, input!(disable_evictions, SWITCH))
        .short('M')
        .help("Same as `--eviction none`")
        .shorthand_for("eviction"),
    setting("list-max-listpack-size", Collections, field!(thresholds.list_size, SIGNED))
        .help("Maximum elements of a packed list; negative for as many as fit")
        .default("-2")
        .live()
        .as_in_redis(Set::Integer(i32::MIN as i64, INT_MAX))
        .line_with("packed", |config| Some(crate::thresholds::described(&config.thresholds)))
        .line_means(
            "Up to this many elements of this length, a collection is packed into its item \
             instead of using separate blocks",
        ),
    setting("hash-max-listpack-entries", Collections, field!(thresholds.hash_entries, UNSIGNED))
        .help("Maximum fields of a packed hash")
        .default("512")
        .live()
        .part_of("packed"),
    setting("hash-max-listpack-value", Collections, field!(thresholds.hash_value, BYTES))
        .help("Longest field or value of a packed hash")
        .default("1024")
        .live()
        .part_of("packed"),
    setting("set-max-intset-entries", Collections, field!(thresholds.intset_entries, UNSIGNED))
        .help("Maximum members of a packed set of integers")
        .default("512")
        .live()
        .part_of("packed"),
    setting("set-max-listpack-entries", Collections, field!(thresholds.set_entries, UNSIGNED))
        .help("Maximum members of any other packed set")
        .default("128")
        .live()
        .part_of("packed"),
    setting("set-max-listpack-value", Collections, field!(thresholds.set_value, BYTES))
        .help("Longest member of a packed set")
        .default("1024")
        .live()
        .part_of("packed"),
    setting("zset-max-listpack-entries", Collections, field!(thresholds.zset_entries, UNSIGNED))
        .help("Maximum members of a packed sorted set")
        .default("128")
        .live()
        .part_of("packed"),
    setting("zset-max-listpack-value", Collections, field!(thresholds.zset_value, BYTES))
        .help("Longest member of a packed sorted set")
        .default("1024")
        .live()
        .part_of("packed"),
    setting("lfu-log-factor", Memory, field!(lfu.log_factor, UNSIGNED))
        .value_name("FACTOR")
        .help("With `lfu`, a higher factor makes an item's access counter rise more slowly")
        .default("10")
        .live()
        .as_in_redis(Set::Integer(0, INT_MAX))
        .line_with("lfu", |Config { lfu, .. }| {
            Some(format!("log factor {}, decay time {} min", lfu.log_factor, lfu.decay_minutes))
        })
        .line_means(
            "How slowly an item's access counter rises under `lfu`, and how fast it decays",
        ),
    setting("lfu-decay-time", Memory, field!(lfu.decay_minutes, MINUTES))
        .help("With `lfu`, the approximate time until an access counter drops by one; 0 for never")
        .default("2")
        .live()
        .as_in_redis(Set::Integer(0, INT_MAX))
        .part_of("lfu"),
    setting("databases", Keys, field!(databases, SMALL_COUNT))
        .help(
            "Number of databases, 1 to 16. They share the memory; memcached clients use the first",
        )
        .default("16")
        .redis(&["databases"], |config| config.databases.to_string(), Set::Immutable)
        .line("databases"),
    setting("pinned-databases", Keys, field!(pinned_databases, DATABASES))
        .help(
            "Databases, such as `0,2-4` or `all`, that each stay on one shard and replica set, so \
             that transactions and scripts can use all their keys. If database 0 is among them, a \
             strict cluster has a leader, which serves all databases on all its cores. Must match on \
             all nodes",
        )
        .line("pinned databases"),
    setting("backed", Keys, BACKED_PREFIXES)
        .help(
            "Keys that `ringlane-store` loads from a database and writes to it, with the mode \
             `through` or `behind`. Repeatable. Must match on all nodes",
        )
        .line_with("backed", |config| {
            let prefixes: Vec<_> = config.backed.iter().map(BACKED.format).collect();
            (!prefixes.is_empty()).then(|| prefixes.join(", "))
        }),
    setting("follow", Keys, FOLLOWED_PREFIXES)
        .help(
            "Read-only keys that `ringlane-store` loads from a table and keeps current. Repeatable. \
             Without it, they are ordinary keys from a start until the sidecar connects",
        )
        .line_with("followed", |config| {
            let prefixes = config.followed_prefixes();
            (!prefixes.is_empty()).then(|| prefixes.join(", "))
        }),
    setting("scripts", Scripts, field!(scripts.are_on, ON_OR_OFF))
        .help("Whether Redis clients may run Lua scripts and functions")
        .default("on")
        .line_with("scripts", |config| Some(config.scripts.describe()))
        .line_means(
            "Whether Redis clients may run Lua, and a script's limits on memory, instructions \
             and time",
        ),
    setting("script-memory", Scripts, field!(scripts.memory_bytes, SIZE))
        .help("Abort a script that needs more memory")
        .computed_default("a quarter of `--memory`, from 64MiB to 256MiB"),
    setting("script-instructions", Scripts, field!(scripts.instructions_max, LARGE_NUMBER))
        .help("Abort a script after this many instructions, even if it has written")
        .default("10000000000"),
    setting("script-time-limit", Scripts, field!(scripts.time_limit, DURATION))
        .help("Abort a script after this long, even if it has written")
        .default("30s"),
    setting("script-busy-after", Scripts, field!(scripts.busy_after, DURATION))
        .help("After a script has run this long, clients that would wait for it get `BUSY`")
        .default("5s")
        .live()
        .redis(
            &["busy-reply-threshold", "lua-time-limit"],
            |config| config.scripts.busy_after.as_millis().to_string(),
            Set::Value(|text| Ok(redis::integer_between(text, 0, u32::MAX.into())? + "ms")),
        ),
    setting("default-ttl", Keys, field!(default_ttl, SECONDS))
        .help("TTL of items that are stored without one")
        .live_with(|config, text| or_none(&SECONDS, text).map(|ttl| config.default_ttl = ttl))
        .line_with("default TTL", |config| seconds_or_none(config.default_ttl)),
];

/// The memory limit that clients see.
fn limit(config: &Config) -> u64 {
    config.starved_bytes.unwrap_or(config.memory_bytes)
}

fn shown_limit(config: &Config) -> Option<String> {
    Some(Size(limit(config)).to_string())
}

fn maxmemory(text: &str) -> redis::Translation {
    Ok(match redis::bytes(text)? {
        bytes @ ..ringlane_shard::MEMORY_BYTES_MIN => (redis::LITTLE_MEMORY, bytes.to_string()),
        bytes => ("memory", format!("{bytes}B")),
    })
}
