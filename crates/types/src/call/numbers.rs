//! Parses integer arguments as Redis does: no `+`, blanks or leading zeros.

/// A whole number as Redis reads it: no sign but `-`, no blanks, no leading zeros.
#[inline(always)]
pub fn integer(text: &[u8]) -> Option<i64> {
    match text {
        [only @ b'0'..=b'9'] => Some((only - b'0').into()),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9'] => {
            Some((10 * (tens - b'0') + (ones - b'0')).into())
        }
        _ => any_integer(text),
    }
}

#[inline(never)]
fn any_integer(text: &[u8]) -> Option<i64> {
    /// This many digits always fit in a `u64`.
    const DIGITS_MAX: usize = 19;
    let (is_negative, digits) = match text {
        [b'1'..=b'9', ..] => (false, text),
        [b'-', digits @ ..] if matches!(digits, [b'1'..=b'9', ..]) => (true, digits),
        _ => return None,
    };
    if digits.len() > DIGITS_MAX {
        return None;
    }
    let (first, rest) = match digits.split_first_chunk() {
        Some((eight, rest)) => (eight_digits(*eight)?, rest),
        None => (0, digits),
    };
    let size = rest.iter().try_fold(first, |size: u64, byte| {
        byte.is_ascii_digit().then(|| size * 10 + u64::from(byte - b'0'))
    })?;
    if is_negative { 0i64.checked_sub_unsigned(size) } else { size.try_into().ok() }
}

/// Parses eight digits at once (a timestamp has thirteen); `None` if any byte is not a digit.
/// Adjacent digits are combined in parallel into numbers of two, four and eight digits.
#[inline(always)]
fn eight_digits(bytes: [u8; 8]) -> Option<u64> {
    const EACH: u64 = u64::from_le_bytes([1; 8]);
    let digits = u64::from_le_bytes(bytes) ^ (EACH * b'0' as u64);
    // A byte above 9 has its highest bit set, before or after the addition.
    if (digits | digits.wrapping_add(EACH * (0x80 - 10))) & (EACH * 0x80) != 0 {
        return None;
    }
    let twos = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (twos * 100 + (twos >> 16)) & 0x0000_ffff_0000_ffff;
    Some((fours & 0xffff) * 10_000 + (fours >> 32))
}
