//! Checks the item size limit as memcached counts it: key, value and item header together.
//!
//! The Redis protocol, and therefore a shard, limits only the value.

/// Whether an item of these lengths is within `item_bytes_max`, counted as in memcached, regardless of its
/// cost here: header 48, CAS token 8, the byte that ends the key, 4 for non-zero client flags, and the
/// value's `\r\n`. A client can announce any length.
#[inline]
pub fn item_fits(key_bytes: usize, flags: u32, value_bytes: u64, item_bytes_max: u32) -> bool {
    let overhead = 48 + 8 + 1 + 2 + if flags == 0 { 0 } else { 4 };
    value_bytes.saturating_add(overhead + key_bytes as u64) <= item_bytes_max.into()
}

#[cfg(test)]
mod tests {
    use super::item_fits;

    #[test]
    fn the_overhead_of_memcached_counts() {
        assert!(item_fits(1, 0, 1000 - 60, 1000));
        assert!(!item_fits(1, 0, 1000 - 59, 1000));
        assert!(!item_fits(1, 7, 1000 - 60, 1000), "flags take 4 bytes");
        assert!(item_fits(1, 7, 1000 - 64, 1000));
        assert!(!item_fits(1, 0, u32::MAX.into(), u32::MAX));
        assert!(!item_fits(1, 0, u64::MAX, u32::MAX));
    }
}
