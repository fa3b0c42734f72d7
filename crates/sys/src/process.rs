//! Queries and tunes this process: CPU times, socket byte counts, core dumps, huge pages, the
//! descriptor table and the allocator.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use ringlane_io::Moved;
use ringlane_types::Memory;

/// CPU time that the process has used, in user mode and in the kernel.
pub fn cpu_times() -> (Duration, Duration) {
    // SAFETY: all-zero bytes are a valid rusage, and getrusage only writes into it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let span = |time: libc::timeval| {
        Duration::new(time.tv_sec.max(0) as u64, time.tv_usec.max(0) as u32 * 1000)
    };
    (span(usage.ru_utime), span(usage.ru_stime))
}

/// Asks the kernel to write no core dump of this process, which would hold its secrets.
pub fn forbid_core_dumps() {
    use rustix::process::{Resource, Rlimit, setrlimit};
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        log::warn!(kind = "start"; "cannot disable core dumps, which would hold secrets: {error}");
    }
}

/// CPU time used by the calling thread.
pub fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes into `time`.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec.max(0) as u64, time.tv_nsec as u32)
}

/// How often the calling thread has slept.
pub fn thread_sleeps() -> u64 {
    // SAFETY: all-zero bytes are a valid `rusage`, and the call only writes into it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
        usage
    };
    usage.ru_nvcsw as u64
}

/// Progress of a TCP connection: distinguishes a slow one from a stalled one while the kernel works
/// on a long receive or send. `None` for other sockets.
pub fn bytes_moved(socket: BorrowedFd<'_>) -> Option<Moved> {
    /// Offsets of `tcpi_bytes_acked` and `tcpi_bytes_received` in the kernel's `struct tcp_info`,
    /// which only grows at its end; the C library's definition stops before them.
    const ACKED: usize = 120;
    const RECEIVED: usize = 128;
    const END: usize = 136;
    let mut info = [0; END];
    let mut length = END as libc::socklen_t;
    // SAFETY: the descriptor is open, and the call writes no more than `length` bytes into `info`.
    let outcome = unsafe {
        let start = info.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, start, &mut length)
    };
    if outcome != 0 || (length as usize) < END {
        return None;
    }
    let number = |at: usize| u64::from_ne_bytes(info[at..at + 8].try_into().expect("8 bytes"));
    Some(Moved { acked: number(ACKED), received: number(RECEIVED) })
}

/// Asks the kernel to back a `range` of `memory` with huge pages where possible. Lookups
/// access it randomly, and each 4 KiB page would need a TLB entry.
pub(crate) fn prefer_huge_pages(memory: &Memory, range: std::ops::Range<usize>) {
    let start = memory.as_ptr().addr();
    let skip = (start + range.start).next_multiple_of(crate::host::page_bytes()) - start;
    let Some(bytes) = range.end.min(memory.len()).checked_sub(skip) else { return };
    // SAFETY: the range lies in `memory`, and this advice changes neither contents nor access. A
    // kernel that does not know it or does not want to says so, which changes nothing.
    unsafe {
        libc::madvise(memory.as_ptr().add(skip).cast_mut().cast(), bytes, libc::MADV_HUGEPAGE);
    }
}

/// Grows the kernel's descriptor table to `count` entries in advance, within the process's limit.
///
/// The table doubles when it is full, and in a multi-threaded process the kernel then waits until
/// no thread can be reading the old table. The cores that accepted the 257th and the 513th
/// connection each stalled for 10 to 50 ms.
pub fn reserve_descriptors(any: impl AsFd, count: u64) {
    let highest = i32::try_from(count.saturating_sub(1)).unwrap_or(i32::MAX);
    // Closed at once: the table does not shrink.
    drop(rustix::io::fcntl_dupfd_cloexec(any, highest));
}

/// Buffers of at least this size are mapped individually (`M_MMAP_THRESHOLD`).
#[cfg(target_env = "gnu")]
const LONG_BUFFER_BYTES: i32 = 1 << 20;
/// Free memory at the end of a heap that is not worth giving back.
#[cfg(target_env = "gnu")]
const FREE_BYTES_KEPT: i32 = 2 << 20;

/// Makes the allocator return each large buffer to the kernel as soon as it is freed.
///
/// By default the allocator does so only until the first large buffer is freed. Later ones are
/// placed among the small allocations, which fragment the gaps that they leave: while many clients
/// with long values came and went, the process held a quarter more memory than was in use.
pub fn keep_long_buffers_apart() {
    // SAFETY: both calls only set allocator parameters. If the allocator rejects them, it keeps its
    // defaults.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, LONG_BUFFER_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, FREE_BYTES_KEPT);
    }
}

/// Drops root privileges to the user `name` and that user's groups. Returns false, and changes
/// nothing, if the process runs as neither root nor that user.
///
/// # Errors
/// If there is no such user, or the kernel refuses.
pub fn become_user(name: &str) -> io::Result<bool> {
    let name = CString::new(name)?;
    let (mut entry, mut found) = (MaybeUninit::uninit(), std::ptr::null_mut());
    let mut strings = vec![0; 64 << 10];
    // SAFETY: the call writes only to `entry`, `strings` and `found`, which is null or points to the
    // initialised `entry`.
    let user = unsafe {
        let (capacity, bytes) = (strings.as_mut_ptr(), strings.len());
        libc::getpwnam_r(name.as_ptr(), entry.as_mut_ptr(), capacity, bytes, &mut found);
        found.as_ref().map(|user| (user.pw_uid, user.pw_gid))
    };
    let own = rustix::process::geteuid();
    if !own.is_root() {
        return Ok(user.is_some_and(|(uid, _)| uid == own.as_raw()));
    }
    let (uid, gid) = user.ok_or_else(|| io::Error::other("there is no such user"))?;
    // SAFETY: `name` is a C string. The C library applies each change to all threads.
    let has_failed = unsafe {
        libc::initgroups(name.as_ptr(), gid) != 0
            || libc::setgid(gid) != 0
            || libc::setuid(uid) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(true) }
}
