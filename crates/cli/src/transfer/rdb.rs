//! Import source for an RDB file of Redis or Valkey, decoded by the `rdb` crate.
//!
//! That crate leaves the checksum to its caller, so the file is read twice and no item of a damaged
//! file is delivered. The crate trusts every length and ends the process on an absurd length, so a
//! child process decodes the file first. The crate also does not know Valkey 9's header, which is
//! followed by Redis' RDB version 11 with one additional type.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::process::{Command, Stdio};

use crc::{CRC_64_REDIS, Crc, Table};
use rdb::constants::encoding_type::{HASH_LIST_PACK_EX, HASH_METADATA_PRE_GA, MODULE, MODULE_2};
use rdb::{Filter, RdbDecoder, RdbValue, Type};

use super::{EXPIRING_FIELDS, Fate, Item, Transfer, database};
use ringlane_types::ValueType;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::{Deadline, Instant};

const HEADER_BYTES: usize = 9;
const VALKEY_9: &[u8; HEADER_BYTES] = b"VALKEY080";
const REDIS_11: &[u8; HEADER_BYTES] = b"REDIS0011";
/// The first version with a checksum.
const REDIS_5: &[u8; HEADER_BYTES] = b"REDIS0005";

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Notes the values that are passed over.
#[derive(Default)]
struct Types {
    is_valkey: bool,
    left_out: RefCell<Vec<Fate>>,
    /// A type was met whose length the decoder gets wrong.
    is_lost: Cell<bool>,
}

impl Types {
    /// What the decoder is shown in the place of a file's header.
    fn header<'h>(&self, header: &'h [u8; HEADER_BYTES]) -> &'h [u8] {
        if self.is_valkey { REDIS_11 } else { header }
    }
}

impl Filter for &Types {
    fn matches_type(&self, encoding: u8) -> bool {
        self.is_lost
            .update(|is_lost| is_lost || self.is_valkey && encoding >= HASH_METADATA_PRE_GA);
        let why = match encoding {
            HASH_METADATA_PRE_GA..=HASH_LIST_PACK_EX => EXPIRING_FIELDS,
            MODULE | MODULE_2 => "modules are not supported",
            _ if matches!(Type::from_encoding(encoding), Ok(Type::Stream)) => {
                "the type stream is not transferred"
            }
            _ => return true,
        };
        self.left_out.borrow_mut().push(Fate::LeftOut(why.into()));
        false
    }
}

/// Decodes a file up to its first fault, for nothing but to find out whether a process survives that.
pub fn try_rdb(path: &Path) {
    let Ok((header, file)) = open_checked(path) else { return };
    let types = Types { is_valkey: header == *VALKEY_9, ..Types::default() };
    if let Ok(decoder) = RdbDecoder::new(types.header(&header).chain(file), &types) {
        decoder.take_while(|value| value.is_ok() && !types.is_lost.get()).for_each(drop);
    }
}

pub(super) fn read(path: &Path, transfer: &mut Transfer<'_>) -> Result<(), String> {
    let faulty = |why: &dyn std::fmt::Display| format!("cannot use {}: {why}", path.display());
    let (header, file) = open_checked(path).map_err(|error| faulty(&error))?;
    let trial = std::env::current_exe().and_then(|program| {
        Command::new(program)
            .args(["snapshot", "try-rdb", "--"])
            .arg(path)
            .stderr(Stdio::null())
            .status()
    });
    if !trial.map_err(|error| faulty(&error))?.success() {
        return Err(faulty(&"it is damaged, or has a value that does not fit in memory"));
    }
    let types = Types { is_valkey: header == *VALKEY_9, ..Types::default() };
    let decoder = RdbDecoder::new(types.header(&header).chain(file), &types)
        .map_err(|error| faulty(&error))?;
    let (mut number, mut batch, mut bytes) = (0, Vec::new(), 0);
    for value in decoder {
        if types.is_lost.get() {
            return Err(faulty(
                &"it has hashes whose fields expire, in Valkey's form; read the running server with --peer",
            ));
        }
        batch.extend(types.left_out.take().into_iter().map(Err));
        match value.map_err(|error| faulty(&error))? {
            RdbValue::SelectDb(selected) => number = selected,
            RdbValue::ResizeDb { db_size, .. } => transfer.expected += u64::from(db_size),
            RdbValue::AuxField { key, value } if key == b"ctime" => {
                let seconds = String::from_utf8_lossy(&value).parse::<u32>();
                let written =
                    seconds.map(|seconds| Instant::from_millis(u64::from(seconds) * 1000));
                transfer.as_of = written.unwrap_or(transfer.as_of).min(transfer.as_of);
            }
            value => batch.extend(item(value, number).inspect(|item| {
                bytes += item.iter().flat_map(|item| &item.strings).map(Vec::len).sum::<usize>();
            })),
        }
        if batch.len() >= transfer.batch() || bytes >= 1 << 20 {
            transfer.pace(batch.len());
            transfer.deliver(batch.drain(..))?;
            bytes = 0;
        }
    }
    transfer.deliver(batch)
}

/// The header of a file whose checksum is right, if it has one, and the rest of it.
fn open_checked(path: &Path) -> io::Result<([u8; HEADER_BYTES], impl Read)> {
    let (mut file, mut header) =
        (BufReader::with_capacity(1 << 20, File::open(path)?), [0; HEADER_BYTES]);
    if file.read_exact(&mut header).is_err()
        || !(header.starts_with(b"REDIS") || header == *VALKEY_9)
    {
        return Err(io::Error::other("it is not an RDB file of Redis, or of Valkey up to 9.1"));
    }
    if header >= *REDIS_5 {
        let mut digest = CHECKSUM.digest();
        digest.update(&header);
        while let bytes @ [_, ..] = file.fill_buf()? {
            digest.update(bytes);
            let count = bytes.len();
            file.consume(count);
        }
        let mut end = [0; 9];
        file.seek_relative(-9)?;
        file.read_exact(&mut end)?;
        // Over the file and its checksum it comes out as zero. With `rdbchecksum no` zero follows the end marker.
        if digest.finalize() != 0 && end != [0xff, 0, 0, 0, 0, 0, 0, 0, 0] {
            return Err(io::Error::other("it is damaged or truncated: its checksum is wrong"));
        }
        file.seek(io::SeekFrom::Start(HEADER_BYTES as u64))?;
    }
    Ok((header, file))
}

/// The item that a value is, if it is one.
fn item(value: RdbValue, number: u32) -> Option<Result<Item, Fate>> {
    let (bytes, value_type, strings, expiry) = match value {
        RdbValue::String { key, value, expiry } => (key, ValueType::String, vec![value], expiry),
        RdbValue::List { key, values, expiry } => (key, ValueType::List, values, expiry),
        RdbValue::Set { key, members, expiry } => (key, ValueType::Set, members, expiry),
        RdbValue::Hash { key, values, expiry } => {
            (key, ValueType::Hash, values.into_iter().flat_map(<[_; 2]>::from).collect(), expiry)
        }
        RdbValue::SortedSet { key, values, expiry } => {
            let pairs =
                values.into_iter().flat_map(|(score, member)| [score.to_le_bytes().into(), member]);
            (key, ValueType::SortedSet, pairs.collect(), expiry)
        }
        _ => return None,
    };
    let deadline = expiry.map_or(Deadline::NEVER, Deadline::from_millis);
    let key = database(number.into()).map(|database| KeyBuf { database, bytes });
    Some(key.map(|key| Item { key, value_type, strings, flags: 0, deadline }))
}
