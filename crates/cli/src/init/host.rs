//! A host on the command line of `ringlane init`: an address, a name, or `NAME=ADDRESS`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use ringlane_config::cluster::is_node_id;
use ringlane_config::node_address::NodeAddress;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};

/// The machine of one node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Host {
    name: String,
    address: Option<IpAddr>,
}

impl Host {
    /// The node's id and the name of its directory: the host's name, or else its address.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The address, if it was given.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// The address to listen on. A name alone gets all addresses, because on its own host it often
    /// resolves to loopback.
    pub(super) fn listen_address(&self) -> IpAddr {
        self.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    /// What clients and other nodes connect to.
    pub(super) fn target(&self) -> String {
        self.address.map_or_else(|| self.name.clone(), |it| it.to_string())
    }

    /// [`Self::target`] with a port.
    pub(super) fn endpoint(&self, port: u16) -> String {
        match self.address {
            Some(address) => SocketAddr::new(address, port).to_string(),
            None => format!("{}:{port}", self.name),
        }
    }
}

impl FromStr for Host {
    type Err = String;

    /// The error is the rest of a sentence that begins with `text`.
    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((name, rest)) = text.split_once('=') {
            let address = address(rest)?.ok_or("has no IP address after =: use a=10.0.0.1")?;
            return Ok(Self { name: host_name(name)?, address: Some(address) });
        }
        if let Some(address) = address(text)? {
            return Ok(Self { name: address.to_string(), address: Some(address) });
        }
        let name = host_name(text)?;
        let address = (name == "localhost").then_some(Ipv4Addr::LOCALHOST.into());
        Ok(Self { name, address })
    }
}

/// The address of one host; `None` if `text` is no address at all.
fn address(text: &str) -> Result<Option<IpAddr>, String> {
    if text.parse::<NodeAddress>().is_ok() {
        return Err("has a port: leave it out, and use --port or --cluster-port".into());
    }
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    let Ok(address) = bare.parse::<IpAddr>().map(|it| it.to_canonical()) else { return Ok(None) };
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    match is_special || address.is_unspecified() || address.is_multicast() {
        true => Err("does not identify one host: use the address that clients connect to".into()),
        false => Ok(Some(address)),
    }
}

/// A name that is valid in a certificate, in `--join`, as a node id and as a file name.
fn host_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_valid = DnsName::try_from(name.as_str()).is_ok()
        && !name.ends_with('.')
        && format!("{name}:1").parse::<NodeAddress>().is_ok_and(|it| it.name().is_some());
    if !is_valid {
        return Err("is not a host: use one such as 10.0.0.1, fd00::1, cache1.example.org or \
                    a=10.0.0.1"
            .into());
    }
    match is_node_id(&name) {
        true => Ok(name),
        false => Err("is longer than a node id, 64 bytes: use a shorter name or an address".into()),
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.target() {
            target if target == self.name => f.write_str(&target),
            target => write!(f, "{}={target}", self.name),
        }
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse().map_err(|why| format!("{text} {why}"))
    }
}

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.to_string()
    }
}
