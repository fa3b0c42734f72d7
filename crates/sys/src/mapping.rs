//! Maps the memory file for warm restarts, and receives its descriptor from systemd.

#![allow(unsafe_code)]

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_shard::{PersistentMemory, Region};
use ringlane_snapshot::{MEMORY_ALIGNMENT, MEMORY_HEADER_BYTES_MAX, MemoryTerms};

/// A memory file that only this process uses. Its descriptor stays private, because truncating a
/// mapped file makes the next access raise SIGBUS.
pub struct MemoryFile(File);

/// A file that is mapped. Its regions share it, so it cannot shrink under them.
#[derive(Clone)]
pub struct MappedFile(Arc<Mapping>);

struct Mapping {
    file: File,
    is_discarded: AtomicBool,
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if *self.is_discarded.get_mut() {
            let _ = self.file.set_len(0);
        }
    }
}

impl AsRawFd for MappedFile {
    /// The descriptor, for systemd's store. It must not be used to change the file.
    fn as_raw_fd(&self) -> RawFd {
        self.0.file.as_raw_fd()
    }
}

impl MappedFile {
    /// The file's metadata.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.file.metadata()
    }

    /// Empties the file as soon as all of its regions and other handles are dropped.
    pub fn discard(self) {
        self.0.is_discarded.store(true, Ordering::Relaxed);
    }
}

impl MemoryFile {
    /// Opens the file at `path`, in a directory that this process has locked.
    pub fn open(path: &Path) -> io::Result<Self> {
        options().open(path).map(Self)
    }

    /// Creates a file of at least this length at `path`, in a directory that this process has locked.
    pub fn create(path: &Path, bytes: u64) -> io::Result<Self> {
        Self(options().create_new(true).open(path)?).with_length(bytes)
    }

    /// Creates a file of at least this length that is in no directory.
    pub fn create_anonymous(name: &str, bytes: u64) -> io::Result<Self> {
        let descriptor = rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC)?;
        Self(descriptor.into()).with_length(bytes)
    }

    fn with_length(self, bytes: u64) -> io::Result<Self> {
        self.0.set_len(bytes.next_multiple_of(self.block_bytes()?))?;
        Ok(self)
    }

    /// The file's metadata.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Empties the file, which gives its memory back to the kernel.
    pub fn discard(self) {
        let _ = self.0.set_len(0);
    }

    /// Maps the whole file.
    ///
    /// # Safety
    /// While the region lives, nothing may map, write or truncate the file through another
    /// descriptor, such as a second [`Self::open`] of its path.
    pub unsafe fn map(self) -> io::Result<(MappedFile, Region)> {
        let bytes = self.0.metadata()?.len() as usize;
        // The kernel uses huge pages only where addresses are aligned like offsets.
        let alignment = MEMORY_ALIGNMENT.max(self.block_bytes()? as usize);
        let file = MappedFile(Arc::new(Mapping { file: self.0, is_discarded: false.into() }));
        let reserved = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let (access, shared) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_FIXED);
        let checked = |start: *mut libc::c_void| match start {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            start => Ok(start.cast::<u8>()),
        };
        // SAFETY: the first call reserves unused addresses, and the second replaces a part of them.
        // They are never unmapped, and any bytes are valid. The caller rules out access through
        // other descriptors. This one truncates the file only after the region has dropped its
        // reference to the mapping.
        let memory = unsafe {
            let capacity = checked(libc::mmap(
                std::ptr::null_mut(),
                bytes + alignment,
                libc::PROT_NONE,
                reserved,
                -1,
                0,
            ))?;
            let start = capacity.add(capacity.align_offset(alignment)).cast();
            let start = checked(libc::mmap(start, bytes, access, shared, file.as_raw_fd(), 0))?;
            let bytes = NonNull::slice_from_raw_parts(NonNull::new_unchecked(start), bytes);
            Region::new(bytes, file.0.clone())
        };
        Ok((file, memory))
    }

    /// The block size, of which the file's length must be a multiple: on hugetlbfs, the page size.
    fn block_bytes(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstatfs(&self.0)?.f_bsize as u64)
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options
}

/// Splits a mapped file into its header and the memory of each core. `None` if it is too short.
pub fn divide(mut bytes: Region, terms: &MemoryTerms) -> Option<(Region, Vec<PersistentMemory>)> {
    (terms.file_bytes()? <= bytes.len() as u64).then_some(())?;
    let mut take = |length: usize| {
        bytes.split_front(length.next_multiple_of(MEMORY_ALIGNMENT))?.split_front(length)
    };
    let (mut front, [items, ledger]) = (take(MEMORY_ALIGNMENT)?, terms.region_bytes);
    let core = |_| {
        let ledger = take(ledger as usize)?;
        PersistentMemory::new([take(items as usize)?, ledger])
    };
    let mut cores: Vec<_> = (0..terms.cores).map(core).collect::<Option<_>>()?;
    let header = front.split_front(MEMORY_HEADER_BYTES_MAX)?;
    // The first core stores the checkpoint of the replicated log.
    cores.first_mut()?.set_annex(front);
    Some((header, cores))
}

/// The descriptor that systemd has passed to this process under `name`. Only the first call finds one.
pub fn passed_descriptor(name: &str) -> Option<MemoryFile> {
    /// The first descriptor that systemd passes.
    const FIRST: RawFd = 3;
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let number = |variable| std::env::var(variable).ok()?.parse::<u32>().ok();
    let (count, names) = (number("LISTEN_FDS")?, std::env::var("LISTEN_FDNAMES").ok()?);
    let place = names.split(':').take(count as usize).position(|it| it == name)?;
    if number("LISTEN_PID")? != std::process::id() || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return None;
    }
    // SAFETY: by systemd's protocol the descriptor is open and meant for this process, in which
    // nothing else knows of it.
    Some(MemoryFile(unsafe { File::from_raw_fd(FIRST + place as RawFd) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discarded_file_is_emptied_only_after_its_last_region() {
        let file = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC);
        let file = File::from(file.expect("a file"));
        file.set_len(8192).expect("room");
        // SAFETY: the test only reads the length through its other descriptor.
        let mapped = unsafe { MemoryFile(file.try_clone().unwrap()).map() };
        let (mapped, mut region) = mapped.expect("a mapping");
        mapped.discard();
        region[8191] = 1;
        assert_eq!(file.metadata().unwrap().len(), 8192);
        drop(region);
        assert_eq!(file.metadata().unwrap().len(), 0);
    }
}
