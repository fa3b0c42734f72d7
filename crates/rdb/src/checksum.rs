//! The CRC-64 that ends files and payloads.

use std::io::{self, Read, Write};

use crc::{CRC_64_REDIS, Crc, Digest, Table};

pub(crate) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A reader or writer that sums the bytes that pass.
pub(crate) struct Summed<T> {
    pub(crate) inner: T,
    digest: Digest<'static, u64, Table<16>>,
}

impl<T> Summed<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, digest: CHECKSUM.digest() }
    }

    pub(crate) fn sum(&self) -> u64 {
        self.digest.clone().finalize()
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|count| self.digest.update(&buffer[..*count]))
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|count| self.digest.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
