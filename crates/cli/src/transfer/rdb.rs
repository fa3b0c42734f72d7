//! Import source for an RDB file of Redis or Valkey.
//!
//! The checksum is at the end, so a file is read twice and no item of a damaged file is delivered.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use super::tally::GapKind;
use super::{Item, Transfer, database, expansion_max};
use ringlane_rdb::{FileReader, RdbFault, Record};
use ringlane_types::key::KeyBuf;

/// A batch ends with the value that reaches this size.
const BATCH_BYTES: usize = 1 << 20;

fn faulty(path: &Path, fault: &RdbFault) -> String {
    let advice = match fault {
        RdbFault::UnknownType(_) => "; try the running server, with --peer",
        _ => "",
    };
    format!("cannot use {}: {fault}{advice}", path.display())
}

/// A file, and the limit of its values.
fn open(path: &Path) -> Result<(BufReader<File>, usize), RdbFault> {
    let file = File::open(path)?;
    let bytes_max = expansion_max(file.metadata()?.len());
    Ok((BufReader::with_capacity(BATCH_BYTES, file), bytes_max))
}

/// Reads a whole file, and fails if it is not sound.
pub(crate) fn check(path: &Path) -> Result<(), String> {
    let has_more = open(path).and_then(|(mut file, bytes_max)| {
        let mut reader = FileReader::new(&mut file, bytes_max)?;
        while reader.next_record()?.is_some() {}
        Ok(!file.fill_buf()?.is_empty())
    });
    match has_more.map_err(|fault| faulty(path, &fault))? {
        true => Err(format!(
            "cannot use {}: it is damaged, or an append-only file: data follows its end",
            path.display()
        )),
        false => Ok(()),
    }
}

pub(super) fn read(path: &Path, transfer: &mut Transfer<'_>) -> Result<(), String> {
    check(path)?;
    let faulty = |fault| faulty(path, &fault);
    let (file, bytes_max) = open(path).map_err(faulty)?;
    let store =
        |transfer: &mut Transfer<'_>, items: Vec<Item>| transfer.deliver(items.into_iter().map(Ok));
    deliver(file, bytes_max, transfer, faulty, |_| {}, store)
}

/// Delivers the records of RDB data as they arrive. `faulty` words the error, `inspect` sees every
/// record, and `store` takes each batch of keys.
pub(super) fn deliver(
    input: impl Read,
    bytes_max: usize,
    transfer: &mut Transfer<'_>,
    faulty: impl Fn(RdbFault) -> String,
    mut inspect: impl FnMut(&Record),
    mut store: impl FnMut(&mut Transfer<'_>, Vec<Item>) -> Result<(), String>,
) -> Result<(), String> {
    let mut reader = FileReader::new(input, bytes_max).map_err(&faulty)?;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while let Some(record) = reader.next_record().map_err(&faulty)? {
        inspect(&record);
        match record {
            Record::KeyCount(keys) => transfer.expected = transfer.expected.saturating_add(keys),
            Record::Written(time) => transfer.as_of = time.min(transfer.as_of),
            Record::Library(code) => transfer.deliver_library(&code)?,
            Record::Key { database: number, key, deadline, value } => {
                match database(number).and_then(|database| Ok((database, value?))) {
                    Err(why) => transfer.leave_out(number, &key, why),
                    Ok((database, value)) => {
                        bytes += key.len() + value.content.len();
                        let key = KeyBuf { database, bytes: key };
                        batch.push(Item { key, value, flags: 0, deadline });
                    }
                }
            }
        }
        if batch.len() >= transfer.batch() || bytes >= BATCH_BYTES {
            transfer.pace(batch.len());
            let next = Vec::with_capacity(batch.len());
            store(transfer, std::mem::replace(&mut batch, next))?;
            bytes = 0;
        }
    }
    for what in reader.skipped() {
        transfer.tally.count_gap(GapKind::Tolerable, format!("{what} is left out"));
    }
    store(transfer, batch)
}
