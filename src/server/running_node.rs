//! Finds the node that already runs with a configuration's ports and files, so that `ringlane check`
//! can judge the configuration for its restart.
//!
//! Everything comes from `/proc`. Rejected alternative: asking the ports, which may need TLS or a
//! login, or belong to a program that must not be sent anything.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use socket2::{Domain, SockAddr, Socket, Type};

use ringlane_config::Config;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// A Ringlane process, with what it holds.
pub(super) struct RunningNode {
    pub pid: u32,
    /// The configuration's addresses at which nothing else listens.
    addresses: Vec<SocketAddr>,
    /// The inodes of the files and directories that it has locked.
    locked: BTreeSet<u64>,
}

/// A listening TCP socket of any process.
struct Listening {
    address: SocketAddr,
    user: u32,
    inode: u64,
}

impl RunningNode {
    /// The node that holds most of what `config` needs. What other nodes hold remains a conflict.
    pub(super) fn find(config: &Config) -> Option<Self> {
        let listening = listening_sockets();
        let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
        let pids = fs::read_dir("/proc").ok()?.flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let nodes = pids.filter(|&pid| is_ringlane(pid)).map(|pid| Self {
            pid,
            addresses: held_addresses(pid, config, &listening),
            locked: locked_inodes(pid, &locks),
        });
        let counted = nodes.map(|node| (node.count_held(config), node));
        counted.filter(|(count, _)| *count > 0).max_by_key(|(count, _)| *count).map(|it| it.1)
    }

    /// Whether this node is all that keeps `address` from being bound.
    pub(super) fn holds_address(&self, address: SocketAddr) -> bool {
        self.addresses.contains(&address)
    }

    /// Whether this node has locked the file or directory, or a file in that directory.
    pub(super) fn holds_path(&self, path: &Path) -> bool {
        let is_locked = |facts: fs::Metadata| self.locked.contains(&facts.ino());
        let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
        path.metadata().is_ok_and(is_locked)
            || entries.any(|entry| entry.metadata().is_ok_and(|it| it.is_file() && is_locked(it)))
    }

    /// Whether this node listens on the unix socket.
    pub(super) fn holds_socket(&self, path: &Path) -> bool {
        let listener = || {
            let socket = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
            socket.set_nonblocking(true).ok()?;
            socket.connect(&SockAddr::unix(path).ok()?).ok()?;
            let peer = rustix::net::sockopt::socket_peercred(&socket).ok()?;
            u32::try_from(peer.pid.as_raw_nonzero().get()).ok()
        };
        listener() == Some(self.pid)
    }

    fn count_held(&self, config: &Config) -> usize {
        let paths = super::stored_data::directories(config).chain(&config.pid_file);
        let has_socket = config.unix_socket.as_ref().is_some_and(|it| self.holds_socket(&it.path));
        self.addresses.len() + paths.filter(|it| self.holds_path(it)).count() + has_socket as usize
    }
}

/// Whether another process has the name of the server, possibly with a version appended.
fn is_ringlane(pid: u32) -> bool {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    pid != std::process::id() && name.starts_with("ringlane") && !name.starts_with("ringlane-store")
}

/// The addresses of `config` that are in use, and only by this process.
fn held_addresses(pid: u32, config: &Config, listening: &[Listening]) -> Vec<SocketAddr> {
    let conflicts = |wanted: SocketAddr| {
        listening.iter().filter(move |Listening { address, .. }| {
            let ips = [address.ip(), wanted.ip()];
            (address.port(), address.is_ipv4()) == (wanted.port(), wanted.is_ipv4())
                && (ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified))
        })
    };
    let clients = config.client_addresses();
    let others = config.admin.into_iter().chain(config.cluster.as_ref().map(|it| it.listen));
    let mut taken = Vec::from_iter(clients.iter().copied().chain(others));
    taken.retain(|&address| conflicts(address).next().is_some());
    if taken.is_empty() {
        return taken;
    }
    if let Some(inodes) = socket_inodes(pid) {
        taken.retain(|&address| conflicts(address).all(|it| inodes.contains(&it.inode)));
        return taken;
    }
    // A node with secrets shows its descriptors only to root. The owner of a socket is then the
    // best evidence, together with SO_REUSEPORT, which a node sets on each port for clients.
    let user = user_of(pid);
    let is_other_user = user != Some(rustix::process::geteuid().as_raw());
    taken.retain(|&address| {
        conflicts(address).all(|it| Some(it.user) == user)
            && (is_other_user || !clients.contains(&address) || is_shared(address))
    });
    if taken.iter().any(|it| clients.contains(it)) { taken } else { Vec::new() }
}

/// Whether the listeners at `address` have SO_REUSEPORT. A socket that is only bound gets no client.
fn is_shared(address: SocketAddr) -> bool {
    Socket::new(Domain::for_address(address), Type::STREAM, None).is_ok_and(|socket| {
        let is_set = socket.set_reuse_address(true).and_then(|()| socket.set_reuse_port(true));
        let is_set = is_set.is_ok() && (address.is_ipv4() || socket.set_only_v6(true).is_ok());
        is_set && socket.bind(&address.into()).is_ok()
    })
}

/// The effective user of a process.
fn user_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    users.split_whitespace().nth(1)?.parse().ok()
}

/// The inodes of the sockets of a process; `None` if its descriptors are hidden.
fn socket_inodes(pid: u32) -> Option<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten() {
        match fs::read_link(entry.path()) {
            Ok(target) => inodes.extend(socket_inode(&target)),
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return None,
            // The descriptor has been closed meanwhile.
            Err(_) => {}
        }
    }
    Some(inodes)
}

fn socket_inode(target: &Path) -> Option<u64> {
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

/// Parses lines such as `1: FLOCK ADVISORY WRITE 4711 08:01:1234 0 EOF`. The device is not compared,
/// because `stat` reports another one on btrfs and overlayfs.
fn locked_inodes(pid: u32, locks: &str) -> BTreeSet<u64> {
    let inode = |line: &str| {
        let mut fields = line.split_whitespace().skip(4);
        fields.next().filter(|holder| holder.parse() == Ok(pid))?;
        fields.next()?.rsplit(':').next()?.parse().ok()
    };
    locks.lines().filter_map(inode).collect()
}

fn listening_sockets() -> Vec<Listening> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    // After its heading, a table lists the listening sockets, and then every connection of the host.
    let rows = tables.map(|table| BufReader::new(table).lines().skip(1));
    rows.flat_map(|rows| rows.map_while(|row| parse_listening(&row.ok()?))).collect()
}

/// Parses a line of `/proc/net/tcp`, whose addresses are 32-bit words in the host's byte order.
fn parse_listening(line: &str) -> Option<Listening> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [_, local, _, LISTENING, _, _, _, user, _, inode, ..] = fields[..] else { return None };
    let (ip, port) = local.split_once(':')?;
    let word = |at| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    let address = SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?);
    Some(Listening { address, user: user.parse().ok()?, inode: inode.parse().ok()? })
}
