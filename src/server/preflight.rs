//! Checks before startup that the host meets the configuration's requirements.
//!
//! Each check tries the operation itself, such as setting up an io_uring or binding a port, rather
//! than comparing version numbers. A failed check reports a [`Problem`], one sentence with the
//! cause and the fix. All problems are collected, so that one run lists everything to fix.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, io};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use super::back_end;
pub use super::back_end::MEMLOCK_BYTES_MIN;
use super::listener::unix_socket::{Occupant, occupant};
use super::owned_path::pid_file::{self, PidFileError};
use super::running_node::RunningNode;
use ringlane_config::describe::ranges;
pub use ringlane_config::descriptors::{files_besides_connections, files_needed};
use ringlane_config::size::Size;
use ringlane_config::{Config, IoBackEnd, ShardLayout, UnixSocket};
use ringlane_sys::host::{self, HostFacts};

/// Longest path of a unix socket in bytes: the kernel's 108 less the terminating NUL.
const UNIX_PATH_BYTES_MAX: usize = 107;
/// Longest total wait at startup for addresses, unix socket and pid file of a previous process. A
/// stopping node releases its pid file last, and the kernel destroys rings only after their process
/// has ended; until then they hold its sockets.
const TAKEN_MAX: Duration = Duration::from_secs(2);
/// Interval between attempts.
const TAKEN_STEP: Duration = Duration::from_millis(20);

/// A reason why the server cannot start: one sentence with the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem(String);

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Finds everything on this host that prevents `config` from running, and raises the soft limits of
/// open files and locked memory as needed. Empty if the server can start.
pub fn run(config: &Config, host: &HostFacts) -> Vec<Problem> {
    run_beside(config, host, None)
}

/// Like [`run`], but what the `running` node holds counts as free.
pub(super) fn run_beside(
    config: &Config,
    host: &HostFacts,
    running: Option<&RunningNode>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    if config.io == IoBackEnd::Uring {
        problems.extend(back_end::uring_obstacle(config).map(Problem));
    }
    problems.extend(memlock(config));
    problems.extend(files(config));
    problems.extend(cpus(config, host));
    problems.extend(memory(config, host).or_else(|| address_space(config)));
    let until = Instant::now() + TAKEN_MAX;
    problems.extend(addresses(config, running, until));
    let socket = config.unix_socket.as_ref();
    let socket = socket.filter(|it| !running.is_some_and(|node| node.holds_socket(&it.path)));
    problems.extend(socket.and_then(|socket| unix_socket(socket, until)));
    let path = config.pid_file.as_deref();
    let path = path.filter(|it| !running.is_some_and(|node| it.is_file() && node.holds_path(it)));
    problems.extend(path.and_then(|path| pid_file(path, until)));
    problems
}

/// Raises the limits of open files and locked memory, as far as this process may.
pub(super) fn raise_limits(config: &Config) {
    host::raise_file_limit(files_needed(config));
    let items = if config.lock_memory { config.memory_bytes } else { 0 };
    host::raise_memlock_limit((back_end::locked_bytes(config) + items).next_multiple_of(1 << 20));
}

fn memlock(config: &Config) -> Option<Problem> {
    let with_items =
        (back_end::locked_bytes(config) + config.memory_bytes).next_multiple_of(1 << 20);
    if config.lock_memory && !host::may_lock_any_memory() {
        let allowed = host::raise_memlock_limit(with_items);
        if allowed < with_items {
            return Some(Problem(format!(
                "only {} of memory may be locked but --lock-memory needs {}: run `ulimit -l \
                 unlimited`, set LimitMEMLOCK=infinity in the systemd unit, or omit --lock-memory",
                Size(allowed),
                Size(with_items)
            )));
        }
    }
    None
}

fn files(config: &Config) -> Option<Problem> {
    let needed = files_needed(config);
    let allowed = host::raise_file_limit(needed);
    (allowed < needed).then(|| {
        Problem(format!(
            "{needed} open files are needed for --max-connections {} but the limit is {allowed}: run \
             `ulimit -n {needed}`, set LimitNOFILE={needed} in the systemd unit, or lower \
             --max-connections",
            config.connections_max
        ))
    })
}

