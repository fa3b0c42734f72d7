//! Handles Redis flags whose values have a different meaning in Ringlane, or that have no
//! counterpart, and translates whole configurations of Redis.
//!
//! Flags that differ only in name are aliases in the settings table.

use clap::Args;
use ringlane_config::settings::redis_bytes;

use super::settings::{Settings, row};

pub(crate) mod conf;
#[cfg(test)]
mod tests;
pub(crate) mod translation;

/// The name of Redis' flag for `--memory`.
pub const MAXMEMORY: &str = "maxmemory";

/// Flags accepted for compatibility with Redis.
#[derive(Args, Debug)]
pub struct RedisFlags {
    /// `--memory` in Redis' units, where a plain number counts bytes.
    #[arg(long, value_name = "BYTES", hide = true, value_parser = maxmemory)]
    maxmemory: Option<Settings>,
}

impl RedisFlags {
    /// Copies the flags into `settings`, where a value already set wins.
    pub fn apply(self, settings: Settings) -> Settings {
        settings.or(self.maxmemory.unwrap_or_default())
    }
}

fn maxmemory(text: &str) -> Result<Settings, String> {
    let mut settings = Settings::default();
    set_maxmemory(&mut settings, text).map(|()| settings)
}

/// Sets `memory` from a value in Redis' units.
pub fn set_maxmemory(settings: &mut Settings, text: &str) -> Result<(), String> {
    match redis_bytes(text) {
        Ok(0) => Err("is not supported: memory always has a limit; give --memory a size".into()),
        Ok(bytes) => settings.set(row("memory"), &format!("{bytes}B")),
        Err(_) => settings.set(row("memory"), text),
    }
}

/// Redis' directives, with what to use instead.
const ADVICE: [(&[&str], &str); 16] = [
    (&["maxmemory"], "use --memory, whose plain number counts MiB"),
    (
        &["appendonly", "appendfilename", "appenddirname"],
        "--log-dir DIR turns the write-ahead log on, and it is off without that flag",
    ),
    (
        &["daemonize", "supervised"],
        "Ringlane stays in the foreground; run it under systemd or end the line with `&`",
    ),
    (&["dbfilename"], "snapshots are directories in --snapshot-dir"),
    (&["rdbcompression"], "use --snapshot-compression lz4"),
    (&["protected-mode"], "listening beyond loopback needs --auth-file or --allow-anonymous"),
    (&["logfile", "syslog-enabled"], "the log goes to standard error; redirect that"),
    (&["loglevel"], "use --log"),
    (&["timeout"], "use --idle-timeout"),
    (&["aclfile"], "use --auth-file with a TOML file"),
    (&["io-threads"], "use --cores"),
    (
        &["replicaof", "slaveof", "masterauth", "cluster-enabled"],
        "nodes form a cluster with --cluster-listen, --join and --replicas",
    ),
    (
        &["tls-cert-file", "tls-key-file", "tls-ca-cert-file"],
        "use --tls-cert, --tls-key and --tls-ca",
    ),
    (&["proto-max-bulk-len"], "use --max-item-size"),
    (&["lua-time-limit", "busy-reply-threshold"], "use --script-busy-after"),
    (&["loadmodule"], "JSON, Bloom filters and CL.THROTTLE are built in; no module can be loaded"),
];

/// What to use instead of Redis' `directive`, if it is known.
pub fn advice(directive: &str) -> Option<&'static str> {
    ADVICE.iter().find(|(names, _)| names.contains(&directive)).map(|(_, advice)| *advice)
}
