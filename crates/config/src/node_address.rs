//! The address of a cluster node: an IP address, or a host name that may not resolve until later.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// The cluster address of a node, or of several that share a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAddress {
    /// An address with its port.
    Ip(SocketAddr),
    /// A host name with a port, which is resolved while the node runs.
    Name(String),
}

impl NodeAddress {
    /// The address, unless it is a name.
    pub fn ip(&self) -> Option<SocketAddr> {
        match self {
            NodeAddress::Ip(address) => Some(*address),
            NodeAddress::Name(_) => None,
        }
    }

    /// The name, if it is one.
    pub fn name(&self) -> Option<&str> {
        match self {
            NodeAddress::Ip(_) => None,
            NodeAddress::Name(name) => Some(name),
        }
    }
}

impl From<SocketAddr> for NodeAddress {
    fn from(address: SocketAddr) -> Self {
        NodeAddress::Ip(address)
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeAddress::Ip(address) => address.fmt(text),
            NodeAddress::Name(name) => name.fmt(text),
        }
    }
}

impl FromStr for NodeAddress {
    type Err = String;

    /// Reads an address or a host name with a port. The error is the rest of a sentence that begins
    /// with `text`.
    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(address) = text.parse::<SocketAddr>()
            && address.port() != 0
        {
            return Ok(NodeAddress::Ip(address));
        }
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // Some write the prefix to say that a name stands for several nodes, which it may always.
        let name = text.strip_prefix("dns+").unwrap_or(text);
        match name.rsplit_once(':') {
            Some((host, port))
                if host.strip_suffix('.').unwrap_or(host).split('.').all(is_label)
                    && host.bytes().any(|byte| byte.is_ascii_alphabetic())
                    && port.parse::<u16>().is_ok_and(|port| port != 0) =>
            {
                Ok(NodeAddress::Name(name.into()))
            }
            _ => Err("is no address or host name with a port: use one such as 10.0.0.1:7000 or \
                      ringlane.example:7000"
                .into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_an_address_or_a_name_that_may_come_to_exist() {
        let name = |text: &str| Ok(NodeAddress::Name(text.into()));
        let address = "[::1]:7000".parse().expect("an address");
        assert_eq!("[::1]:7000".parse(), Ok(NodeAddress::Ip(address)));
        assert_eq!("ringlane-0.ringlane:7000".parse(), name("ringlane-0.ringlane:7000"));
        assert_eq!("dns+cache.example.:7000".parse(), name("cache.example.:7000"));
        for text in ["", "cache", "cache:0", "1.2.3:7000", "a..b:7000", "a b:7000", "::1", "a:b:1"]
        {
            assert!(text.parse::<NodeAddress>().is_err(), "{text}");
        }
    }
}
