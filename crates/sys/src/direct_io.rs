//! Primitives for direct I/O: aligned buffers and the `O_DIRECT` flag.

use std::fs::File;
use std::io;

use rustix::fs::{OFlags, fcntl_setfl};

/// Addresses, positions and lengths of direct I/O are multiples of this.
pub(crate) const ALIGNMENT: usize = 4096;

/// Memory that direct I/O accepts.
#[derive(Debug, Default)]
pub(crate) struct Aligned {
    memory: Vec<u8>,
    start: usize,
    /// Bytes that are in use.
    pub(crate) filled: usize,
}

impl Aligned {
    pub(crate) fn new(bytes: usize) -> Self {
        let mut memory = vec![0; bytes + ALIGNMENT];
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        memory.truncate(start + bytes);
        Self { memory, start, filled: 0 }
    }

    pub(crate) fn all(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}

/// Switches direct I/O on or off. False if the file does not support it.
pub(crate) fn set_direct(file: &File, is_direct: bool) -> bool {
    fcntl_setfl(file, if is_direct { OFlags::DIRECT } else { OFlags::empty() }).is_ok()
}

/// Whether a file system that has accepted the flag refuses the transfer, as with larger sectors.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput
}
