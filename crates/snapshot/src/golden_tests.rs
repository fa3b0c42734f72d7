//! Golden tests for the exact bytes of the snapshot format.
//!
//! A failure means that existing snapshot files would be misread. Raise [`FORMAT_VERSION`] first,
//! and only then change the bytes here.

use ringlane_types::ValueType;
use ringlane_types::key::{Database, Key};
use ringlane_types::time::{Deadline, Instant};

use super::*;

const ID: u64 = 0x1122_3344_5566_7788;

/// A string, the first part of a sorted set, a deletion.
const RECORDS: &str = "
    03 00 0100 6b   00 20 07000000 0900000000000000 0068e5cf8b010000 03000000 02000000 6869
    01 05 0100 7a   04 00 00000000 0a00000000000000 ffffffffffffffff 00000000 11000000
                    08000000 000000000000f83f 01000000 6d
    04 05 0100 7a";
/// What precedes them in their file, and what follows.
const BEFORE: &str = "
    524c534e41502d43 03000000 8877665544332211 00000000 5e00000000000000 5e00000000000000
    8b9b47d377a3bd10 dcd6e57210bd8b1a";
const AFTER: &str = "
    0000000000000000 0000000000000000 c294d3380580062d fe07e3f6ca2e9465";
/// A file with four times these records under LZ4, which any release must read, however it compresses itself.
const COMPRESSED: &str = "
    524c534e41502d43 02000000 8877665544332211 00000000 5a00000000000000 7801000000000000
    25640f7244f70a84 ce978e653f074211 d3030001006b00200700000009000100
    f10868e5cf8b01000003000000020000 006869010501007a041e00110a060033
    0000ff0100000c005011000000080900 01020080f83f010000006d0434000f5e 00ff02606d040501007a
    0000000000000000 0000000000000000 c294d3380580062d b84dbd084183b4d5";
/// The manifest of the first file in format 2, whose layout format 3 keeps; `*N` repeats a word.
const MANIFEST: &str = "
    524c534e41502d4d 02000000 9f030000 8877665544332211 05302e312e30 0161 0c00000000000000
    cdab000000000000 0100000000000000 0200000000000000 0300000000000000 01 01000000 b600000000000000
    d8375c9e46ca9337 0100000000000000*2 0000010000000000 0b00000000000000 0100000000000000
    0000000000000000*15 0400000000000000 ffffffffffffffff*15 0000000000000000*3 2b00000000000000
    0000000000000000*60 050102030400060708090a0b0c0d0e0f 06000000 6f7061717565 7d2115e70622c7c7";

fn bytes(text: &str) -> Vec<u8> {
    let word = |word: &str| {
        let (digits, times) = word.split_once('*').unwrap_or((word, "1"));
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("two digits");
        let once: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
        once.repeat(times.parse().expect("a number"))
    };
    text.split_whitespace().flat_map(word).collect()
}

fn records() -> [SavedRecord<'static>; 3] {
    let string = SavedItem {
        is_first: true,
        is_last: true,
        value_type: ValueType::String,
        marks: 0x20,
        flags: 7,
        version: 9,
        deadline: Deadline::from_millis(1_700_000_000_000),
        idle_seconds: 3,
    };
    let part = SavedItem {
        is_first: true,
        is_last: false,
        value_type: ValueType::SortedSet,
        marks: 0,
        flags: 0,
        version: 10,
        deadline: Deadline::NEVER,
        idle_seconds: 0,
    };
    let other = Key { database: Database::from_bits(5), bytes: b"z" };
    let key = Key { database: Database::FIRST, bytes: b"k" };
    let member = b"\x08\0\0\0\0\0\0\0\0\0\xf8\x3f\x01\0\0\0m";
    [
        SavedRecord { key, item: Some(string), content: b"hi" },
        SavedRecord { key: other, item: Some(part), content: member },
        SavedRecord::deletion(other),
    ]
}

#[test]
fn records_and_their_types_have_these_bytes() {
    let (golden, mut written) = (bytes(RECORDS), Vec::new());
    records().iter().for_each(|record| record.put(&mut written));
    assert_eq!(written, golden);
    assert_eq!(SavedRecords::new(&golden).collect::<Vec<_>>(), records().map(Ok));
    assert_eq!(
        ValueType::ALL.map(ValueType::name),
        ["string", "list", "set", "hash", "zset", "stream", "ReJSON-RL", "MBbloom--"]
    );
}

#[test]
fn a_file_and_its_manifest_have_these_bytes() {
    let mut summary = CoreSummary { memory_bytes: 65_536, next_version: 11, ..Default::default() };
    summary.count(&records()[0].item.expect("a string"), 3);
    summary.shown.swap(0, 5);
    summary.recovery_metadata = b"opaque".into();
    (summary.flushed[0], summary.flush_due[0]) = (1, Deadline::from_millis(4));
    let mut writer = BatchWriter::with_format(3, Vec::new(), ID, 0, SnapshotCompression::None)
        .expect("in memory");
    writer.write(&bytes(RECORDS)).expect("in memory");
    let file = writer.finish(summary).expect("in memory");
    let [boot, begun, ended] = [1, 2, 3].map(Instant::from_millis);
    let origin = SnapshotOrigin { node: "a".into(), ring: 12, hash_seed: 0xabcd };
    let (release, files) =
        ("0.1.0".into(), vec![CoreFile { checksum: 0x3793_ca46_9e5c_37d8, ..file }]);
    let manifest = SnapshotManifest {
        format: 2,
        id: ID,
        release,
        origin,
        boot,
        begun,
        ended,
        is_final: true,
        files,
    };
    assert_eq!(*writer.out(), [BEFORE, RECORDS, AFTER].map(bytes).concat());
    assert_eq!(manifest.encode(), bytes(MANIFEST));
    assert_eq!(SnapshotManifest::decode(&bytes(MANIFEST)), Ok(manifest));
}

#[test]
fn a_compressed_file_with_these_bytes_is_read() {
    let golden = bytes(COMPRESSED);
    let checksum = u64::from_le_bytes(*golden.last_chunk().expect("an end marker"));
    let file = CoreFile { bytes: golden.len() as u64, checksum, summary: CoreSummary::default() };
    let mut reader = BatchReader::new(&golden[..], ID, 0, &file).expect("it is sound");
    let batch = reader.next_batch().expect("it is sound").expect("it has one");
    assert!(batch.eq(records().repeat(4).into_iter().map(Ok)));
    assert!(reader.next_batch().is_ok_and(|end| end.is_none()));
}
