//! A file of memory, mapped for the life of the process; and the descriptor of one that systemd has passed.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_shard::LastingMemory;
use ringlane_snapshot::{MEMORY_ALIGNMENT, MemoryTerms};

/// A file of memory that this process has to itself.
pub struct MemoryFile(pub File);

impl MemoryFile {
    /// Maps all of it, once. Returns the file, for [`empty`], and its bytes.
    pub fn map(self) -> io::Result<(File, &'static mut [u8])> {
        let bytes = self.0.metadata()?.len() as usize;
        // The kernel uses huge pages only where addresses are aligned like offsets.
        let alignment = MEMORY_ALIGNMENT.max(self.block_bytes()? as usize);
        let reserved = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let (access, shared) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_FIXED);
        let checked = |start: *mut libc::c_void| match start {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            start => Ok(start.cast::<u8>()),
        };
        // SAFETY: the first call reserves addresses that nothing uses, and the second replaces a part of them. They are
        // never unmapped, and any bytes are valid. Nobody else writes to the file or shortens it: only this user may
        // open it, and its directory's lock or systemd lets one process have it at a time.
        let memory = unsafe {
            let room = checked(libc::mmap(
                std::ptr::null_mut(),
                bytes + alignment,
                libc::PROT_NONE,
                reserved,
                -1,
                0,
            ))?;
            let start = room.add(room.align_offset(alignment)).cast();
            let start = checked(libc::mmap(start, bytes, access, shared, self.0.as_raw_fd(), 0))?;
            std::slice::from_raw_parts_mut(start, bytes)
        };
        Ok((self.0, memory))
    }

    /// What its length has to be a multiple of: on hugetlbfs the size of the pages.
    pub fn block_bytes(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstatfs(&self.0)?.f_bsize as u64)
    }
}

/// Gives all memory of a file back to the kernel. Its bytes must not be used afterwards, or the process gets SIGBUS.
pub fn empty(file: &File) {
    let _ = file.set_len(0);
}

/// Divides the bytes of a file into those of its header and the memory of each core. `None` if they are too few.
pub fn divide(
    mut bytes: &'static mut [u8],
    terms: &MemoryTerms,
) -> Option<(&'static mut [u8], Vec<LastingMemory>)> {
    (terms.file_bytes()? <= bytes.len() as u64).then_some(())?;
    let mut take = |length: usize| {
        let part = bytes.split_off_mut(..length.next_multiple_of(MEMORY_ALIGNMENT))?;
        Some(&mut part[..length])
    };
    let (header, [items, ledger]) = (take(MEMORY_ALIGNMENT)?, terms.region_bytes);
    let core = |_| {
        let ledger = take(ledger as usize)?;
        LastingMemory::new([take(items as usize)?.into(), ledger.into()])
    };
    Some((header, (0..terms.cores).map(core).collect::<Option<_>>()?))
}

/// The descriptor that systemd has passed to this process under `name`. Only the first call finds one.
pub fn passed_descriptor(name: &str) -> Option<File> {
    /// The first one that is passed.
    const FIRST: RawFd = 3;
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let number = |variable| std::env::var(variable).ok()?.parse::<u32>().ok();
    let (count, names) = (number("LISTEN_FDS")?, std::env::var("LISTEN_FDNAMES").ok()?);
    let place = names.split(':').take(count as usize).position(|it| it == name)?;
    if number("LISTEN_PID")? != std::process::id() || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return None;
    }
    // SAFETY: by systemd's protocol it is open and meant for this process, in which nothing else knows of it.
    Some(unsafe { File::from_raw_fd(FIRST + place as RawFd) })
}