fn cpus(config: &Config, host: &HostFacts) -> Option<Problem> {
    let outside = config.cpus.iter().find(|cpu| !host.allowed_cpus.contains(cpu))?;
    Some(Problem(format!(
        "CPU {outside} is not among the CPUs that this process may use ({}): list only those in \
         --cpus",
        ranges(&host.allowed_cpus)
    )))
}

fn memory(config: &Config, host: &HostFacts) -> Option<Problem> {
    let owner = if host.memory_is_limited { "control group allows" } else { "host has" };
    let mebibytes = Size(host.memory_bytes >> 20 << 20);
    let limits =
        [(Some(config.memory_bytes), "--memory"), (config.memory_bytes_max, "--memory-max")];
    limits.into_iter().find_map(|(bytes, flag)| {
        let bytes = Size(bytes.filter(|&bytes| bytes > host.memory_bytes)?);
        Some(Problem(format!(
            "{bytes} of memory exceeds the {mebibytes} that the {owner}: lower {flag}"
        )))
    })
}

/// Briefly reserves all of the memory without touching it: an address space limit or strict
/// overcommit accounting would otherwise crash a starting core.
fn address_space(config: &Config) -> Option<Problem> {
    let bytes = config.memory_bytes_max.unwrap_or(config.memory_bytes);
    let flag = if config.memory_bytes_max.is_some() { "--memory-max" } else { "--memory" };
    // Every other layout can do without its overdraft.
    let has_overdraft = config.warm.is_some() && config.mode().leads_all_keys();
    (!can_reserve(config, ShardLayout { is_pooled: false, has_overdraft })).then(|| {
        Problem(format!(
            "{} of memory cannot be allocated on this host: run `ulimit -v unlimited`, set \
             vm.overcommit_memory to 0, or lower {flag}",
            Size(bytes)
        ))
    })
}

/// Whether the kernel grants the addresses for all shards in this `layout`.
pub(super) fn can_reserve(config: &Config, layout: ShardLayout) -> bool {
    let bytes = config.shard_capacity_bytes(layout) * config.core_count() as u64;
    let mut reservation = Vec::<u8>::new();
    let is_granted =
        usize::try_from(bytes).is_ok_and(|it| reservation.try_reserve_exact(it).is_ok());
    // The compiler may remove an allocation that nothing uses.
    std::hint::black_box(reservation);
    is_granted
}

/// Briefly binds every address, without SO_REUSEPORT, so that a second Ringlane is noticed instead
/// of sharing the first one's connections. Waits for addresses in use, all together until `until`.
fn addresses(config: &Config, running: Option<&RunningNode>, until: Instant) -> Vec<Problem> {
    let clients = config.client_addresses().into_iter().chain(config.admin);
    let clients = clients.map(|address| (address, Type::STREAM));
    let cluster = config.cluster.iter().flat_map(|cluster| {
        [Type::STREAM, Type::DGRAM].map(|transport| (cluster.listen, transport))
    });
    let mut problems: Vec<Problem> = clients
        .chain(cluster)
        .filter_map(|(address, transport)| {
            let outcome = match running.is_some_and(|node| node.holds_address(address)) {
                // The node may listen on all addresses, and this one may not be the host's.
                true => bind(SocketAddr::new(address.ip(), 0), transport),
                false => bind_when_free(address, transport, until),
            };
            bind_problem(address, &outcome)
        })
        .collect();
    // TCP and UDP report the same.
    problems.dedup();
    problems
}

