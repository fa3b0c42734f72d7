//! Tests the encodings that the servers of the process tests do not write, round trips, and bad input.

use ringlane_seeded::collection::vec;
use ringlane_seeded::prelude::*;
use ringlane_types::ValueType;
use ringlane_types::key::{Database, Key};
use ringlane_types::time::{Deadline, Instant};

use crate::checksum::CHECKSUM;
use crate::packed::Listpack;
use crate::*;

const LIMIT: usize = 1 << 20;
const VERSIONS: [RdbVersion; 3] = [RdbVersion::Redis70, RdbVersion::Redis74, RdbVersion::Valkey9];

/// From Redis 8.8: three entries, of which one was released by XNACK and one added with IDMP.
const STREAM: &[u8] = b"\x1b\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01@AA\0\0\0\x16\0\x03\x01\0\x01\
    \x01\x01\x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\x02\x01\x01\x01\0\x01\x81b\x02\x04\
    \x01\0\x01\xf4z\xd1.\xc1\xa2\x01\0\0\t\xdf\xff\x02\x01\x01\x81k\x02\x81v\x02\x06\x01\xff\x03\x81\
    \0\0\x01\xa2\xc1.\xd1{\0\x01\x01\0\0\x03\x01\x01g\x02\x01\x02\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\
    \x01\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01j\xd1.\xc1\xa2\x01\0\0\x01\x01\x01c\
    j\xd1.\xc1\xa2\x01\0\0j\xd1.\xc1\xa2\x01\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01\x01\0\0\0\0\
    \0\0\0\x01\0\0\0\0\0\0\0\x01@d@d\x01\x02p1\x01\x02i1\x81\0\0\x01\xa2\xc1.\xd1{\0\x01\0";

