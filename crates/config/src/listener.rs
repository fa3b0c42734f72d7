//! Settings of the client listeners: the address of each, its protocols, and whether it requires
//! TLS or authentication.

use std::net::SocketAddr;

use super::{Config, ConfigError, require};
use ringlane_protocol::Protocols;
#[doc(inline)]
pub use ringlane_protocol::listener::{ListenerKind, ListenerReach, TransportKind};
use ringlane_ring::RingHash;

pub(crate) mod hosts;
pub(crate) mod sentinel;

/// A TCP address at which a core listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddress {
    /// The address.
    pub address: SocketAddr,
    /// Which core serves the clients that connect to this listener.
    pub reach: ListenerReach,
    /// What it offers them.
    pub kind: ListenerKind,
}

impl Config {
    /// What the unix socket offers.
    pub fn unix_kind(&self) -> ListenerKind {
        self.guarded(ListenerKind::PLAIN)
    }

    /// A kind of listener with the authentication that is configured.
    fn guarded(&self, kind: ListenerKind) -> ListenerKind {
        ListenerKind { guarded: self.auth_file.is_some(), ..kind }
    }

    /// A kind of TCP listener with the encryption that is configured for all.
    fn encrypted(&self, kind: ListenerKind) -> ListenerKind {
        match &self.tls {
            Some(tls) if tls.on_all_ports => ListenerKind { transport: TransportKind::Tls, ..kind },
            _ => kind,
        }
    }

    /// The additional port for TLS.
    pub fn tls_port(&self) -> Option<u16> {
        self.tls.as_ref()?.port
    }

    /// The TCP addresses that were given for clients of all protocols.
    pub fn main_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let with_port = self.listen.iter().map(|&ip| SocketAddr::new(ip, self.port));
        with_port.chain(self.further_addresses.iter().copied())
    }

    /// The TCP addresses at which core `core` listens: every port at each address, and the further addresses.
    pub fn listen_addresses(&self, core: usize) -> impl Iterator<Item = ListenAddress> {
        let ports = [
            Some((self.port, ListenerReach::Node, ListenerKind::PLAIN)),
            self.redis_port.map(|port| (port, ListenerReach::Node, ListenerKind::REDIS)),
            self.sentinel_port().map(|port| (port, ListenerReach::Node, ListenerKind::REDIS)),
            self.replica_port().map(|port| (port, ListenerReach::Node, ListenerKind::REDIS)),
            self.http_port.map(|port| (port, ListenerReach::Node, ListenerKind::HTTP)),
            self.tls_port().map(|port| (port, ListenerReach::Node, ListenerKind::TLS)),
            self.shard_port(core).map(|port| (port, ListenerReach::Core, ListenerKind::PLAIN)),
        ];
        let usual = self.listen.iter().flat_map(move |&ip| {
            let ports = ports.into_iter().flatten();
            ports.map(move |(port, reach, kind)| (SocketAddr::new(ip, port), reach, kind))
        });
        let further = self.further_addresses.iter();
        let further = further.map(|&address| (address, ListenerReach::Node, ListenerKind::PLAIN));
        usual.chain(further).map(|(address, reach, kind)| ListenAddress {
            address,
            reach,
            kind: self.guarded(self.encrypted(kind)),
        })
    }

    /// Whether a listener of this kind shows Redis' cluster mode, unless it is for Sentinel's clients.
    pub fn shows_redis_cluster(&self, kind: ListenerKind) -> bool {
        self.redis_cluster && kind.protocols == Protocols::Redis
    }

    /// The addresses of all cores, each once.
    pub fn client_addresses(&self) -> Vec<SocketAddr> {
        let of_core = |core| self.listen_addresses(core).map(|listen| listen.address);
        let mut addresses: Vec<_> = (0..self.core_count()).flat_map(of_core).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    /// Whether clients are listened to at `address`, or would be if one of the two is unspecified.
    pub(super) fn is_client_address(&self, address: SocketAddr) -> bool {
        self.client_addresses().iter().any(|client| {
            client.port() == address.port()
                && (client.ip() == address.ip()
                    || client.ip().is_unspecified()
                    || address.ip().is_unspecified())
        })
    }
}

impl Config {
    /// The client ports that reach the whole node, except the HTTP port.
    pub(super) fn other_ports(&self) -> impl Iterator<Item = u16> {
        let for_redis = [self.redis_port, self.sentinel_port(), self.replica_port()];
        [Some(self.port), self.tls_port()].into_iter().chain(for_redis).flatten()
    }

    fn check_http_port(&self) -> Result<(), ConfigError> {
        let Some(port) = self.http_port else { return Ok(()) };
        require(port != 0, || "HTTP port 0 cannot be listened on: omit it for none".into())?;
        require(self.other_ports().all(|other| other != port), || {
            format!("HTTP port {port} is in use for other clients: use another")
        })
    }

    /// Listeners share their ports, so the kernel would not refuse two kinds at one.
    fn check_further_addresses(&self) -> Result<(), ConfigError> {
        let shard_ports = || (0..self.core_count()).filter_map(|core| self.shard_port(core));
        let taken = || self.other_ports().chain(self.http_port).chain(shard_ports());
        self.further_addresses.iter().try_for_each(|address| {
            require(address.port() != 0 && taken().all(|port| port != address.port()), || {
                format!("the port of {address} is 0 or in use for other clients: use another")
            })
        })
    }

