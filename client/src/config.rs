//! The settings of a client, and its URL.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use ringlane_types::request::Consistency;

use crate::compression::Compression;
use crate::error::{Error, ErrorKind, Result};
use crate::login::Login;
use crate::transport::Tls;

const DEFAULT_PORT: u16 = 11211;

/// The settings of a client. Parse a URL, then change fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The first nodes to contact, as `HOST:PORT` or the path of a Unix socket.
    pub addresses: Vec<String>,
    /// The user and password for all nodes.
    pub login: Option<Login>,
    /// The database. Default: 0.
    pub database: u8,
    /// Encrypts all connections. Every node must have the TLS port of the first address.
    pub tls: Option<Tls>,
    /// The client's zone. Reads prefer replicas in it.
    pub zone: Option<String>,
    /// The consistency of requests that name none. Default: as the cluster is configured.
    pub consistency: Consistency,
    /// The limit for a request with all its retries. Default: 5 s.
    pub timeout: Duration,
    /// The silence of a connection after which its requests move to another node. Default: 1 s.
    /// At most a third of `timeout` is used.
    pub attempt_timeout: Duration,
    /// The limit for connecting and logging in. Default: 2 s. At most half of `timeout` is used.
    pub connect_timeout: Duration,
    /// The number of retries of a request. Default: 3.
    pub retries: u8,
    /// The longest delay of the first retry, which doubles with each further one. Default: 10 ms.
    pub backoff: Duration,
    /// Pooled connections per node, or one per core if that is more. Default: 10.
    pub pool_size: usize,
    /// The longest wait for a pooled connection, in addition to `timeout`. Default: 5 s.
    pub pool_timeout: Duration,
    /// The longest that a blocking call polls for its reply before it sleeps: lower latency for more
    /// CPU. A connection whose replies take longer rarely polls. Default: 0.
    pub busy_poll: Duration,
    /// The circuit breaker of each node.
    pub breaker: Breaker,
    /// Keeps hot items in the client. Default: off.
    pub near_cache: Option<NearCache>,
    /// Compresses stored values. Default: off. Compressed values are always readable.
    pub compression: Option<Compression>,
    /// The shortest value that is compressed. Default: 1 KiB.
    pub compression_bytes_min: usize,
    /// The longest reply, and the longest value after expansion. Default: 64 MiB.
    pub value_bytes_max: usize,
    /// The limit of commands, pipelines and loads in progress. Default: 100,000.
    pub calls_max: usize,
    /// The limit of loaders that run without a lease, as when the cache is down. Default: 8.
    pub fallback_loads_max: usize,
}

/// The settings of a node's circuit breaker. Only failed connections count as errors; late replies
/// do not.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Breaker {
    /// The percentage of errors at which the breaker opens. Default: 50. Above 100 it never does.
    pub error_percent: u32,
    /// The period over which outcomes are counted. Default: 5 s.
    pub window: Duration,
    /// The fewest outcomes in a window that can open the breaker. Default: 20.
    pub outcomes_min: u32,
    /// The time until an open breaker allows one trial. Default: 30 s. While every node is failing,
    /// at most 250 ms are used.
    pub open_for: Duration,
}

/// The settings of the near cache.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct NearCache {
    /// The number of entries. Default: 1,000.
    pub entries: usize,
    /// The lifetime of an entry without invalidations. Default: 1 s.
    pub ttl: Duration,
    /// A key is cached above this many reads a second. Default: 100. With 0, every key is.
    pub reads_per_second: u32,
    /// Whether the server is asked for invalidations. Default: true.
    pub invalidations: bool,
    /// The lifetime of an entry with invalidations. Default: 60 s.
    pub tracked_ttl: Duration,
    /// How long after its lifetime an entry is served while no node responds. Default: 60 s.
    pub stale_for: Duration,
    /// The longest cached value. Default: 256 KiB.
    pub value_bytes_max: usize,
}

impl Default for Breaker {
    fn default() -> Self {
        let (window, open_for) = (Duration::from_secs(5), Duration::from_secs(30));
        Self { error_percent: 50, window, outcomes_min: 20, open_for }
    }
}

impl Default for NearCache {
    fn default() -> Self {
        Self {
            entries: 1000,
            ttl: Duration::from_secs(1),
            reads_per_second: 100,
            invalidations: true,
            tracked_ttl: Duration::from_secs(60),
            stale_for: Duration::from_secs(60),
            value_bytes_max: 256 << 10,
        }
    }
}

impl Default for Config {
    /// The defaults, without an address.
    fn default() -> Self {
        Self {
            addresses: Vec::new(),
            login: None,
            database: 0,
            tls: None,
            zone: None,
            consistency: Consistency::Configured,
            timeout: Duration::from_secs(5),
            attempt_timeout: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(2),
            retries: 3,
            backoff: Duration::from_millis(10),
            pool_size: 10,
            pool_timeout: Duration::from_secs(5),
            busy_poll: Duration::ZERO,
            breaker: Breaker::default(),
            near_cache: None,
            compression: None,
            compression_bytes_min: 1024,
            value_bytes_max: 64 << 20,
            calls_max: 100_000,
            fallback_loads_max: 8,
        }
    }
}

