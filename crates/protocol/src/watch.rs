//! The event filters of memcached's `watch` and Redis' MONITOR, which select the node activity that
//! a client receives.

use ringlane_types::call::Arguments;
use ringlane_types::glob::{PATTERN_BYTES_MAX, Pattern};

/// A kind of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Reads, with their outcomes.
    Fetchers,
    /// Writes, with their outcomes.
    Mutations,
    /// Items that were evicted.
    Evictions,
    /// Connections that open and close.
    Connections,
    /// Items that clients have removed.
    Deletions,
    /// Commands as they arrive, for MONITOR.
    Commands,
}

/// Which events a watcher gets.
#[derive(Clone, Debug, Default)]
pub struct WatchFilter {
    /// A bit for each [`Stream`].
    streams: u8,
    /// The pattern that keys must match.
    pub pattern: Option<Pattern>,
    /// Restricts the events to this user's connections.
    pub user: Option<Box<[u8]>>,
    /// The watcher's user lacks permission to read all channels.
    pub hides_channels: bool,
}

impl WatchFilter {
    /// Parses the arguments of `watch`: stream names, `match=PATTERN` and `user=NAME`. The default
    /// stream is `fetchers`, as in memcached. `None` for an invalid word.
    pub fn of_watch(arguments: &[u8]) -> Option<Self> {
        let mut filter = Self::default();
        for word in arguments.split(|byte| *byte == b' ').filter(|word| !word.is_empty()) {
            match word {
                b"fetchers" => filter.add(Stream::Fetchers),
                b"mutations" => filter.add(Stream::Mutations),
                b"evictions" => filter.add(Stream::Evictions),
                b"connevents" => filter.add(Stream::Connections),
                b"deletions" => filter.add(Stream::Deletions),
                _ => {
                    let at = memchr::memchr(b'=', word)?;
                    filter.narrow(&word[..at], &word[at + 1..])?;
                }
            }
        }
        if filter.streams == 0 {
            filter.add(Stream::Fetchers);
        }
        Some(filter)
    }

    /// Reads the arguments of MONITOR: `[MATCH pattern] [USER name]`.
    pub fn of_monitor(mut arguments: Arguments<'_>) -> Option<Self> {
        let mut filter = Self::default();
        filter.add(Stream::Commands);
        while let Some(option) = arguments.next() {
            filter.narrow(option, arguments.next()?)?;
        }
        Some(filter)
    }

    /// Whether the filter includes events of this kind.
    #[inline]
    pub fn has(&self, stream: Stream) -> bool {
        self.streams & 1 << stream as u8 != 0
    }

    fn add(&mut self, stream: Stream) {
        self.streams |= 1 << stream as u8;
    }

    fn narrow(&mut self, option: &[u8], value: &[u8]) -> Option<()> {
        if value.is_empty() || value.len() > PATTERN_BYTES_MAX {
            return None;
        }
        if option.eq_ignore_ascii_case(b"match") && self.pattern.is_none() {
            self.pattern = Some(Pattern::new(value)?);
        } else if option.eq_ignore_ascii_case(b"user") && self.user.is_none() {
            self.user = Some(value.into());
        } else {
            return None;
        }
        Some(())
    }
}
