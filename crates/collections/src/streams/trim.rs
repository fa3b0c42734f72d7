//! Parses the trimming options of XADD and XTRIM.

use super::parse_id;
use crate::command_context::{NOT_AN_INTEGER, SYNTAX};
use ringlane_types::call::{Arguments, integer};
use ringlane_types::values::stream_id::StreamId;

/// The most entries that an approximate trim removes by default, as in Redis.
const TRIMMED_MAX: usize = 10_000;

/// The entries that a trim keeps.
#[derive(Clone, Copy, Debug)]
pub enum Kept {
    /// `MAXLEN`.
    Newest(usize),
    /// `MINID`.
    From(StreamId),
}

/// The options of XADD and XTRIM.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trim {
    /// `None` if nothing is to be trimmed.
    pub kept: Option<Kept>,
    /// `NOMKSTREAM`.
    pub only_if_there: bool,
    limit: Option<usize>,
    is_approximate: bool,
}

impl Trim {
    /// Takes the leading options from `arguments`.
    ///
    /// # Errors
    /// The error for the client.
    pub fn read(arguments: &mut Arguments<'_>) -> Result<Self, &'static str> {
        let mut trim = Self::default();
        loop {
            let before = *arguments;
            match &arguments.next().unwrap_or_default().to_ascii_uppercase()[..] {
                b"NOMKSTREAM" => trim.only_if_there = true,
                b"LIMIT" => {
                    let limit = arguments.next().and_then(integer).ok_or(NOT_AN_INTEGER)?;
                    let limit =
                        usize::try_from(limit).or(Err("ERR The LIMIT argument must be >= 0."))?;
                    trim.limit = Some(if limit == 0 { usize::MAX } else { limit });
                }
                b"MAXLEN" | b"MINID" if trim.kept.is_some() => {
                    return Err(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    );
                }
                option @ (b"MAXLEN" | b"MINID") => {
                    let mut word = arguments.next().ok_or(SYNTAX)?;
                    trim.is_approximate = word == b"~";
                    if let b"~" | b"=" = word {
                        word = arguments.next().ok_or(SYNTAX)?;
                    }
                    trim.kept = Some(if option == b"MINID" {
                        Kept::From(parse_id(word, 0)?)
                    } else {
                        let count = usize::try_from(integer(word).ok_or(NOT_AN_INTEGER)?);
                        Kept::Newest(count.map_err(|_| "ERR The MAXLEN argument must be >= 0.")?)
                    });
                }
                _ => {
                    *arguments = before;
                    break;
                }
            }
        }
        if trim.limit.is_some() && !trim.is_approximate {
            return Err("ERR syntax error, LIMIT cannot be used without the special ~ option");
        }
        Ok(trim)
    }

    /// The most entries that the trim may remove.
    pub fn removed_max(&self) -> usize {
        if self.is_approximate { self.limit.unwrap_or(TRIMMED_MAX) } else { usize::MAX }
    }
}
