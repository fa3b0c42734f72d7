#![no_main]
//! Fuzzes the readers of each snapshot file, of the warm-restart memory header, and of the records
//! in a batch with a valid checksum.

use ringlane_snapshot::{BatchReader, CoreFile, MemoryHeader, SavedRecords, SnapshotManifest};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let _ = SnapshotManifest::decode(input);
    let _ = MemoryHeader::decode(input, 1).map(|header| header.terms.file_bytes());
    let file = CoreFile { bytes: input.len() as u64, checksum: 0, summary: Default::default() };
    if let Ok(mut reader) = BatchReader::new(input, 0, 0, &file) {
        while let Ok(Some(_)) = reader.next_batch() {}
    }
    let mut sound = Vec::new();
    SavedRecords::new(input).map_while(Result::ok).for_each(|record| record.put(&mut sound));
    assert!(input.starts_with(&sound), "a record has one form");
});
