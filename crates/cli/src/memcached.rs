//! Handles memcached flags that have no Ringlane counterpart, so that existing memcached command
//! lines keep working.
//!
//! A flag that tunes memcached's internals is parsed, validated and ignored with a notice. A flag
//! that promises behaviour which a client or an operator would miss is rejected, and the error
//! suggests an alternative.
//!
//! Rejected alternative: silently accepting every flag. A server that was asked for SASL and admits
//! every client is worse than a server that does not start.

use std::mem;
use std::str::FromStr;

use clap::Args;
use ringlane_config::values::PositiveNumber;

use super::settings::{Settings, row};

/// Flags accepted for compatibility with memcached.
#[derive(Args, Debug)]
pub struct MemcachedFlags {
    /// Accepted if it is 0: there is no UDP.
    #[arg(short = 'U', long = "udp-port", value_name = "0", hide = true)]
    #[arg(value_parser = udp_off)]
    udp_port: Option<()>,
    /// Ignored: a connection's turn serves what one receive buffer holds.
    #[arg(short = 'R', long = "max-reqs-per-event", value_name = "COUNT", hide = true)]
    requests_per_event: Option<PositiveNumber>,
    /// Ignored: slab class sizes are fixed.
    #[arg(short = 'f', long = "slab-growth-factor", value_name = "FACTOR", hide = true)]
    #[arg(value_parser = growth_factor)]
    growth_factor: Option<()>,
    /// Ignored: slab class sizes are fixed.
    #[arg(short = 'n', long = "slab-min-size", value_name = "BYTES", hide = true)]
    least_chunk: Option<PositiveNumber>,
    /// Accepted if it is auto: all protocols are served.
    #[arg(short = 'B', long = "protocol", value_name = "auto", hide = true)]
    #[arg(value_parser = every_protocol)]
    protocol: Option<()>,
    /// memcached's extended options: `idle_timeout` and `ssl_*` take effect, other known ones are ignored.
    #[arg(short = 'o', long = "extended", value_name = "LIST", value_delimiter = ',', hide = true)]
    extended: Option<Vec<ExtendedOption>>,
}

impl MemcachedFlags {
    /// Copies options with a counterpart here into `settings`, where a value already set wins.
    /// Returns a sentence naming the ignored ones, if any.
    pub fn apply(&self, settings: &mut Settings) -> Option<String> {
        let mut idle = Vec::new();
        if self.growth_factor.is_some() {
            idle.push("-f".to_owned());
        }
        if self.least_chunk.is_some() {
            idle.push("-n".to_owned());
        }
        let has_authority = settings.has("tls-ca");
        for option in self.extended.iter().flatten() {
            match option {
                ExtendedOption::Setting(given) => *settings = mem::take(settings).or(given.clone()),
                ExtendedOption::WithoutEffect(name) => idle.push(format!("-o {name}")),
            }
        }
        // Unlike `--tls-ca`, memcached's `ssl_ca_cert` by itself asks no client for a certificate.
        if settings.has("tls-ca") && !has_authority && !settings.has("tls-client-auth") {
            settings.set(row("tls-client-auth"), "none").expect("none is a mode");
        }
        (!idle.is_empty())
            .then(|| format!("memcached tuning options without effect here: {}", idle.join(", ")))
    }
}

/// Checks memcached's UDP port, which must be 0.
fn udp_off(text: &str) -> Result<(), String> {
    match text.parse() {
        Ok(0u16) => Ok(()),
        _ => Err("is not supported: there is no UDP; use 0 or omit the flag".into()),
    }
}

/// Checks memcached's slab growth factor.
fn growth_factor(text: &str) -> Result<(), String> {
    match text.parse::<f64>() {
        Ok(factor) if factor > 1.0 && factor.is_finite() => Ok(()),
        _ => Err("is not a growth factor: use a number above 1, such as 1.25".into()),
    }
}

/// Checks memcached's protocol selection, of which only automatic detection is supported.
fn every_protocol(text: &str) -> Result<(), String> {
    match text {
        "auto" | "auto-negotiate" => Ok(()),
        "ascii" | "binary" => Err("is not supported: one port serves all protocols, \
                                       detected by the first byte; use auto or omit the flag"
            .into()),
        _ => Err("is not a protocol: use auto or omit the flag".into()),
    }
}

/// One of memcached's extended options.
#[derive(Clone, Debug)]
pub enum ExtendedOption {
    /// One that is a setting here, too.
    Setting(Settings),
    /// Name of an option that tunes something that works differently here.
    WithoutEffect(&'static str),
}

/// Extended options whose absence no client can observe.
const WITHOUT_EFFECT: [&str; 40] = [
    "ssl_wbuf_size",
    "ssl_session_cache",
    "ssl_kernel_tls",
    "modern",
    "no_modern",
    "maxconns_fast",
    "no_maxconns_fast",
    "hashpower",
    "no_hashexpand",
    "hash_algorithm",
    "tail_repair_time",
    "slab_reassign",
    "no_slab_reassign",
    "slab_automove",
    "no_slab_automove",
    "slab_automove_window",
    "slab_automove_ratio",
    "slab_automove_freeratio",
    "slab_chunk_max",
    "slab_sizes",
    "lru_crawler",
    "no_lru_crawler",
    "lru_crawler_sleep",
    "lru_crawler_tocrawl",
    "lru_maintainer",
    "no_lru_maintainer",
    "hot_lru_pct",
    "warm_lru_pct",
    "hot_max_factor",
    "warm_max_factor",
    "temporary_ttl",
    "inline_ascii_resp",
    "no_inline_ascii_resp",
    "worker_logbuf_size",
    "watcher_logbuf_size",
    "read_buf_mem_limit",
    "resp_obj_mem_limit",
    "no_chunked_items",
    "relaxed_privileges",
    "no_drop_privileges",
];

impl FromStr for ExtendedOption {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name.trim(), Some(value.trim())),
            None => (text.trim(), None),
        };
        match WITHOUT_EFFECT.into_iter().find(|known| *known == name) {
            Some(name) => Ok(Self::WithoutEffect(name)),
            None => Ok(Self::Setting(setting(name, value.unwrap_or_default())?)),
        }
    }
}

