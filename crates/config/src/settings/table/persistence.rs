//! Settings of snapshots, the write-ahead log, warm restart and the pid file.

use super::prelude::*;

pub(super) static ROWS: &[Setting] = &[
    setting("snapshot-dir", Snapshots, input!(snapshot_dir, DIRECTORY))
        .aliases(&["dir"])
        .help("Save snapshots here at shutdown and on request, and load one at startup")
        .line_with("snapshots", |config| Some(config.snapshots.as_ref()?.describe())),
    setting("snapshot-every", Snapshots, field!(snapshots?.schedule, SCHEDULE))
        .aliases(&["save"])
        .help(
            "Interval between snapshots, or pairs of seconds and changes as in Redis' `save`: \
             `\"900 1 300 100\"`",
        )
        .unset_means("never")
        .redis(&["save"], redis::schedule, Set::Assignment(|it| Ok((redis::SCHEDULE, it.into()))))
        .part_of("snapshots"),
    setting("snapshot-keep", Snapshots, field!(snapshots?.keep, COUNT))
        .help("Number of snapshots to keep")
        .default("2")
        .part_of("snapshots"),
    setting("snapshot-rate", Snapshots, field!(snapshots?.bytes_per_second, SIZE))
        .help("Maximum bytes written per second while the node serves")
        .default("512MiB")
        .part_of("snapshots"),
    setting("snapshot-compression", Snapshots, field!(snapshots?.compression, COMPRESSION))
        .help("Snapshot compression: `none` or `lz4`")
        .default("none")
        .part_of("snapshots"),
    setting("snapshot-max-age", Snapshots, field!(snapshots?.age_max, DURATION))
        .help("Do not load an older snapshot")
        .unset_means("no limit")
        .part_of("snapshots"),
    setting("snapshot-strict", Snapshots, field!(snapshots?.is_strict, SWITCH))
        .help("Refuse to start if the newest snapshot is corrupt, too old or too large")
        .part_of("snapshots"),
    setting("allow-partial-load", Snapshots, field!(allows_partial_load, SWITCH))
        .help("Set aside stored data that cannot be loaded whole, instead of refusing to start")
        .line_with("partial load", |it| it.allows_partial_load.then(|| "allowed".into())),
    setting("serve-while-loading", Snapshots, field!(snapshots?.serves_while_loading, SWITCH))
        .help("While a snapshot loads, return misses and accept writes instead of refusing both")
        .part_of("snapshots"),
    setting("log-dir", WriteAheadLog, input!(log_dir, DIRECTORY))
        .help(
            "Append every write to a log here, and replay it at startup after the last snapshot. \
             Also the default for `--snapshot-dir`",
        )
        .redis(
            &["appendonly"],
            |config| if config.journal.is_some() { "yes" } else { "no" }.into(),
            Set::Immutable,
        )
        .line_with("log of writes", |config| Some(config.journal.as_ref()?.describe())),
    setting("fsync", WriteAheadLog, field!(journal?.fsync, FSYNC))
        .aliases(&["appendfsync"])
        .help("When to sync the write-ahead log: `always` (before each reply), `everysec` or `no`")
        .default("everysec")
        .redis(
            &["appendfsync"],
            |config| config.journal.as_ref().map(|it| it.fsync).unwrap_or_default().name().into(),
            Set::Immutable,
        )
        .part_of("log of writes"),
    setting("log-rewrite-size", WriteAheadLog, field!(journal?.rewrite_bytes, SIZE))
        .help(
            "Take a snapshot once the log's growth exceeds both this and the last snapshot's size",
        )
        .default("64MiB")
        .part_of("log of writes"),
    setting("memory-dir", WarmRestart, input!(memory_dir, DIRECTORY))
        .help("Keep item memory in a file here, on tmpfs or hugetlbfs, for the next process")
        .line_with("lasting memory", |config| Some(config.warm.as_ref()?.describe()))
        .line_means(
            "Warm restart: the items outlive the process, and the next process reuses them",
        ),
    setting("memory-fd-store", WarmRestart, input!(memory_fd_store, SWITCH))
        .help("Keep item memory in systemd's file descriptor store instead")
        .part_of("lasting memory"),
    setting("memory-max-age", WarmRestart, field!(warm?.age_max, DURATION))
        .help("Discard kept memory that has been unused for longer")
        .default("10m")
        .part_of("lasting memory"),
    setting("pid-file", Logging, field!(pid_file, FILE))
        .short('P')
        .aliases(&["pidfile"])
        .help(
            "File for the process id while the server runs. A stale pid file is replaced; any \
             other file or symlink is refused",
        )
        .line_with("pid file", |config| Some(config.pid_file.as_ref()?.display().to_string())),
];
