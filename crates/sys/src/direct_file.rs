//! Reads and writes files with direct I/O, bypassing the page cache.
//!
//! With buffered I/O the kernel allocates a page for every 4 KiB and copies into it. That keeps the
//! writing thread on a CPU for whole time slices, delaying a core or a client, and uses as much
//! memory again as the items do. With direct I/O the thread works for some tens of microseconds and
//! then sleeps until the disk is done. If the file system lacks direct I/O, the kernel is advised
//! to drop the written pages from the cache.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::mpsc::{self, Receiver, Sender};

use rustix::fs::{Advice, fadvise};

use crate::direct_io::{Aligned, is_refusal, set_direct};

/// Bytes per write: few, since the thread occupies a CPU while it prepares a write.
const WRITE_BYTES: usize = 256 << 10;
/// Bytes per read, and the number of read-ahead buffers.
const READ_BYTES: usize = 1 << 20;
const READS_AHEAD: usize = 4;
/// Without direct I/O, the kernel is asked to write out and drop the cached pages after this many
/// bytes.
const CACHED_BYTES: u64 = 8 << 20;

/// A new file that is written from its beginning to its end.
#[derive(Debug)]
pub struct DirectWriter {
    file: File,
    is_direct: bool,
    buffer: Aligned,
    written: u64,
}

impl DirectWriter {
    /// Writes to `file` from its start.
    pub fn new(file: File) -> Self {
        let is_direct = set_direct(&file, true);
        Self { file, is_direct, buffer: Aligned::new(WRITE_BYTES), written: 0 }
    }

    /// Writes the remaining bytes, which need not fill a sector, and syncs the file.
    pub fn finish(&mut self) -> io::Result<()> {
        self.is_direct &= !set_direct(&self.file, false);
        self.write_buffer()?;
        self.file.sync_all()?;
        self.forget_cached();
        Ok(())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let (filled, mut at) = (std::mem::take(&mut self.buffer.filled), 0);
        while at < filled {
            match self.file.write(&self.buffer.all()[at..filled]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => at += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error)
                    if self.is_direct && is_refusal(&error) && set_direct(&self.file, false) =>
                {
                    self.is_direct = false;
                }
                Err(error) => return Err(error),
            }
        }
        self.written += filled as u64;
        if !self.is_direct && self.written.is_multiple_of(CACHED_BYTES) {
            self.forget_cached();
        }
        Ok(())
    }

    /// Advises the kernel to drop the file's cached pages.
    fn forget_cached(&self) {
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
    }
}

impl Write for DirectWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.filled == WRITE_BYTES {
            self.write_buffer()?;
        }
        let (at, count) = (self.buffer.filled, bytes.len().min(WRITE_BYTES - self.buffer.filled));
        self.buffer.all()[at..at + count].copy_from_slice(&bytes[..count]);
        self.buffer.filled += count;
        Ok(count)
    }

    /// Does nothing: only [`DirectWriter::finish`] can write a part of a sector.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is read from its beginning to its end, by a thread that keeps the disk busy meanwhile.
#[derive(Debug)]
pub struct DirectReader {
    full: Receiver<io::Result<Aligned>>,
    empty: Sender<Aligned>,
    buffer: Aligned,
    /// Bytes of `buffer` that have been consumed.
    taken: usize,
}

impl DirectReader {
    /// Starts the read-ahead thread, which ends at the end of the file or with the reader.
    pub fn new(mut file: File) -> io::Result<Self> {
        // On a pipe, `O_DIRECT` means something else.
        let mut is_direct = file.metadata()?.is_file() && set_direct(&file, true);
        let ((empty, empties), (fill, full)) = (mpsc::channel(), mpsc::channel());
        std::thread::Builder::new().name("reading".into()).spawn(move || {
            let fresh = std::iter::repeat_with(|| Aligned::new(READ_BYTES)).take(READS_AHEAD);
            for mut buffer in fresh.chain(empties) {
                let outcome = loop {
                    match file.read(buffer.all()) {
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error)
                            if is_direct && is_refusal(&error) && set_direct(&file, false) =>
                        {
                            is_direct = false;
                        }
                        outcome => break outcome,
                    }
                };
                let is_last = !matches!(outcome, Ok(1..));
                buffer.filled = *outcome.as_ref().unwrap_or(&0);
                if fill.send(outcome.map(|_| buffer)).is_err() || is_last {
                    return;
                }
            }
        })?;
        Ok(Self { full, empty, buffer: Aligned::default(), taken: 0 })
    }
}

impl Read for DirectReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.buffer.filled {
            let Ok(next) = self.full.recv() else { return Ok(0) };
            let used = std::mem::replace(&mut self.buffer, next?);
            if used.filled > 0 {
                let _ = self.empty.send(used);
            }
            self.taken = 0;
        }
        let count = out.len().min(self.buffer.filled - self.taken);
        out[..count].copy_from_slice(&self.buffer.all()[self.taken..][..count]);
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::direct_io::ALIGNMENT;

    #[test]
    fn files_of_any_length_are_read_as_they_were_written() {
        let path = std::env::temp_dir().join(format!("ringlane-direct-{}", std::process::id()));
        let many = (READS_AHEAD + 2) * READ_BYTES;
        for length in [0, 1, ALIGNMENT, WRITE_BYTES - 1, WRITE_BYTES, WRITE_BYTES + 1, many + 7] {
            let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut writer = DirectWriter::new(File::create(&path).expect("it is writable"));
            bytes.chunks(100_003).for_each(|chunk| writer.write_all(chunk).expect("there is room"));
            writer.finish().expect("there is room");
            let (file, mut read) = (File::open(&path).expect("it is there"), Vec::new());
            DirectReader::new(file)
                .and_then(|mut it| it.read_to_end(&mut read))
                .expect("it is ours");
            assert!(read == bytes, "{length}");
        }
        std::fs::remove_file(path).expect("it is ours");
    }
}
