//! Compresses large values, and expands them up to a limit.
//!
//! An LZ4 value is its expanded length as a little-endian u32, followed by one LZ4 block. A zstd
//! value is one zstd frame.

use crate::error::{Error, ErrorKind, Result};

/// The client flags that this library reserves.
pub mod flags {
    /// The value is compressed with LZ4.
    pub const LZ4: u32 = 1 << 25;
    /// The value is compressed with zstd.
    pub const ZSTD: u32 = 1 << 26;
    /// The empty item records that a loader found nothing.
    pub const ABSENT: u32 = ringlane_types::request::placeholder::ABSENCE_FLAGS;
    /// All reserved flags.
    pub const RESERVED: u32 = LZ4 | ZSTD | ABSENT;
}

/// A compression algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// LZ4, which is the faster one.
    Lz4,
    /// zstd at level 3, which yields smaller values.
    #[cfg(feature = "zstd")]
    Zstd,
}

impl Compression {
    /// Returns the compressed value and its flag, if that saves at least an eighth.
    pub(crate) fn compress(self, value: &[u8]) -> Option<(Vec<u8>, u32)> {
        u32::try_from(value.len()).ok()?;
        let (packed, flag) = match self {
            Self::Lz4 => (lz4_flex::block::compress_prepend_size(value), flags::LZ4),
            #[cfg(feature = "zstd")]
            Self::Zstd => (zstd::bulk::compress(value, 3).ok()?, flags::ZSTD),
        };
        (packed.len() <= value.len() - value.len() / 8).then_some((packed, flag))
    }
}

/// Expands a value whose client flags name a codec.
pub(crate) fn expand(value: &[u8], client_flags: u32, bytes_max: usize) -> Result<Vec<u8>> {
    match client_flags & (flags::LZ4 | flags::ZSTD) {
        flags::LZ4 => expand_lz4(value, bytes_max),
        flags::ZSTD => expand_zstd(value, bytes_max),
        _ => Err(damaged()),
    }
}

fn expand_lz4(value: &[u8], bytes_max: usize) -> Result<Vec<u8>> {
    let (length, block) = value.split_first_chunk().ok_or_else(damaged)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > bytes_max {
        return Err(too_large(bytes_max));
    }
    let mut expanded = vec![0; length];
    match lz4_flex::block::decompress_into(block, &mut expanded) {
        Ok(written) if written == length => Ok(expanded),
        _ => Err(damaged()),
    }
}

#[cfg(feature = "zstd")]
fn expand_zstd(value: &[u8], bytes_max: usize) -> Result<Vec<u8>> {
    let length = zstd::zstd_safe::get_frame_content_size(value).map_err(|_| damaged())?;
    let length = length.unwrap_or(bytes_max as u64);
    if length > bytes_max as u64 {
        return Err(too_large(bytes_max));
    }
    let mut expanded = zstd::bulk::decompress(value, length as usize).map_err(|_| damaged())?;
    expanded.shrink_to_fit();
    Ok(expanded)
}

#[cfg(not(feature = "zstd"))]
fn expand_zstd(_: &[u8], _: usize) -> Result<Vec<u8>> {
    Err(Error::new(ErrorKind::Unsupported, "the value needs the Cargo feature zstd"))
}

fn damaged() -> Error {
    Error::new(ErrorKind::Conversion, "the compressed value is damaged")
}

fn too_large(bytes_max: usize) -> Error {
    Error::new(ErrorKind::TooLarge, format!("the value expands to more than {bytes_max} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expansion_is_bounded_and_damage_is_an_error() {
        let value = b"ringlane".repeat(500);
        for codec in [
            Compression::Lz4,
            #[cfg(feature = "zstd")]
            Compression::Zstd,
        ] {
            let (packed, flag) = codec.compress(&value).unwrap();
            assert_eq!(expand(&packed, flag, 4000).unwrap(), value);
            assert_eq!(expand(&packed, flag, 3999).unwrap_err().kind(), ErrorKind::TooLarge);
            for end in 0..packed.len() {
                assert!(expand(&packed[..end], flag, 4000).is_err(), "{codec:?} {end}");
            }
            assert_eq!(codec.compress(&Vec::from_iter(0..=255)), None);
        }
    }
}
