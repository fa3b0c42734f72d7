//! Reads an RDB file: a header, records, an end mark and a checksum.

use std::collections::BTreeSet;
use std::io::Read;

use ringlane_types::time::{Deadline, Instant};

use crate::checksum::Summed;
use crate::fault::{Outcome, RdbFault};
use crate::input::Input;
use crate::modules::module_type;
use crate::reading::{VALKEY_VERSION, ValueReader};
use crate::value::Value;

/// The records that are not keys.
pub(crate) const KEY_METADATA: u8 = 243;
const SLOT_SIZES: u8 = 244;
pub(crate) const LIBRARY: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
pub(crate) const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
pub(crate) const DEADLINE: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
pub(crate) const DATABASE: u8 = 254;
pub(crate) const END: u8 = 255;

/// The first version with a checksum.
const CHECKSUM_VERSION: u16 = 5;
/// Most modules whose skipped data is named. Further ones are not.
const SKIPPED_MAX: usize = 16;

/// What a file holds.
#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    /// A key.
    Key {
        /// The number of its database.
        database: u64,
        /// Its name.
        key: Vec<u8>,
        /// When it expires.
        deadline: Deadline,
        /// Its value, or why Ringlane cannot store it.
        value: Result<Value, String>,
    },
    /// The source code of a library of functions.
    Library(Vec<u8>),
    /// This many keys follow in the current database.
    KeyCount(u64),
    /// When the file was written.
    Written(Instant),
}

/// Reads the records of a file, and no byte after its end. Its input should be buffered.
pub struct FileReader<R> {
    input: Summed<R>,
    version: u16,
    database: u64,
    bytes_max: usize,
    skipped: BTreeSet<String>,
}

impl<R: Read> FileReader<R> {
    /// Reads the header. No value may expand to more than `bytes_max`.
    ///
    /// # Errors
    /// Here and below, the fault that ends the reading.
    pub fn new(input: R, bytes_max: usize) -> Result<Self, RdbFault> {
        let (mut input, mut header) = (Summed::new(input), [0; 9]);
        match input.read_exact(&mut header).map_err(RdbFault::from) {
            Err(RdbFault::Truncated) => return Err(RdbFault::Foreign),
            outcome => outcome?,
        }
        let number =
            |prefix: &[u8]| str::from_utf8(header.strip_prefix(prefix)?).ok()?.parse().ok();
        let version = number(b"REDIS").filter(|it| (1..VALKEY_VERSION).contains(it));
        let version = version.or(number(b"VALKEY").filter(|it| *it >= VALKEY_VERSION));
        let version = version.ok_or(RdbFault::Foreign)?;
        Ok(Self { input, version, database: 0, bytes_max, skipped: BTreeSet::new() })
    }

    /// Describes the data of modules that has been passed over so far, and is in no record.
    pub fn skipped(&self) -> impl Iterator<Item = &str> {
        self.skipped.iter().map(String::as_str)
    }

    /// Returns the next record, or `None` at the end if the checksum is right.
    pub fn next_record(&mut self) -> Result<Option<Record>, RdbFault> {
        let mut input = Input { bytes: &mut self.input, bytes_max: self.bytes_max };
        let mut deadline = Deadline::NEVER;
        loop {
            match input.byte()? {
                KEY_METADATA if self.version < VALKEY_VERSION => {
                    if input.skip_key_metadata()? {
                        self.skipped.insert("what modules have attached to keys".into());
                    }
                }
                SLOT_SIZES => input.skip_lengths(3)?,
                LIBRARY => return Ok(Some(Record::Library(input.string()?))),
                MODULE_DATA => {
                    let name = module_type(input.length()?);
                    // A tagged number says whether it precedes or follows the keys.
                    input.skip_lengths(2)?;
                    if input.skip_module_data()? && self.skipped.len() < SKIPPED_MAX {
                        self.skipped
                            .insert(format!("the auxiliary data of the module type {name}"));
                    }
                }
                IDLE_TIME => input.skip_lengths(1)?,
                FREQUENCY => _ = input.byte()?,
                PROPERTY => {
                    let (name, value) = (input.string()?, input.string()?);
                    let seconds = String::from_utf8_lossy(&value).parse::<u32>();
                    if let (b"ctime", Ok(seconds)) = (&name[..], seconds) {
                        let time = Instant::from_millis(u64::from(seconds) * 1000);
                        return Ok(Some(Record::Written(time)));
                    }
                }
                DATABASE_SIZES => {
                    let (keys, _) = (input.length()?, input.length()?);
                    return Ok(Some(Record::KeyCount(keys)));
                }
                DEADLINE => deadline = Deadline::from_millis(input.time()?.max(1).cast_unsigned()),
                DEADLINE_SECONDS => {
                    let seconds = u32::from_le_bytes(input.array()?);
                    deadline = Deadline::from_millis(u64::from(seconds) * 1000);
                }
                DATABASE => self.database = input.length()?,
                END => return self.check_sum().map(|()| None),
                code => {
                    let (reader, key) = (ValueReader::new(code, self.version)?, input.string()?);
                    let value = read_value(reader, &mut input)?;
                    return Ok(Some(Record::Key { database: self.database, key, deadline, value }));
                }
            }
        }
    }

    fn check_sum(&mut self) -> Outcome {
        let mut found = [0; 8];
        if self.version >= CHECKSUM_VERSION {
            self.input.inner.read_exact(&mut found)?;
        }
        // A server with `rdbchecksum no` writes zero.
        let is_right = [0, self.input.sum()].contains(&u64::from_le_bytes(found));
        if is_right { Ok(()) } else { Err(RdbFault::Checksum) }
    }
}

fn read_value(mut reader: ValueReader, input: &mut Input<'_>) -> Outcome<Result<Value, String>> {
    loop {
        match reader.step(input) {
            Ok(None) => {}
            Ok(Some(value)) => return Ok(Ok(value)),
            Err(RdbFault::Unsupported(why)) => return Ok(Err(why)),
            Err(fault) => return Err(fault),
        }
    }
}