fn bind_when_free(address: SocketAddr, transport: Type, until: Instant) -> io::Result<()> {
    let is_taken = |outcome: &io::Result<()>| {
        outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    when_free(|| bind(address, transport), is_taken, until)
}

/// Repeats `look` while its result `is_taken`, at most until `until`. Returns the last result.
fn when_free<T>(look: impl Fn() -> T, is_taken: impl Fn(&T) -> bool, until: Instant) -> T {
    loop {
        let found = look();
        if !is_taken(&found) || Instant::now() >= until {
            return found;
        }
        std::thread::sleep(TAKEN_STEP);
    }
}

fn bind(address: SocketAddr, transport: Type) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), transport, None)?;
    if transport == Type::STREAM {
        socket.set_reuse_address(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Binding suffices to notice another listener. Listening too would briefly accept clients that
    // wait for the server to start, and then reset them.
    socket.bind(&address.into())
}

fn bind_problem(address: SocketAddr, outcome: &io::Result<()>) -> Option<Problem> {
    let error = outcome.as_ref().err()?;
    let port = address.port();
    Some(Problem(match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::ADDRINUSE) => format!(
            "{address} is already in use: stop the program that listens there or use another port \
             than {port}"
        ),
        Some(Errno::ADDRNOTAVAIL) => format!(
            "{} is not an address of this host: use one that `ip address` shows",
            address.ip()
        ),
        Some(Errno::ACCESS | Errno::PERM) => format!(
            "port {port} is reserved for privileged processes: use one from 1024 or grant \
             CAP_NET_BIND_SERVICE"
        ),
        Some(Errno::AFNOSUPPORT) => {
            let family = match address.ip() {
                IpAddr::V4(_) => "IPv4",
                IpAddr::V6(_) => "IPv6",
            };
            format!("{address} cannot be used since this host has no {family}: use another")
        }
        _ => format!("cannot listen on {address} ({error}): use another"),
    }))
}

/// The directory that contains `path`; `None` if `path` names no file.
fn directory_of(path: &Path) -> Option<&Path> {
    let parent = path.parent()?;
    Some(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })
}

/// Checks that the process id can be written to `path`, without writing it.
fn pid_file(path: &Path, until: Instant) -> Option<Problem> {
    let shown = path.display();
    let directory = directory_of(path)?;
    if !directory.is_dir() {
        let directory = directory.display();
        return Some(Problem(format!(
            "the directory of the pid file {shown} does not exist: create {directory}"
        )));
    }
    let checked = when_free(
        || pid_file::check(path),
        |outcome| matches!(outcome, Err(PidFileError::Held(..))),
        until,
    );
    checked.err().map(|error| Problem(error.to_string()))
}

