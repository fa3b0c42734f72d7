//! Settings of the server log and the slow log.

use ringlane_protocol::resp::SLOW_LOG_ENTRIES_MAX;

use super::prelude::*;

pub(super) static ROWS: &[Setting] = &[
    setting("slowlog-log-slower-than", Logging, field!(slow_log.threshold_micros, SIGNED_MICROS))
        .value_name("MICROS")
        .help("Commands that take this long enter the slow log; 0 for all, -1 for none")
        .default("10000")
        .live()
        .as_in_redis(Set::Integer(-1, INT_MAX))
        .line_with("slow log", |config| {
            let entries = config.slow_log.entries_max;
            Some(match config.slow_log.threshold_micros {
                ..0 => "off".into(),
                micros => format!("the last {entries} calls of {micros} µs or more"),
            })
        })
        .line_means("Which commands count as slow, and how many of them are kept"),
    setting("slowlog-max-len", Logging, field!(slow_log.entries_max, UNSIGNED))
        .value_name("COUNT")
        .help("Entries in the slow log, up to 1024")
        .default("128")
        .live()
        .as_in_redis(Set::Integer(0, SLOW_LOG_ENTRIES_MAX as i64))
        .part_of("slow log"),
    setting("log", Logging, field!(log, LOG_LEVEL))
        .help("Log level: `off`, `error`, `warn`, `info`, `debug` or `trace`")
        .default("info")
        .live()
        .redis(
            &["loglevel"],
            |config| redis::log_level_name(config.log).into(),
            Set::Value(redis::log_level),
        )
        .line("log"),
    setting("log-format", Logging, field!(log_format, LOG_FORMAT))
        .help("Log format: `text`, or `json` with one object per line")
        .default("text"),
    setting("verbose", Logging, input!(verbose, REPETITIONS))
        .short('v')
        .help("`-v` means `--log debug`, and `-vv` means `--log trace`")
        .shorthand_for("log"),
];
