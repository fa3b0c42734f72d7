//! Chooses between io_uring and epoll, and opens a core's back end.

use std::io;

use io_uring::{IoUring, Probe, opcode};
use rustix::io::Errno;

use super::node::Node;
use ringlane_config::size::Size;
use ringlane_config::{Config, IoBackEnd};
use ringlane_sys::host;
use ringlane_sys::net::Net;
use ringlane_sys::net_poll::NetPoll;
use ringlane_sys::net_ring::{NetRing, NetRingConfig};

/// Submission queue entries of a net ring.
const NET_RING_ENTRIES: u32 = 1024;
/// Lockable memory in bytes that glommio requires.
pub const MEMLOCK_BYTES_MIN: u64 = 512 << 10;

/// Replaces `--io auto` by the back end that the process can use. Returns a line for the log if
/// that is epoll.
pub(super) fn choose(config: &mut Config) -> Option<String> {
    if config.io != IoBackEnd::Auto {
        return None;
    }
    let obstacle = uring_obstacle(config);
    config.io = if obstacle.is_some() { IoBackEnd::Epoll } else { IoBackEnd::Uring };
    obstacle.map(|obstacle| format!("using epoll, because {obstacle}"))
}

/// Opens the back end of the thread of `core`.
pub(super) fn open(node: &Node, core: usize) -> io::Result<Net> {
    let sizes = NetRingConfig {
        entries: NET_RING_ENTRIES,
        buffer_count: node.config.queues.receive_buffers,
        buffer_bytes: node.config.queues.receive_buffer_bytes,
    };
    Ok(match node.config.io {
        IoBackEnd::Epoll => Net::Poll(NetPoll::new(sizes, node.doorbells.clone(), core)?),
        IoBackEnd::Auto | IoBackEnd::Uring => {
            Net::Ring(NetRing::new(sizes, node.doorbells[core].eventfd().try_clone_to_owned()?)?)
        }
    })
}

/// The memory that the rings of `cores` lock on a kernel that counts them, as 6.18 and 6.19 do.
fn ring_bytes(cores: usize, page_bytes: u64) -> u64 {
    /// A net ring's queues and buffer descriptors, and the buffers of glommio's three rings.
    const CORE_BYTES: u64 = (64 + 68 + 16 + 3 * 64) << 10;
    /// Each of a core's four rings has two mappings of whole pages, and so have the descriptors.
    const CORE_PAGES: u64 = 4 * 2 + 1;
    MEMLOCK_BYTES_MIN.max(cores as u64 * (CORE_BYTES + CORE_PAGES * page_bytes))
}

/// The memory that the process may lock besides its items.
pub(super) fn locked_bytes(config: &Config) -> u64 {
    match config.io {
        // Locked items begin and end within pages.
        IoBackEnd::Epoll => MEMLOCK_BYTES_MIN,
        _ => ring_bytes(config.core_count(), host::page_bytes() as u64),
    }
}

/// Why the cores cannot use io_uring, with the remedy. Raises the limit on locked memory.
pub(super) fn uring_obstacle(config: &Config) -> Option<String> {
    // The limit covers the rings of all processes of the user, so take all that is permitted.
    let allowed = host::raise_memlock_limit_fully();
    let kernel = host::kernel_release();
    match IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(8) {
        Ok(ring) => missing_operation(&ring).map_or_else(
            || memlock_obstacle(config, allowed),
            |name| {
                Some(format!(
                    "io_uring of kernel {kernel} lacks the operation {name}: use Linux 6.1 or newer"
                ))
            },
        ),
        Err(error) => Some(ring_refusal(&error, &kernel, &Restrictions::read())),
    }
}

/// Whether the rings of all cores exceed `allowed` bytes of locked memory. Only some kernels count
/// rings, so a limit that may be too low is tried.
fn memlock_obstacle(config: &Config, allowed: u64) -> Option<String> {
    let needed = locked_bytes(config);
    let counts_rings = || {
        let entries = (allowed / 64 + 1).next_power_of_two().min(32_768) as u32;
        let rings = (0..=allowed / (64 * u64::from(entries))).map(|_| IoUring::new(entries));
        rings.collect::<io::Result<Vec<_>>>().is_err()
    };
    (allowed < MEMLOCK_BYTES_MIN || allowed < needed && counts_rings()).then(|| {
        format!(
            "only {} of memory may be locked but io_uring needs {}: run `ulimit -l {}` or set \
             LimitMEMLOCK=infinity in the systemd unit",
            Size(allowed),
            Size(needed),
            needed >> 10
        )
    })
}

