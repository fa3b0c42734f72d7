//! Stores the settings that were added after [`Config`] was released.
//!
//! A new field, even a private one, would break the programs that build a `Config` with a struct
//! literal. These settings are therefore entries `,NAME=VALUE` of [`Config::sentinel_names`]. No
//! name in a comma-separated list can begin with a comma. Only this file knows that.

use std::fmt::Display;
use std::str::FromStr;

use super::Config;

fn is_added(entry: &str) -> bool {
    entry.starts_with(',')
}

/// The value in `entry`, if it is that of the setting `name`.
fn value_of<'e>(entry: &'e str, name: &str) -> Option<&'e str> {
    entry.strip_prefix(',')?.strip_prefix(name)?.strip_prefix('=')
}

impl Config {
    /// The service names under which the node replies to Redis Sentinel's queries.
    pub fn service_names(&self) -> impl Iterator<Item = &str> {
        self.sentinel_names.iter().map(String::as_str).filter(|entry| !is_added(entry))
    }

    /// Replaces the [service names](Self::service_names), and keeps all other settings.
    pub fn set_service_names(&mut self, names: Vec<String>) {
        self.sentinel_names.retain(|entry| is_added(entry));
        self.sentinel_names.extend(names);
    }

    pub(crate) fn added<T: FromStr>(&self, name: &str) -> Option<T> {
        self.sentinel_names.iter().find_map(|entry| value_of(entry, name)?.parse().ok())
    }

    pub(crate) fn set_added(&mut self, name: &str, value: Option<impl Display>) {
        self.sentinel_names.retain(|entry| value_of(entry, name).is_none());
        self.sentinel_names.extend(value.map(|value| format!(",{name}={value}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_settings_and_the_names_do_not_affect_each_other() {
        let mut config = Config::default();
        config.set_sentinel_port(Some(1));
        config.set_replica_port(Some(2));
        config.set_service_names(vec!["a".into(), "b".into()]);
        config.set_sentinel_port(Some(3));
        assert_eq!((config.sentinel_port(), config.replica_port()), (Some(3), Some(2)));
        assert_eq!(Vec::from_iter(config.service_names()), ["a", "b"]);
        config.set_sentinel_port(None);
        config.set_replica_port(None);
        assert_eq!(config.sentinel_names, ["a", "b"]);
    }
}
