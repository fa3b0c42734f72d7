use ringlane_seeded::collection::vec;
use ringlane_seeded::prelude::*;
use ringlane_types::ValueType;
use ringlane_types::key::{Database, Key};
use ringlane_types::time::{Deadline, Instant};

use super::*;

const ID: u64 = 0x1122_3344_5566_7788;
const NOW: Instant = Instant::from_millis(1_700_000_000_000);

fn item(value_type: ValueType, idle_seconds: u32) -> SavedItem {
    let (marks, flags, version, deadline) = (0x20, 7, 9, Deadline::at(NOW));
    SavedItem {
        is_first: true,
        is_last: true,
        value_type,
        marks,
        flags,
        version,
        deadline,
        idle_seconds,
    }
}

/// The bytes of any record.
fn record() -> impl Strategy<Value = Vec<u8>> {
    let parts =
        (0..6usize, 0..16u8, vec(any::<u8>(), 1..9), vec(0..3u8, 0..40), any::<[bool; 2]>());
    parts.prop_map(|(kind, database, key, value, [is_first, is_last])| {
        let key = Key { database: Database::from_bits(database), bytes: &key };
        let item =
            ValueType::ALL.get(kind).map(|it| SavedItem { is_first, is_last, ..item(*it, 3) });
        let mut content = Vec::new();
        match item.map(|item| item.value_type) {
            None => {}
            Some(ValueType::String) => content = value,
            Some(_) => [&[1; 8], &value[..]].iter().for_each(|it| put_element(it, &mut content)),
        }
        let (record, mut bytes) = (SavedRecord { key, item, content: &content }, Vec::new());
        record.put(&mut bytes);
        assert_eq!(SavedRecords::new(&bytes).collect::<Vec<_>>(), [Ok(record)]);
        bytes
    })
}

fn write(batches: &[Vec<u8>], compression: SnapshotCompression) -> (Vec<u8>, CoreFile) {
    let mut writer = BatchWriter::new(Vec::new(), ID, 1, compression).expect("in memory");
    batches.iter().for_each(|batch| _ = writer.write(batch).expect("in memory"));
    let file = writer.finish(CoreSummary::default()).expect("in memory");
    (writer.out().clone(), file)
}

/// The records of a file, written again.
fn read(bytes: &[u8], file: &CoreFile) -> Result<Vec<u8>, SnapshotFault> {
    let (mut reader, mut all) = (BatchReader::new(bytes, ID, 1, file)?, Vec::new());
    while let Some(records) = reader.next_batch()? {
        for record in records {
            record?.put(&mut all);
        }
    }
    Ok(all)
}

fn manifest(summary: CoreSummary) -> SnapshotManifest {
    let (files, release) = (vec![CoreFile { bytes: 56, checksum: 5, summary }], "0.1.0".into());
    let (boot, begun) = (Instant::from_millis(1), Instant::from_millis(2));
    let origin = SnapshotOrigin { node: "node-a".into(), ring: 12, hash_seed: 0xabcd };
    SnapshotManifest {
        format: crate::FORMAT_VERSION,
        id: ID,
        release,
        origin,
        boot,
        begun,
        ended: NOW,
        is_final: true,
        files,
    }
}

fn flipped(bytes: &[u8], at: usize, bits: u8) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= bits;
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_file_is_read_whole_and_refused_if_cut_or_changed_at_any_byte(
        batches in vec(vec(record(), 0..5).prop_map(|records| records.concat()), 0..4),
        compresses: bool,
        bits in 1..=u8::MAX,
    ) {
        let compression = if compresses { SnapshotCompression::Lz4 } else { SnapshotCompression::None };
        let (bytes, file) = write(&batches, compression);
        prop_assert_eq!(file.bytes, bytes.len() as u64);
        prop_assert_eq!(read(&bytes, &file), Ok(batches.concat()));
        for at in 0..bytes.len() {
            prop_assert_eq!(read(&bytes[..at], &file), Err(SnapshotFault::Truncated));
            prop_assert!(read(&flipped(&bytes, at, bits), &file).is_err(), "byte {}", at);
        }
        prop_assert!(read(&[&bytes[..], &[0]].concat(), &file).is_err());
    }

    #[test]
    fn no_record_under_a_right_checksum_panics(record in record(), bits in 1..=u8::MAX) {
        for at in 0..record.len() {
            let changed = flipped(&record, at, bits);
            let (bytes, file) = write(std::slice::from_ref(&changed), SnapshotCompression::None);
            let outcome = read(&bytes, &file);
            prop_assert!(outcome == Ok(changed) || outcome == Err(SnapshotFault::Malformed));
        }
    }
}