impl Config {
    /// Checks the settings that no request could succeed with.
    pub fn check(&self) -> Result<()> {
        let is_long = |login: &Login| login.user.len() > 255 || login.password.len() > 1024;
        if self.login.as_ref().is_some_and(is_long) {
            return Err(invalid("a user name has at most 255 bytes, and a password 1,024"));
        }
        if [self.timeout, self.attempt_timeout, self.connect_timeout].contains(&Duration::ZERO) {
            return Err(invalid("a timeout must be above 0"));
        }
        if [self.pool_size, self.calls_max, self.fallback_loads_max].contains(&0) {
            return Err(invalid("pool_size, calls_max and fallback_loads_max must be above 0"));
        }
        Ok(())
    }

    fn set(&mut self, name: &str, text: &str) -> Result<()> {
        let millis = || parsed(name, text).map(Duration::from_millis);
        match (name, text) {
            ("db", _) => self.database = parsed(name, text)?,
            ("zone", _) => self.zone = Some(text.into()),
            ("timeout_ms", _) => self.timeout = millis()?,
            ("retries", _) => self.retries = parsed(name, text)?,
            ("pool_size", _) => self.pool_size = parsed(name, text)?,
            ("pool_timeout_ms", _) => self.pool_timeout = millis()?,
            ("near_cache", _) => {
                self.near_cache = parsed::<bool>(name, text)?.then(NearCache::default);
            }
            ("compression", "lz4") => self.compression = Some(Compression::Lz4),
            #[cfg(feature = "zstd")]
            ("compression", "zstd") => self.compression = Some(Compression::Zstd),
            _ => return Err(invalid(format!("the URL's option {name} or its value is unknown"))),
        }
        Ok(())
    }
}

impl FromStr for Config {
    type Err = Error;

    /// Parses `ringlane[s]://[USER:PASSWORD@]HOST[:PORT][,...][/DATABASE][?OPTION=VALUE&...]`. A
    /// path in place of the hosts names a Unix socket. Errors never quote the password.
    fn from_str(url: &str) -> Result<Self> {
        let mut config = Self::default();
        let (scheme, mut rest) = url.split_once("://").unwrap_or(("ringlane", url));
        match scheme {
            "ringlane" | "unix" => {}
            "ringlanes" => config.tls = Some(Tls::default()),
            _ => return Err(invalid("the URL must begin with ringlane:// or ringlanes://")),
        }
        if let Some((login, after)) = rest.rsplit_once('@').filter(|_| !rest.starts_with('/')) {
            let (user, password) =
                login.split_once(':').ok_or_else(|| invalid("a login is USER:PASSWORD@"))?;
            let user = if user.is_empty() { "default".into() } else { decoded(user)? };
            config.login = Some(Login { user, password: decoded(password)? });
            rest = after;
        }
        let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
        if place.starts_with('/') {
            config.addresses.push(decoded(place)?);
        } else {
            let (hosts, database) = place.split_once('/').unwrap_or((place, ""));
            config.addresses = hosts.split(',').map(with_port).collect::<Result<_>>()?;
            if !database.is_empty() {
                config.database = parsed("database", database)?;
            }
        }
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, "true"));
            config.set(name, &decoded(value)?)?;
        }
        Ok(config)
    }
}

/// A [`Config`], or a URL that is parsed into one.
pub trait IntoConfig {
    /// Returns the settings.
    fn into_config(self) -> Result<Config>;
}

impl IntoConfig for Config {
    fn into_config(self) -> Result<Config> {
        Ok(self)
    }
}

impl<T: AsRef<str>> IntoConfig for T {
    fn into_config(self) -> Result<Config> {
        self.as_ref().parse()
    }
}

fn with_port(address: &str) -> Result<String> {
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, parsed("port", port)?),
        None => (address, DEFAULT_PORT),
    };
    if host.is_empty() || host.contains(':') && !host.starts_with('[') {
        return Err(invalid("an address is HOST, HOST:PORT or [IPV6]:PORT"));
    }
    Ok(format!("{host}:{port}"))
}

fn parsed<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T> {
    text.parse().map_err(|error| invalid(format!("the URL's {name} is invalid: {error}")))
}

fn decoded(text: &str) -> Result<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| invalid("the URL is not UTF-8 after decoding"))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_addresses_login_database_and_options() {
        let config: Config = "ringlanes://al:p%40ss@a,b:7,[::1]/3?zone=z".parse().unwrap();
        assert_eq!(config.addresses, ["a:11211", "b:7", "[::1]:11211"]);
        assert_eq!(config.login, Some(Login { user: "al".into(), password: "p@ss".into() }));
        assert_eq!((config.database, config.zone.as_deref()), (3, Some("z")));
        assert!(config.tls.is_some());
        let config: Config = "ringlane://:pw@/run/r.sock?db=2".parse().unwrap();
        assert_eq!((config.addresses[0].as_str(), config.database), ("/run/r.sock", 2));
        assert_eq!(config.login.unwrap().user, "default");
    }

    #[test]
    fn invalid_urls_are_refused_without_quoting_the_password() {
        for rest in ["", "a,,b", "a:x", "a/300", "a?colour=red", "::1"] {
            let error = format!("ringlane://u:secret@{rest}").parse::<Config>().unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        assert!("redis://a".parse::<Config>().is_err());
    }
}
