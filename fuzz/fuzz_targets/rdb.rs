#![no_main]
//! Fuzzes the readers of RDB files and of DUMP payloads with a valid checksum. A value that is read
//! must be written as a file that can be read.

use crc::{CRC_64_REDIS, Crc};
use ringlane_rdb::{FileReader, FileWriter, RdbVersion, read_libraries, read_payload};
use ringlane_types::key::{Database, Key};
use ringlane_types::time::{Deadline, Instant};

const BYTES_MAX: usize = 1 << 20;
static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

fn is_sound(file: &[u8], bytes_max: usize) -> bool {
    FileReader::new(file, bytes_max).is_ok_and(|mut reader| {
        std::iter::from_fn(|| reader.next_record().transpose()).all(|record| record.is_ok())
    })
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    for (header, version) in [(b"REDIS0014", 14), (b"VALKEY080", 80)] {
        is_sound(&[header, input].concat(), BYTES_MAX);
        let mut payload = [input, &[version, 0]].concat();
        payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
        let _ = read_libraries(&payload, BYTES_MAX);
        let Ok(value) = read_payload(&payload, BYTES_MAX) else { continue };
        assert!(value.content.len() <= BYTES_MAX);
        for version in [RdbVersion::Redis70, RdbVersion::Redis74, RdbVersion::Valkey9] {
            let mut writer = FileWriter::new(Vec::new(), version, Instant::default()).unwrap();
            let key = Key { database: Database::FIRST, bytes: b"key" };
            assert_eq!(writer.key(key, Deadline::NEVER, &value).is_ok(), version.holds(&value));
            assert!(is_sound(&writer.finish().unwrap(), usize::MAX));
        }
    }
});