fn missing_operation(ring: &IoUring) -> Option<&'static str> {
    let mut probe = Probe::new();
    if ring.submitter().register_probe(&mut probe).is_err() {
        return Some("PROBE");
    }
    let needed = [
        ("ACCEPT", opcode::AcceptMulti::CODE),
        ("RECV", opcode::RecvMulti::CODE),
        ("SEND", opcode::Send::CODE),
        ("SENDMSG", opcode::SendMsg::CODE),
        ("READ", opcode::Read::CODE),
        ("ASYNC_CANCEL", opcode::AsyncCancel::CODE),
        ("CLOSE", opcode::Close::CODE),
        ("TIMEOUT", opcode::Timeout::CODE),
        ("MSG_RING", opcode::MsgRingData::CODE),
    ];
    needed.into_iter().find(|&(_, code)| !probe.is_supported(code)).map(|(name, _)| name)
}

/// What may deny io_uring to this process.
#[derive(Debug, Default)]
struct Restrictions {
    /// `kernel.io_uring_disabled`: 0 allows all processes, 1 only privileged ones, 2 none.
    disabled: Option<u8>,
    /// Whether a seccomp filter is in force.
    filtered: bool,
}

impl Restrictions {
    fn read() -> Self {
        let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok();
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Self {
            disabled: disabled.and_then(|text| text.trim().parse().ok()),
            filtered: status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"])),
        }
    }
}

fn ring_refusal(error: &io::Error, kernel: &str, restrictions: &Restrictions) -> String {
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::NOSYS) if restrictions.filtered => "io_uring is hidden by a seccomp filter: \
             allow io_uring_setup, io_uring_enter and io_uring_register in the container's profile"
            .into(),
        Some(Errno::NOSYS) => {
            format!("kernel {kernel} has no io_uring: use Linux 6.1 or newer with CONFIG_IO_URING")
        }
        Some(Errno::INVAL) => {
            format!("io_uring of kernel {kernel} lacks DEFER_TASKRUN: use Linux 6.1 or newer")
        }
        Some(Errno::PERM | Errno::ACCESS) => match restrictions.disabled {
            Some(2) => {
                "io_uring is disabled on this host: run `sysctl kernel.io_uring_disabled=0`".into()
            }
            Some(1) => "io_uring is reserved for privileged processes on this host: run `sysctl \
                 kernel.io_uring_disabled=0` or add the user to the group of \
                 kernel.io_uring_group"
                .into(),
            _ if restrictions.filtered => "io_uring is forbidden by a seccomp filter: allow \
                 io_uring_setup, io_uring_enter and io_uring_register in the container's profile"
                .into(),
            _ => "io_uring is forbidden to this process: allow it in the host's security module \
                 (SELinux, AppArmor)"
                .into(),
        },
        Some(Errno::NOMEM) => format!(
            "kernel {kernel} has no memory for io_uring: raise the locked memory limit, for \
             example with `ulimit -l unlimited`"
        ),
        Some(Errno::MFILE | Errno::NFILE) => {
            "no file descriptor is left for io_uring: raise the open file limit with `ulimit -n`"
                .into()
        }
        _ => format!(
            "io_uring cannot be set up on kernel {kernel} ({error}): use Linux 6.1 or newer"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_limit_on_locked_memory_suffices_for_twenty_cores() {
        assert!(ring_bytes(20, 4096) <= 8 << 20);
    }

    fn refusal(errno: Errno, restrictions: Restrictions) -> String {
        ring_refusal(&io::Error::from_raw_os_error(errno.raw_os_error()), "5.15.0", &restrictions)
    }

    #[test]
    fn each_way_to_lack_io_uring_has_its_own_fix() {
        let free = Restrictions::default;
        assert!(refusal(Errno::NOSYS, free()).contains("kernel 5.15.0 has no io_uring"));
        assert!(refusal(Errno::INVAL, free()).contains("6.1 or newer"));
        let filtered = || Restrictions { filtered: true, ..free() };
        assert!(refusal(Errno::PERM, filtered()).contains("seccomp"));
        assert!(refusal(Errno::NOSYS, filtered()).contains("seccomp"));
        let disabled = |value| Restrictions { disabled: Some(value), filtered: true };
        assert!(refusal(Errno::PERM, disabled(2)).contains("sysctl kernel.io_uring_disabled=0"));
        assert!(refusal(Errno::PERM, disabled(1)).contains("io_uring_group"));
        assert!(refusal(Errno::PERM, free()).contains("SELinux"));
        assert!(refusal(Errno::NOMEM, free()).contains("ulimit -l"));
    }
}
