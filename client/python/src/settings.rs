//! The keyword arguments of a client and of a load.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringlane_client::login::Login;
use ringlane_client::{Breaker, Compression, Config, LoadOptions, NearCache};

use crate::convert::{self, Object, OrRaise, duration, each_option, invalid, unknown_option};

/// A checked configuration. It holds no TLS session cache, so a forked child can start from it.
#[pyclass(frozen, module = "ringlane._native")]
pub struct Settings(pub Config);

#[pymethods]
impl Settings {
    #[new]
    fn new(py: Python<'_>, url: &str, options: &Bound<'_, PyDict>) -> PyResult<Self> {
        let mut config: Config = url.parse().or_raise(py)?;
        config.busy_poll = Duration::from_micros(50);
        let mut identity = Vec::new();
        each_option(options, |name, value| set(&mut config, &mut identity, name, value))?;
        if !identity.is_empty() {
            config.tls = Some(config.tls.unwrap_or_default().identity(identity));
        }
        config.check().or_raise(py)?;
        Ok(Self(config))
    }

    /// Whether an address is a host name, whose look-up may block.
    fn has_names(&self) -> bool {
        self.0.addresses.iter().any(|it| !it.starts_with('/') && it.parse::<SocketAddr>().is_err())
    }
}

fn set(
    config: &mut Config,
    identity: &mut Vec<u8>,
    name: &str,
    value: &Object<'_>,
) -> PyResult<()> {
    let login = || Login { user: "default".into(), password: String::new() };
    let file = || PyResult::Ok(std::fs::read(value.extract::<PathBuf>()?)?);
    match name {
        "user" => config.login.get_or_insert_with(login).user = value.extract()?,
        "password" => config.login.get_or_insert_with(login).password = value.extract()?,
        "database" => config.database = value.extract()?,
        "zone" => config.zone = Some(value.extract()?),
        "consistency" => config.consistency = convert::consistency(value)?,
        "timeout" => config.timeout = duration(value)?,
        "attempt_timeout" => config.attempt_timeout = duration(value)?,
        "connect_timeout" => config.connect_timeout = duration(value)?,
        "retries" => config.retries = value.extract()?,
        "backoff" => config.backoff = duration(value)?,
        "pool_size" => config.pool_size = value.extract()?,
        "pool_timeout" => config.pool_timeout = duration(value)?,
        "busy_poll" => config.busy_poll = duration(value)?,
        "breaker" => config.breaker = breaker(value.cast()?)?,
        "near_cache" => config.near_cache = near_cache(value)?,
        "compression" => {
            config.compression = Some(match value.extract::<String>()?.as_str() {
                "lz4" => Compression::Lz4,
                "zstd" => Compression::Zstd,
                _ => return Err(invalid(value.py(), "compression is lz4 or zstd")),
            });
        }
        "compression_bytes_min" => config.compression_bytes_min = value.extract()?,
        "value_bytes_max" => config.value_bytes_max = value.extract()?,
        "calls_max" => config.calls_max = value.extract()?,
        "fallback_loads_max" => config.fallback_loads_max = value.extract()?,
        "tls_ca_file" => {
            config.tls = Some(config.tls.take().unwrap_or_default().authorities(file()?));
        }
        "tls_server_name" => {
            let name: String = value.extract()?;
            config.tls = Some(config.tls.take().unwrap_or_default().server_name(name));
        }
        "tls_cert_file" | "tls_key_file" => identity.extend(file()?.into_iter().chain(*b"\n")),
        _ => return Err(unknown_option(name)),
    }
    Ok(())
}

fn breaker(options: &Bound<'_, PyDict>) -> PyResult<Breaker> {
    let mut breaker = Breaker::default();
    each_option(options, |name, value| {
        match name {
            "error_percent" => breaker.error_percent = value.extract()?,
            "window" => breaker.window = duration(value)?,
            "outcomes_min" => breaker.outcomes_min = value.extract()?,
            "open_for" => breaker.open_for = duration(value)?,
            _ => return Err(unknown_option(name)),
        }
        Ok(())
    })?;
    Ok(breaker)
}

fn near_cache(options: &Object<'_>) -> PyResult<Option<NearCache>> {
    let mut near = NearCache::default();
    if let Ok(is_on) = options.extract::<bool>() {
        return Ok(is_on.then_some(near));
    }
    each_option(options.cast()?, |name, value| {
        match name {
            "entries" => near.entries = value.extract()?,
            "ttl" => near.ttl = duration(value)?,
            "reads_per_second" => near.reads_per_second = value.extract()?,
            "invalidations" => near.invalidations = value.extract()?,
            "tracked_ttl" => near.tracked_ttl = duration(value)?,
            "stale_for" => near.stale_for = duration(value)?,
            "value_bytes_max" => near.value_bytes_max = value.extract()?,
            _ => return Err(unknown_option(name)),
        }
        Ok(())
    })?;
    Ok(Some(near))
}

pub fn load_options(ttl: &Object<'_>, given: &Bound<'_, PyDict>) -> PyResult<LoadOptions> {
    let ttl: Duration = convert::ttl(ttl)?;
    let mut options = LoadOptions::new(ttl);
    each_option(given, |name, value| {
        match name {
            "lease" => options.lease = duration(value)?,
            "retry" => options.retry = duration(value)?,
            "wait" => options.wait = duration(value)?,
            "refresh_early" => options.refresh_early = duration(value)?,
            "stale_while_refresh" => options.stale_while_refresh = duration(value)?,
            "stale_if_error" => options.stale_if_error = duration(value)?,
            "absent_ttl" => options.absent_ttl = duration(value)?,
            "jitter" => options.jitter = value.extract()?,
            "consistency" => options.consistency = Some(convert::consistency(value)?),
            _ => return Err(unknown_option(name)),
        }
        Ok(())
    })?;
    Ok(options)
}
