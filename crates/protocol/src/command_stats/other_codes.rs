//! Counts errors whose codes are not in [`ERROR_CODES`], such as codes that scripts define.
//!
//! Only INFO lists these codes separately.

use super::{CommandStats, ERROR_CODES, error_code};

/// Maximum number of codes that a core counts separately, and maximum length of a code. Further
/// codes count as `other`.
const CODES_MAX: usize = 64;
const CODE_BYTES_MAX: usize = 32;
const OTHER: usize = ERROR_CODES.len() - 1;

/// The server's own codes beyond [`ERROR_CODES`]. A [`Failure`](super::Failure) numbers them after
/// those.
const SERVER_CODES: [&str; 11] = [
    "BUSY",
    "BUSYGROUP",
    "BUSYKEY",
    "CROSSSLOT",
    "EXECABORT",
    "INVALIDOBJ",
    "NOGROUP",
    "NOSCRIPT",
    "NOTBUSY",
    "UNBLOCKED",
    "UNKILLABLE",
];

/// The number under which a failure keeps the code of this error.
pub(super) fn code_number(error: &[u8]) -> u8 {
    let own = SERVER_CODES.iter().position(|known| *known == code_of(error));
    own.map_or_else(|| error_code(error), |at| ERROR_CODES.len() + at) as u8
}

fn code_of(error: &[u8]) -> &str {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    let length = error.iter().take(CODE_BYTES_MAX).take_while(is_part).count();
    str::from_utf8(&error[..length]).expect("it is ASCII")
}

impl CommandStats {
    /// Counts an error by its [number](code_number).
    pub(super) fn count_error(&mut self, number: u8) {
        self.errors[OTHER.min(number.into())] += 1;
        if let Some(own) = usize::from(number).checked_sub(ERROR_CODES.len()) {
            self.count_code(SERVER_CODES[own], 1);
        }
    }

    /// Records the code of an error that has already been counted, if a script has made it up.
    #[cold]
    pub fn record_code(&mut self, error: &[u8]) {
        let code = code_of(error);
        let has_capacity =
            self.other_codes.len() < CODES_MAX || self.other_codes.iter().any(|it| *it.0 == *code);
        if has_capacity
            && code_number(error) == OTHER as u8
            && !["", ERROR_CODES[OTHER]].contains(&code)
        {
            self.count_code(code, 1);
        }
    }

    pub(super) fn count_code(&mut self, code: &str, count: u64) {
        match self.other_codes.iter_mut().find(|(known, _)| **known == *code) {
            Some((_, sum)) => *sum += count,
            None => self.other_codes.push((code.into(), count)),
        }
    }

    /// Like [`CommandStats::errors`], but lists the recorded codes separately from `other`.
    pub fn errors_by_own_codes(&self) -> impl Iterator<Item = (&str, u64)> {
        let own = self.other_codes.iter().map(|(code, count)| (&**code, *count));
        let mut counts = self.errors;
        counts[OTHER] = counts[OTHER].saturating_sub(own.clone().map(|(_, count)| count).sum());
        ERROR_CODES.into_iter().zip(counts).filter(|(_, count)| *count > 0).chain(own)
    }
}
