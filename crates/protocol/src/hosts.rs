//! Checks the HTTP `Host` header to prevent DNS rebinding, in which a web page's author points its
//! host name at loopback.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The reply to a request for a host name that is not allowed.
pub const FOREIGN_HOST: &str =
    "this node does not serve that host name: use its address, or list the name in --allowed-hosts";

/// The host names that a port accepts in `Host`. The default allows all.
#[derive(Clone, Debug, Default)]
pub struct AllowedHosts(Option<Arc<[String]>>);

impl AllowedHosts {
    /// Allows only IP addresses, `localhost` and `names`.
    pub fn only(names: &[String]) -> Self {
        Self(Some(names.into()))
    }

    /// Whether a request with this `Host` header is served. Browsers always send the header.
    pub fn allow(&self, field: Option<&[u8]>) -> bool {
        let (Some(names), Some(field)) = (&self.0, field) else { return true };
        let Ok(field) = str::from_utf8(field) else { return false };
        if let Some((address, _)) = field.strip_prefix('[').and_then(|it| it.split_once(']')) {
            return address.parse::<Ipv6Addr>().is_ok();
        }
        let name = field.split(':').next().unwrap_or(field).trim_end_matches('.');
        name.eq_ignore_ascii_case("localhost")
            || name.parse::<Ipv4Addr>().is_ok()
            || names.iter().any(|it| it.eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_localhost_and_listed_names_are_allowed() {
        let hosts = AllowedHosts::only(&["cache".into()]);
        for field in ["127.0.0.1", "10.0.0.1:80", "[::1]:8080", "LocalHost:1", "Cache.:80"] {
            assert!(hosts.allow(Some(field.as_bytes())), "{field}");
        }
        for field in ["other.example", "127.0.0.1.example", "localhost.example", "[x]", ""] {
            assert!(!hosts.allow(Some(field.as_bytes())), "{field}");
            assert!(AllowedHosts::default().allow(Some(field.as_bytes())));
        }
    }
}
