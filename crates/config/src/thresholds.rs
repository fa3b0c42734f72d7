//! The size thresholds up to which a collection keeps its packed encoding, the counterpart of
//! Redis' listpack. The settings have Redis' names, such as `hash-max-listpack-entries`.

use ringlane_shard::Thresholds;

/// Redis' names from before version 7, and the present ones.
pub const OLD_NAMES: [(&str, &str); 5] = [
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// All of them in one line.
pub(super) fn described(limits: &Thresholds) -> String {
    let Thresholds { list_size, intset_entries, .. } = limits;
    let [hash, set, zset] = [
        (limits.hash_entries, limits.hash_value),
        (limits.set_entries, limits.set_value),
        (limits.zset_entries, limits.zset_value),
    ]
    .map(|(entries, bytes)| format!("{entries} of {bytes} B"));
    format!("list {list_size}, hash {hash}, intset {intset_entries}, set {set}, zset {zset}")
}
