//! The values of modules. Only JSON documents can be read and written, as the text that RedisJSON and valkey-json save.

use ringlane_types::ValueType;

use crate::fault::{Outcome, RdbFault, require};
use crate::input::Input;
use crate::value::Value;

/// The reason for skipping a document that RedisJSON has saved in its binary form.
pub const BINARY_JSON: &str = "the JSON document is in the binary form of Redis 8.8: copy it from a running server with --peer";
/// The reason for skipping a Bloom filter of Redis or Valkey.
pub const FOREIGN_FILTER: &str =
    "a Bloom filter of Redis or Valkey hashes its items differently: add them again";

/// The characters of the name of a module's type, by their six bits.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;
/// The version in which a document is one string of text.
const TEXT_VERSION: u64 = 3;
/// Precedes a string in a module's data.
pub(crate) const STRING_TAG: u64 = 5;

/// The name in the id of a module's type: nine characters of six bits, before ten bits of version.
pub(crate) fn module_type(id: u64) -> String {
    (0..9).map(|place| char::from(ALPHABET[(id >> (58 - 6 * place)) as usize & 63])).collect()
}

/// The id under which a document is saved.
pub(crate) fn json_id() -> u64 {
    let bits = |byte| ALPHABET.iter().position(|it| *it == byte).expect("a character of names");
    let name = ValueType::Json.name().bytes().fold(0, |name, byte| name << 6 | bits(byte) as u64);
    name << VERSION_BITS | TEXT_VERSION
}

/// Reads all of a module's value, even if it is not supported.
pub(crate) fn read(input: &mut Input<'_>) -> Outcome<Value> {
    let id = input.length()?;
    let mut text = None;
    if id == json_id() {
        require(input.length()? == STRING_TAG)?;
        text = Some(input.string()?);
    }
    input.skip_module_data()?;
    let why = match (text, module_type(id).as_str()) {
        (Some(text), _) => return Value::json(&text).map_err(RdbFault::Unsupported),
        (_, "ReJSON-RL") if id > json_id() => BINARY_JSON.into(),
        (_, "MBbloom--" | "bloomfltr") => FOREIGN_FILTER.into(),
        (_, "ReJSON-RL") => "the JSON document was saved by RedisJSON 1".into(),
        (_, name) => format!("the module type {name} is not supported"),
    };
    Err(RdbFault::Unsupported(why))
}
