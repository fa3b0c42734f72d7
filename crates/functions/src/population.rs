//! Counts the set bits of a string, with the widest vector instructions that the CPU has.

#![allow(unsafe_code)]

/// The number of set bits in `bytes`.
pub(crate) fn count_ones(bytes: &[u8]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        // SAFETY: the CPU has both features that the function enables.
        return unsafe { count_with_avx2(bytes) };
    }
    count_words(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,popcnt")]
fn count_with_avx2(bytes: &[u8]) -> u64 {
    count_words(bytes)
}

/// The compiler vectorizes this loop for its caller's features. Every aarch64 CPU has NEON.
#[inline(always)]
fn count_words(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut count = 0;
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_length_and_alignment_is_counted_exactly() {
        let bytes = Vec::from_iter((0..600u32).map(|at| (at * at / 7) as u8));
        for part in (0..9).flat_map(|start| (start..bytes.len()).map(move |end| start..end)) {
            let part = &bytes[part];
            let ones: u64 = part.iter().map(|byte| u64::from(byte.count_ones())).sum();
            assert_eq!([super::count_ones(part), super::count_words(part)], [ones; 2]);
        }
    }
}