fn unix_socket(socket: &UnixSocket, until: Instant) -> Option<Problem> {
    let path = &socket.path;
    let shown = path.display();
    let bytes = path.as_os_str().len();
    if bytes > UNIX_PATH_BYTES_MAX {
        return Some(Problem(format!(
            "the unix socket path {shown} has {bytes} bytes: use one of at most \
             {UNIX_PATH_BYTES_MAX}"
        )));
    }
    let Some(directory) = directory_of(path) else {
        return Some(Problem(format!("{shown} cannot be a unix socket: name a file")));
    };
    if !directory.is_dir() {
        return Some(Problem(format!(
            "the directory of the unix socket {shown} does not exist: create {}",
            directory.display()
        )));
    }
    match when_free(|| occupant(path), |&occupant| occupant == Occupant::Living, until) {
        // A socket file without a listener is left over from an earlier run and gets replaced.
        Occupant::Nobody | Occupant::Stale => {
            let is_writable = access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok();
            (!is_writable).then(|| {
                Problem(format!(
                    "the unix socket {shown} cannot be created by this user: allow it to write to {} \
                     or use another directory",
                    directory.display()
                ))
            })
        }
        Occupant::NoSocket => Some(Problem(format!(
            "{shown} exists and is not a socket: remove it or use another path"
        ))),
        Occupant::Living => Some(Problem(format!(
            "the unix socket {shown} is already in use: stop the program that listens there or use \
             another path"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, TcpListener};

    fn facts() -> HostFacts {
        HostFacts {
            allowed_cpus: vec![0, 1, 2, 5],
            cpu_quota_millis: None,
            memory_bytes: 8 << 30,
            counts_addresses: false,
            memory_is_limited: false,
            files_max: 1 << 20,
            memlock_bytes_max: 8 << 20,
            kernel: "5.15.0".into(),
        }
    }

    #[test]
    fn a_pid_file_needs_a_directory_and_to_be_a_file() {
        let reported = |path: &str| {
            pid_file(Path::new(path), Instant::now()).map(|problem| problem.to_string())
        };
        let directory = std::env::temp_dir();
        let shown = directory.display();
        let missing = format!("{shown}/nowhere/x.pid");
        let said = format!(
            "the directory of the pid file {missing} does not exist: create {shown}/nowhere"
        );
        assert_eq!(reported(&missing), Some(said));
        let said = format!("the pid file {shown} exists and is not a file: name a file");
        assert_eq!(reported(&shown.to_string()), Some(said));
        assert_eq!(reported(&format!("{shown}/ringlane-not-there.pid")), None);
    }

    #[test]
    fn a_cpu_that_is_not_allowed_is_named_with_those_that_are() {
        let config = Config { cpus: vec![1, 4], ..Config::default() };
        let text = cpus(&config, &facts()).expect("CPU 4 is not allowed").to_string();
        assert!(text.contains("CPU 4") && text.contains("0-2,5"), "{text}");
        assert_eq!(cpus(&Config { cpus: vec![5, 0], ..config }, &facts()), None);
    }

    #[test]
    fn more_memory_than_the_host_has_is_refused() {
        let config = Config { memory_bytes: 9 << 30, ..Config::default() };
        let text = memory(&config, &facts()).expect("too much").to_string();
        assert!(text.contains("9GiB") && text.contains("8GiB"), "{text}");
        assert_eq!(memory(&Config { memory_bytes: 8 << 30, ..config }, &facts()), None);
    }

    #[test]
    fn a_taken_port_is_noticed_even_if_its_owner_would_share_it() {
        let owner = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        owner.set_reuse_port(true).expect("SO_REUSEPORT");
        owner.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a free port");
        owner.listen(1).expect("to listen");
        let address = owner.local_addr().ok().and_then(|a| a.as_socket()).expect("its address");
        let text =
            bind_problem(address, &bind(address, Type::STREAM)).expect("it is taken").to_string();
        assert!(text.contains(&address.to_string()) && text.contains("already in use"), "{text}");
        drop(owner);
        assert_eq!(
            bind_problem(address, &bind(address, Type::STREAM)),
            None,
            "and free afterwards"
        );
    }

    #[test]
    fn an_address_that_becomes_free_is_waited_for() {
        let former = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = former.local_addr().expect("its address");
        let closer = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(former);
        });
        let until = Instant::now() + Duration::from_secs(30);
        bind_when_free(address, Type::STREAM, until).expect("it was given back");
        assert!(Instant::now() < until);
        closer.join().expect("it only sleeps");
    }

    #[test]
    fn an_address_of_another_host_is_refused() {
        let address: SocketAddr = "203.0.113.7:11311".parse().expect("an address");
        let text =
            bind_problem(address, &bind(address, Type::STREAM)).expect("not ours").to_string();
        assert!(text.contains("203.0.113.7 is not an address of this host"), "{text}");
    }

    #[test]
    fn shard_ports_and_the_admin_address_are_probed_too() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = taken.local_addr().expect("its address");
        let config = Config { listen: vec![], admin: Some(address), ..Config::default() };
        assert_eq!(addresses(&config, None, Instant::now()).len(), 1);
        let config = Config {
            listen: vec![address.ip()],
            port: 1,
            shard_ports: Some(address.port()),
            ..Config::default()
        };
        let found = addresses(&config, None, Instant::now());
        assert!(found.iter().any(|p| p.to_string().contains(&address.to_string())), "{found:?}");
    }

    #[test]
    fn a_unix_socket_needs_a_directory_and_no_other_file_in_its_place() {
        let at = |path: &str| {
            unix_socket(&UnixSocket { path: path.into(), mode: 0o700 }, Instant::now())
        };
        assert!(at("/nowhere/r.sock").is_some_and(|p| p.to_string().contains("create /nowhere")));
        assert!(at("/proc/self/status").is_some_and(|p| p.to_string().contains("not a socket")));
        let long = format!("/tmp/{}", "x".repeat(103));
        assert!(at(&long).is_some_and(|p| p.to_string().contains("108 bytes")));
        assert_eq!(at("/tmp/ringlane-no-such.sock"), None);
    }

    #[test]
    fn every_connection_has_a_file() {
        let config = Config { connections_max: 5000, ..Config::default() };
        assert!(files_needed(&config) > 5000);
    }
}