    /// Rejects addresses that cannot be listened on together.
    pub(super) fn check_addresses(&self) -> Result<(), ConfigError> {
        require(!self.listen.is_empty() || self.unix_socket.is_some(), || {
            "nothing to listen on: give an address and port or a unix socket path".into()
        })?;
        require(self.port != 0 || self.listen.is_empty(), || {
            "port 0 cannot be listened on: use one from 1 to 65535".into()
        })?;
        if let Some(port) = self.redis_port {
            require(port != 0, || "Redis port 0 cannot be listened on: omit it for none".into())?;
            require(port != self.port, || {
                format!("Redis port {port} is also the port for all protocols: use another")
            })?;
        }
        if let Some(port) = self.tls_port() {
            require(port != 0, || "TLS port 0 cannot be listened on: omit it for none".into())?;
            require(port != self.port && Some(port) != self.redis_port, || {
                format!(
                    "TLS port {port} is in use for clients: use another, or --tls for all ports"
                )
            })?;
        }
        self.check_sentinel_ports()?;
        self.check_http_port()?;
        require(!self.redis_cluster || self.redis_port.is_some(), || {
            "Redis' cluster mode is that of the Redis port, but there is none: give one".into()
        })?;
        let hash = self.cluster.as_ref().map_or(RingHash::Slots, |cluster| cluster.ring_hash);
        require(!self.redis_cluster || hash == RingHash::Slots, || {
            let hash = hash.name();
            format!("Redis' cluster mode needs --ring-hash slots on all nodes, not {hash}")
        })?;
        if let Some(count) = self.redis_connections_max {
            require(self.redis_port.is_some(), || {
                format!("{count} connections to a Redis port, but there is none: give one")
            })?;
            require((1..=self.connections_max).contains(&count), || {
                let all = self.connections_max;
                format!("the Redis port cannot have {count} of {all} connections: allow 1 to {all}")
            })?;
        }
        if let Some(base) = self.shard_ports {
            let last = base as usize + self.core_count() - 1;
            require(base != 0 && last <= u16::MAX as usize, || {
                format!(
                    "shard ports {base} to {last} are not all between 1 and 65535: use another \
                     base than {base}"
                )
            })?;
            for port in self.other_ports().chain(self.http_port) {
                require(port < base || port as usize > last, || {
                    format!(
                        "port {port} is also one of the shard ports {base} to {last}: use another \
                         base than {base}"
                    )
                })?;
            }
        }
        self.check_further_addresses()?;
        if let Some(admin) = self.admin {
            require(!self.is_client_address(admin), || {
                format!(
                    "the admin address {admin} is also a client address: use another port than {}",
                    admin.port()
                )
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_is_listened_to_at_every_address() {
        let config = Config {
            listen: vec!["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()],
            port: 11211,
            redis_port: Some(6379),
            shard_ports: Some(12000),
            cpus: vec![0, 1],
            ..Config::default()
        };
        let ports = |core: usize, of: fn(&ListenAddress) -> bool| -> Vec<String> {
            let listened = config.listen_addresses(core).filter(of);
            listened.map(|listen| listen.address.to_string()).collect()
        };
        let redis = |listen: &ListenAddress| listen.kind == ListenerKind::REDIS;
        assert_eq!(ports(1, redis), ["127.0.0.1:6379", "[::1]:6379"]);
        let core = |listen: &ListenAddress| listen.reach == ListenerReach::Core;
        assert_eq!(ports(1, core), ["127.0.0.1:12001", "[::1]:12001"]);
        assert_eq!(ports(0, |_| true).len(), 6);
        assert_eq!(config.client_addresses().len(), 8);
        assert!(config.is_client_address("0.0.0.0:12001".parse().unwrap()));
        assert!(!config.is_client_address("127.0.0.1:12002".parse().unwrap()));
    }

    #[test]
    fn the_redis_port_has_some_of_the_connections() {
        for (redis_port, count, is_possible) in [
            (Some(1), 1, true),
            (Some(1), 9, true),
            (Some(1), 0, false),
            (Some(1), 10, false),
            (None, 1, false),
        ] {
            let redis_connections_max = Some(count);
            let config = Config {
                redis_port,
                redis_connections_max,
                connections_max: 9,
                ..Config::default()
            };
            assert_eq!(config.check().is_ok(), is_possible, "{redis_port:?} {count}");
        }
    }

    #[test]
    fn the_redis_port_is_one_of_its_own() {
        let complaint = |port| {
            let config = Config {
                redis_port: Some(port),
                shard_ports: Some(12000),
                admin: Some("127.0.0.1:9000".parse().unwrap()),
                ..Config::default()
            };
            config.check().map_err(|error| error.to_string())
        };
        assert_eq!(complaint(6379), Ok(()));
        for (port, part) in [
            (0, "omit it"),
            (11211, "port for all protocols"),
            (12000, "shard ports"),
            (9000, "admin address"),
        ] {
            assert!(complaint(port).unwrap_err().contains(part), "{port}");
        }
    }
}
