//! Parses the arguments of XREAD and XREADGROUP, whose keys follow their options.

use crate::call::{Arguments, integer};

/// `[GROUP GROUP CONSUMER] [COUNT NUMBER] [BLOCK MILLISECONDS] [NOACK] STREAMS KEY... ID...`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamReading<'b> {
    /// The group and its consumer.
    pub group: Option<(&'b [u8], &'b [u8])>,
    /// NOACK: delivered entries are not added to the pending entries list.
    pub skips_acks: bool,
    /// COUNT: the maximum entries per stream.
    pub count: Option<u64>,
    /// BLOCK: the timeout in milliseconds; 0 is forever.
    pub millis: Option<u64>,
    /// The keys, followed by the id after which each stream is read.
    pub streams: Arguments<'b>,
    /// The number of keys.
    pub key_count: usize,
}

impl<'b> StreamReading<'b> {
    /// A hash of the group's name, the same on all nodes.
    pub fn group_hash(&self) -> Option<u64> {
        self.group.map(|(group, _)| xxhash_rust::xxh3::xxh3_64(group))
    }

    /// Parses the arguments.
    ///
    /// # Errors
    /// Redis' error message for invalid arguments.
    pub fn of(mut arguments: Arguments<'b>) -> Result<Self, &'static str> {
        const SYNTAX: &str = "ERR syntax error";
        let mut reading = Self::default();
        loop {
            let option = arguments.next().ok_or(SYNTAX)?;
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if is(b"STREAMS") {
                break;
            } else if is(b"GROUP") {
                reading.group = Some(arguments.next().zip(arguments.next()).ok_or(SYNTAX)?);
                continue;
            } else if is(b"NOACK") {
                reading.skips_acks = true;
                continue;
            }
            let number = integer(arguments.next().ok_or(SYNTAX)?);
            if is(b"COUNT") {
                let count = number.ok_or("ERR value is not an integer or out of range")?;
                reading.count = u64::try_from(count).ok().filter(|count| *count > 0);
            } else if is(b"BLOCK") {
                let millis = number.ok_or("ERR timeout is not an integer or out of range")?;
                reading.millis = Some(millis.try_into().map_err(|_| "ERR timeout is negative")?);
            } else {
                return Err(SYNTAX);
            }
        }
        match arguments.count() {
            0 => Err(SYNTAX),
            words if words.is_multiple_of(2) => {
                Ok(Self { streams: arguments, key_count: words / 2, ..reading })
            }
            _ if reading.group.is_some() => Err(
                "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
            ),
            _ => Err(
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
            ),
        }
    }
}
