//! Parses JSON request bodies: an item to store, and the fields that batch operations share with
//! it.
//!
//! A JSON string is stored as its bytes, so that all protocols read the same value. Any other JSON
//! value is stored as its text and marked in the client flags, so that it is returned with its
//! original type.

use base64ct::{Base64, Encoding};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::Context;
use ringlane_types::request::{Body, Store};
use ringlane_types::time::Deadline;

/// Maximum length in bytes of a JSON body, and of a value in a JSON reply: each is processed in one
/// go.
pub(super) const JSON_BYTES_MAX: u64 = 256 << 10;
/// Client flags that mark a value as JSON. Libraries use the lower 16 bits for their own types.
pub(super) const JSON_FLAGS: u32 = 1 << 24;

/// An item as a client describes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Item<'b> {
    #[serde(borrow)]
    pub value: Option<&'b RawValue>,
    pub value_base64: Option<String>,
    pub ttl: Option<Seconds>,
}

/// A TTL. JSON has one number type, so `60.0` is accepted like `60`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Seconds(u32);

impl TryFrom<f64> for Seconds {
    type Error = &'static str;

    fn try_from(number: f64) -> Result<Self, Self::Error> {
        let is_whole = f64::from(number as u32) == number;
        is_whole.then_some(Self(number as u32)).ok_or("a TTL is whole seconds up to 4294967295")
    }
}

/// The value, flags and TTL to store for an [`Item`].
#[derive(Debug, Default)]
pub(super) struct Content {
    pub value: Vec<u8>,
    flags: u32,
    ttl: Option<Seconds>,
}

/// Parses a JSON object.
///
/// # Errors
/// A message for the client if the text is invalid.
pub(super) fn object<'b, T: Deserialize<'b>>(text: &'b [u8]) -> Result<T, String> {
    // Serde would also accept an array, and map its elements to the fields.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err("not an object of JSON".into());
    }
    serde_json::from_slice(text).map_err(|error| error.to_string())
}

impl Content {
    /// Parses the body of a PUT.
    ///
    /// # Errors
    /// A message for the client if the body is invalid.
    pub(super) fn read(body: &[u8]) -> Result<Self, String> {
        let help = "send {\"value\": ...}, or another Content-Type to store the body as it is";
        object(body).and_then(Self::of).map_err(|why| format!("{help}: {why}"))
    }

    /// Converts a parsed item.
    ///
    /// # Errors
    /// A message for the client if the item is invalid.
    pub(super) fn of(item: Item<'_>) -> Result<Self, String> {
        let (value, flags) = match (item.value.map(RawValue::get), item.value_base64) {
            (Some(text), None) if text.starts_with('"') => {
                let string = serde_json::from_str::<String>(text);
                (string.map_err(|_| "the value is not valid Unicode")?.into_bytes(), 0)
            }
            (Some(text), None) => (text.into(), JSON_FLAGS),
            (None, Some(text)) => {
                (Base64::decode_vec(&text).map_err(|_| "valueBase64 is not valid Base64")?, 0)
            }
            _ => return Err("an item has either a value, which is not null, or valueBase64".into()),
        };
        Ok(Self { value, flags, ttl: item.ttl })
    }

    /// Sets the value, flags and TTL of `store`, whose key is `key_bytes` long.
    pub(super) fn fill<'b>(&self, store: &mut Store<'b>, key_bytes: usize, context: &Context<'b>) {
        let value_bytes = self.value.len() as u64;
        store.flags = self.flags;
        store.value = match context.limits.item_fits(key_bytes, self.flags, value_bytes) {
            true => Body::Bytes(context.scratch.alloc_slice_copy(&self.value)),
            false => Body::Refused(value_bytes),
        };
        if let Some(Seconds(seconds)) = self.ttl {
            store.deadline = Deadline::from_ttl_millis(u64::from(seconds) * 1000, context.now);
        }
    }
}