/// Values of each older or rarer encoding, and their strings.
const SAMPLES: [(&[u8], &str); 12] = [
    (b"\x01\x03\xc0\xfe\xc1\x39\x30\xc2\0\0\0\x80", "-2 12345 -2147483648"),
    (b"\x01\x01\xc3\x06\x0c\x01ab\xe0\x01\x01", "abababababab"),
    (b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff", "1.5e0 a inf b -inf c"),
    (b"\x09\x0f\x02\x01a\x01\x02b..\x01c\x02\0de\xff", "a b c de"),
    (
        b"\x0a\x19\x19\0\0\0\0\0\0\0\x04\0\0\x01a\x03\xfd\x02\xf0\xff\xff\xfe\x05\xc0\0\x01\xff",
        "a 12 -65537 256",
    ),
    (b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x07\0", "-1 7"),
    (b"\x0c\x10\x10\0\0\0\0\0\0\0\x02\0\0\x01m\x03\xf3\xff", "2e0 m"),
    (b"\x0d\x19\x19\0\0\0\0\0\0\0\x02\0\0\x80\0\0\0\x01f\xfe\0\0\0\0\xfe\x80\xff", "f -128"),
    (b"\x0e\x01\x0f\x0f\0\0\0\0\0\0\0\x01\0\0\x40\x01a\xff", "a"),
    (b"\x16\x02\0\x01a\x01b\x41\0\x01c\x01d", "a b c d c \\x00\\x01\\x00\\x00\\x00\\x00"),
    (b"\x18\x10\0\0\0\0\0\0\0\x01\x02\x01a\x01b", "a b a \\x11\\x00\\x00\\x00\\x00\\x00"),
    (
        b"\x19\x05\0\0\0\0\0\0\0\x0f\x0f\0\0\0\x03\0\x81a\x02\x81b\x02\x05\x01\xff",
        "a b a \\x05\\x00\\x00\\x00\\x00\\x00",
    ),
];

fn sealed(data: &[u8], version: u8) -> Vec<u8> {
    let summed = [data, &[version, 0]].concat();
    [&summed[..], &CHECKSUM.checksum(&summed).to_le_bytes()].concat()
}

fn read(data: &[u8]) -> Result<Value, RdbFault> {
    read_payload(&sealed(data, 14), LIMIT)
}

fn records(file: &[u8]) -> Result<Vec<Record>, RdbFault> {
    let mut reader = FileReader::new(file, LIMIT)?;
    std::iter::from_fn(|| reader.next_record().transpose()).collect()
}

fn written(value: &Value, version: RdbVersion) -> Result<Vec<u8>, RdbFault> {
    let mut writer = FileWriter::new(Vec::new(), version, Instant::default())?;
    writer.key(Key { database: Database::FIRST, bytes: b"key" }, Deadline::NEVER, value)?;
    Ok(writer.finish()?)
}

fn rewritten(value: &Value, version: RdbVersion) -> Value {
    match records(&written(value, version).unwrap()).unwrap().pop() {
        Some(Record::Key { value, .. }) => value.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn older_and_rarer_encodings_are_read() {
    for (data, expected) in SAMPLES {
        let value = read(data).unwrap_or_else(|fault| panic!("{expected}: {fault}"));
        let strings: Vec<_> = value.strings().map(|it| it.escape_ascii().to_string()).collect();
        assert_eq!(strings.join(" "), expected);
    }
}

#[test]
fn a_stream_of_redis_8_keeps_its_released_entry() {
    let value = read(STREAM).unwrap();
    // The floor, a consumer, the group, one owned and two pending entries, and three entries.
    assert_eq!(value.strings().count(), 9);
    // On the way out, the released entry gets a consumer without a name.
    assert_eq!(rewritten(&value, RdbVersion::Redis74).strings().count(), 11);
}

#[test]
fn keys_of_modules_and_arrays_are_named_and_passed_over() {
    let module = b"\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x02\x09\x05\x02{}\x03....\0";
    let array = b"\x1c\x01a\x02\x01\x01\0\x03\x01x\x01\x01........";
    let others =
        b"\xf7\x01\x02\x02\0\xf4\x01\x02\x03\xf3\x01....\x02\x01\0\xfd\x01\0\0\0\xf8\x01\xf9\x01";
    let file =
        [b"REDIS0014", &module[..], array, others, b"\0\x01k\x01v\xff\0\0\0\0\0\0\0\0"].concat();
    let key =
        |key: &[u8], deadline, value| Record::Key { database: 0, key: key.into(), deadline, value };
    let expected = [
        key(b"m", Deadline::NEVER, Err(crate::BINARY_JSON.into())),
        key(b"a", Deadline::NEVER, Err("arrays are not supported".into())),
        key(b"k", Deadline::from_millis(1000), Ok(Value::string(b"v".into()))),
    ];
    assert_eq!(records(&file).unwrap(), expected);
}

#[test]
fn a_value_that_expands_beyond_the_limit_is_refused() {
    assert!(matches!(read(b"\0\xc3\x01\x81\x7f\0\0\0\0\0\0\0x"), Err(RdbFault::TooLong)));
    let unlimited = read_payload(&sealed(b"\0\x81\x7f\0\0\0\0\0\0\0x", 9), usize::MAX);
    assert!(matches!(unlimited, Err(RdbFault::Truncated)));
    // Each entry of ten bytes repeats a name of 4,000.
    let mut node = Listpack::default();
    [1000, 0, 1].into_iter().for_each(|number| node.number(number));
    node.text(&[b'n'; 4000]);
    node.number(0);
    (1..1000).flat_map(|it| [2, it, 0, 0, 4]).for_each(|number| node.number(number));
    let node = node.finish();
    let data = [b"\x0f\x01\x10", &[0; 16][..], b"\x80", &(node.len() as u32).to_be_bytes(), &node];
    assert!(matches!(read(&data.concat()), Err(RdbFault::TooLong)));
}

#[test]
fn no_damaged_file_or_payload_is_accepted() {
    let (payload, file) =
        (sealed(STREAM, 14), written(&read(STREAM).unwrap(), VERSIONS[2]).unwrap());
    let flipped =
        |bytes: &[u8], at: usize| [&bytes[..at], &[bytes[at] ^ 4], &bytes[at + 1..]].concat();
    for at in 0..payload.len() {
        assert!(read_payload(&payload[..at], LIMIT).is_err());
        assert!(read_payload(&flipped(&payload, at), LIMIT).is_err());
    }
    assert!((0..file.len()).all(|at| records(&file[..at]).is_err()));
    assert!((0..file.len()).all(|at| records(&flipped(&file, at)).is_err()));
    assert!(matches!(read(b"\x01\0"), Err(RdbFault::Malformed)), "an empty list");
}

#[test]
fn a_dump_of_functions_is_read() {
    let libraries = read_libraries(&sealed(b"\xf5\x01a\xf5\x02bc", 10), LIMIT).unwrap();
    assert_eq!(libraries, [&b"a"[..], b"bc"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(5_000, 500_000)))]

    #[test]
    fn changed_input_with_a_right_checksum_is_refused_or_can_be_written(
        sample in 0..2 * SAMPLES.len(),
        changes in vec((any::<usize>(), any::<u8>()), 1..4),
        version in prop_oneof![Just(14), Just(80)],
    ) {
        let mut data = SAMPLES.get(sample).map_or(STREAM, |it| it.0).to_vec();
        for (at, byte) in changes {
            let at = at % data.len();
            data[at] = byte;
        }
        if let Ok(value) = read_payload(&sealed(&data, version), LIMIT) {
            prop_assert_eq!(rewritten(&value, RdbVersion::Valkey9).value_type, value.value_type);
        }
    }

    #[test]
    fn a_hash_is_read_as_it_was_written(
        fields in vec((vec(any::<u8>(), 0..80), ringlane_seeded::option::of(1..1u64 << 48)), 1..5),
    ) {
        let mut hash = Value::new(ValueType::Hash);
        for (number, (value, deadline)) in fields.iter().enumerate() {
            hash.push_field(Field { name: &[number as u8], value, deadline: *deadline });
        }
        for version in VERSIONS.into_iter().filter(|it| it.holds(&hash)) {
            prop_assert_eq!(&rewritten(&hash, version), &hash);
        }
    }
}
