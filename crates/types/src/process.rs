//! What the operating system reports about this process and its sockets.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Facts about the process.
#[derive(Clone, Debug, Default)]
pub struct ProcessStats {
    /// Process id.
    pub pid: u32,
    /// Time since startup.
    pub uptime: Duration,
    /// CPU time in user mode.
    pub user: Duration,
    /// CPU time in the kernel.
    pub system: Duration,
    /// The process's memory usage, if the kernel reports it.
    pub resident: Option<Resident>,
    /// Size of the stored data that is set aside. Only the admin port reports it.
    pub set_aside_bytes: u64,
    /// The physical memory of the host.
    pub system_bytes: u64,
    /// The path of the settings file.
    pub settings_file: Option<String>,
}

/// An address in memcached's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionAddress {
    /// TCP over IPv4 or IPv6.
    Tcp(SocketAddr),
    /// A unix domain socket.
    Unix(PathBuf),
}

impl ConnectionAddress {
    /// The TCP address; `None` for a unix socket.
    pub fn tcp(&self) -> Option<SocketAddr> {
        if let Self::Tcp(address) = self { Some(*address) } else { None }
    }
}

impl fmt::Display for ConnectionAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectionAddress::Tcp(SocketAddr::V4(address)) => write!(f, "tcp:{address}"),
            ConnectionAddress::Tcp(SocketAddr::V6(address)) => {
                write!(f, "tcp6:[{}]:{}", address.ip(), address.port())
            }
            ConnectionAddress::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The memory of the process as the kernel counts it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resident {
    /// In RAM.
    pub bytes: u64,
    /// The peak in RAM.
    pub peak_bytes: u64,
    /// In swap.
    pub swapped_bytes: u64,
}