#[test]
fn a_manifest_is_refused_if_cut_or_changed_at_any_byte() {
    let mut summary = CoreSummary { memory_bytes: 3, next_version: 4, ..CoreSummary::default() };
    summary.count(&item(ValueType::String, u32::MAX), 10);
    summary.shown.swap(0, 5);
    (summary.flushed[2], summary.flush_due[3]) = (8, Deadline::at(NOW));
    let manifest = manifest(summary);
    let bytes = manifest.encode();
    assert_eq!(SnapshotManifest::decode(&bytes), Ok(manifest));
    for at in 0..bytes.len() {
        assert_eq!(SnapshotManifest::decode(&bytes[..at]), Err(SnapshotFault::Truncated));
        assert!(SnapshotManifest::decode(&flipped(&bytes, at, 1 << (at % 8))).is_err(), "{at}");
    }
}

#[test]
fn foreign_newer_and_exchanged_files_are_told_apart() {
    let mut deletion = Vec::new();
    SavedRecord::deletion(Key { database: Database::FIRST, bytes: b"k" }).put(&mut deletion);
    let (bytes, file) = write(&[deletion.clone(), deletion.repeat(2)], SnapshotCompression::None);
    assert_eq!(read(&b"REDIS0011".repeat(9), &file), Err(SnapshotFault::Foreign));
    assert_eq!(read(&flipped(&bytes, 8, 4), &file), Err(SnapshotFault::OtherVersion(0)));
    assert_eq!(read(&flipped(&bytes, 12, 1), &file), Err(SnapshotFault::Misplaced));
    assert_eq!(
        read(&write(&[deletion], SnapshotCompression::None).0, &file),
        Err(SnapshotFault::Misplaced)
    );
    let without_first_batch = [&bytes[..24], &bytes[24 + 32 + 5..]].concat();
    assert_eq!(read(&without_first_batch, &file), Err(SnapshotFault::Damaged(24)));
}

#[test]
fn of_a_key_in_several_snapshots_one_whole_item_is_kept() {
    // Snapshot, key, version (0 for a deletion, 99 for a tombstone), and whether it is a first part.
    let all = [
        (0, "both", 7, true),
        (0, "both", 7, false),
        (0, "again", 1, true),
        (0, "again", 2, true),
        (0, "again", 2, false),
        (0, "gone", 3, true),
        (0, "gone", 0, true),
        (0, "dropped", 4, true),
        (0, "buried", 5, true),
        (1, "both", 6, true),
        (1, "both", 6, false),
        (1, "dropped", 0, true),
        (1, "buried", 99, true),
    ];
    let records = all.iter().zip(0..).map(|(&(from, key, version, is_first), number)| {
        let deadline = if version == 99 { Deadline::PAST } else { Deadline::NEVER };
        let item = SavedItem { is_first, version, deadline, ..item(ValueType::String, 0) };
        let key = Key { database: Database::FIRST, bytes: key.as_bytes() };
        ((from, number), SavedRecord { key, item: (version > 0).then_some(item), content: &[] })
    });
    for (compares_versions, expected) in [(false, &[3, 4, 9, 10][..]), (true, &[0, 1, 3, 4, 7])] {
        let mut choice = MergeChoice::new(compares_versions);
        records.clone().for_each(|(place, record)| choice.record(place, &record));
        let kept = records.clone().filter(|(place, record)| choice.keeps(*place, record, NOW));
        assert_eq!(kept.map(|(place, _)| place.1).collect::<Vec<u64>>(), expected);
    }
}

#[test]
fn compression_shortens_what_repeats() {
    let (key, mut batch) = (Key { database: Database::FIRST, bytes: b"k" }, Vec::new());
    SavedRecord { key, item: Some(item(ValueType::String, 0)), content: &[0; 100_000] }
        .put(&mut batch);
    let (bytes, file) = write(std::slice::from_ref(&batch), SnapshotCompression::Lz4);
    assert!(bytes.len() < 1000);
    assert_eq!(read(&bytes, &file), Ok(batch));
}

#[test]
fn of_more_than_fits_what_was_used_last_is_taken() {
    let idle = |number: u32| [0, 60, 3600, 86_400][number as usize % 4];
    let mut summary = CoreSummary { memory_bytes: 1000, ..CoreSummary::default() };
    (0..4000).for_each(|number| summary.count(&item(ValueType::String, idle(number)), 10));
    let manifest = manifest(summary);
    let taken = |memory_bytes| {
        let (selection, mut taken) = (LoadSelection::new(&manifest, memory_bytes, 16, NOW), [0; 4]);
        for number in 0..4000u32 {
            let key = Key { database: Database::FIRST, bytes: &number.to_le_bytes() };
            let record = SavedRecord {
                key,
                item: Some(item(ValueType::String, idle(number))),
                content: &[],
            };
            taken[number as usize % 4] +=
                u32::from(selection.judge(0, 0, &record) == LoadVerdict::Take(Database::FIRST));
        }
        taken
    };
    assert_eq!(taken(1000), [1000; 4]);
    assert!(matches!(taken(500), [1000, 750..850, 0, 0]), "{:?}", taken(500));
}