/// What an extended option says, in the settings of this server.
fn setting(name: &str, value: &str) -> Result<Settings, String> {
    let mut given = Settings::default();
    let (own, value) = match (name, value) {
        ("idle_timeout", _) => match value.parse::<u32>() {
            Ok(0) => return Ok(given),
            Ok(_) => ("idle-timeout", value),
            Err(_) => return Err("needs a number of seconds, as in idle_timeout=60".into()),
        },
        ("ssl_chain_cert" | "ssl_key" | "ssl_ca_cert", "") => {
            return Err("needs a file: add =FILE".into());
        }
        ("ssl_chain_cert", _) => ("tls-cert", value),
        ("ssl_key", _) => ("tls-key", value),
        ("ssl_ca_cert", _) => ("tls-ca", value),
        ("ssl_verify_mode", "0") => ("tls-client-auth", "none"),
        ("ssl_verify_mode", "1") => ("tls-client-auth", "optional"),
        ("ssl_verify_mode", "2" | "3") => ("tls-client-auth", "required"),
        ("ssl_verify_mode", _) => return Err("is not a mode: use 0 to 3".into()),
        ("ssl_min_version", "2") | ("ssl_keyformat", "1" | "PEM") => return Ok(given),
        ("ssl_min_version", "3") => ("tls-protocols", "1.3"),
        ("ssl_min_version", _) => {
            return Err("is not supported: use 2 for TLS 1.2 or 3 for 1.3".into());
        }
        _ => return Err("is not a supported extended option: omit it".into()),
    };
    given.set(row(own), value).map(|()| given)
}

/// memcached's flags that this server does not support, with what to do instead.
pub const REFUSED: [(&str, &str); 8] = [
    ("-d", "Ringlane stays in the foreground; run it under systemd or end the line with `&`"),
    ("-S", "users come from a file, for SASL too; use --auth-file FILE"),
    ("-L", "huge pages are not requested by flag; omit it"),
    ("-r", "core dumps are not configured by flag; run `ulimit -c unlimited` first"),
    ("-e", "use --memory-dir to keep items across restarts"),
    ("-N", "connections are not assigned by NAPI id; omit it"),
    ("-i", "the licence is in the files LICENSE-MIT and LICENSE-APACHE"),
    ("-q", "there is no such flag; omit it"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        flags: MemcachedFlags,
    }

    fn parse(line: &str) -> Result<MemcachedFlags, String> {
        use clap::Parser;
        let words = std::iter::once("ringlane").chain(line.split_whitespace());
        Line::try_parse_from(words).map(|line| line.flags).map_err(|error| error.to_string())
    }

    #[test]
    fn tuning_of_memcacheds_machinery_is_taken_and_named() {
        let flags =
            parse("-f 1.25 -n 48 -B auto -o no_modern,slab_automove=0 -o lru_crawler -R 20")
                .expect("all of these are ignored");
        let mut settings = Settings::default();
        let note = flags.apply(&mut settings).expect("a note");
        for name in ["-f", "-n", "-o no_modern", "-o slab_automove", "-o lru_crawler"] {
            assert!(note.contains(name), "{name}: {note}");
        }
        assert_eq!(settings, Settings::default());
        assert_eq!(parse("-R 20").expect("harmless").apply(&mut settings), None);
    }

    #[test]
    fn the_idle_timeout_among_the_extended_options_counts_unless_the_flag_is_given() {
        let mut settings = Settings::default();
        assert_eq!(parse("-o idle_timeout=3").expect("valid").apply(&mut settings), None);
        assert_eq!(settings, Settings::of("--idle-timeout 3"));
        parse("-o idle_timeout=9").expect("valid").apply(&mut settings);
        assert_eq!(settings, Settings::of("--idle-timeout 3"));
        let mut settings = Settings::default();
        parse("-o idle_timeout=0").expect("valid").apply(&mut settings);
        assert!(!settings.has("idle-timeout"));
    }

    #[test]
    fn what_promises_something_or_makes_no_sense_is_refused() {
        for line in [
            "-f 1",
            "-f x",
            "-n 0",
            "-B http",
            "-B binary",
            "-o ext_path=/tmp/x:1g",
            "-o drop_privileges",
            "-o track_sizes",
            "-o idle_timeout",
            "-o idle_timeout=x",
            "-U 11211",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
