#![no_main]
//! Fuzzes the parsers of JSON text and paths. The first line is a document, and the others are the arguments of every
//! command. A document that is accepted must be valid for serde_json too, and keep its text when it is stored again.

use ringlane_json::{Limits, rows_of, run, text_of};
use ringlane_types::call::{Arguments, KeyCommand::*};

const LIMITS: Limits = Limits { added_bytes_max: 1 << 20, reply_bytes_max: 1 << 20 };
const DOCUMENT: &[u8] = br#"{"a":[1,2.5,"three",{"a":null,"b":[true,{}]}],"b":{"a":"text"}}"#;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut lines = input.split(|byte| *byte == b'\n');
    let document = lines.next().unwrap_or_default();
    let rows = rows_of(document).or_else(|_| rows_of(DOCUMENT)).unwrap();
    let text = text_of(Arguments(&rows)).unwrap();
    serde_json::from_slice::<serde::de::IgnoredAny>(&text).unwrap();
    assert_eq!(rows_of(&text).unwrap(), rows);

    let rows = Vec::from_iter(Arguments(&rows));
    let mut arguments = Vec::new();
    lines.for_each(|word| Arguments::push(&mut arguments, word));
    for command in [JsonGet, JsonResp, JsonSet, JsonMerge, JsonDel, JsonNumIncrBy, JsonArrInsert] {
        let _ = run(command, Arguments(&arguments), &rows[..], LIMITS, &mut Vec::new());
    }
});
