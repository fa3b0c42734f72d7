//! Conversions between Rust types and stored bytes.
//!
//! Strings are UTF-8 and numbers are decimal text, so counters and other clients can read them.

use crate::error::{BoxError, Error, ErrorKind, Result};

/// A type that can be stored.
pub trait ToValue {
    /// Returns the bytes to store.
    fn to_value(&self) -> Result<Vec<u8>>;
}

/// A type that can be read.
pub trait FromValue: Sized {
    /// Converts stored bytes.
    fn from_value(bytes: Vec<u8>) -> Result<Self>;
}

fn failed(error: impl Into<BoxError>) -> Error {
    Error::caused_by(ErrorKind::Conversion, error)
}

impl<T: ToValue + ?Sized> ToValue for &T {
    fn to_value(&self) -> Result<Vec<u8>> {
        T::to_value(self)
    }
}

impl<const N: usize> ToValue for [u8; N] {
    fn to_value(&self) -> Result<Vec<u8>> {
        Ok(self.to_vec())
    }
}

macro_rules! bytes {
    ($($type:ty),*) => {$(
        impl ToValue for $type {
            fn to_value(&self) -> Result<Vec<u8>> {
                Ok(AsRef::<[u8]>::as_ref(self).to_vec())
            }
        }
    )*};
}
bytes!([u8], Vec<u8>, str, String);

impl FromValue for Vec<u8> {
    fn from_value(bytes: Vec<u8>) -> Result<Self> {
        Ok(bytes)
    }
}

impl FromValue for String {
    fn from_value(bytes: Vec<u8>) -> Result<Self> {
        String::from_utf8(bytes).map_err(|error| failed(error.utf8_error()))
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl ToValue for $type {
            fn to_value(&self) -> Result<Vec<u8>> {
                Ok(self.to_string().into_bytes())
            }
        }

        impl FromValue for $type {
            fn from_value(bytes: Vec<u8>) -> Result<Self> {
                String::from_value(bytes)?.trim_end().parse().map_err(failed)
            }
        }
    )*};
}
numbers!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, f32, f64);

/// A value that is stored as JSON.
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

#[cfg(feature = "json")]
impl<T: serde::Serialize> ToValue for Json<T> {
    fn to_value(&self) -> Result<Vec<u8>> {
        serde_json::to_vec(&self.0).map_err(failed)
    }
}

#[cfg(feature = "json")]
impl<T: serde::de::DeserializeOwned> FromValue for Json<T> {
    fn from_value(bytes: Vec<u8>) -> Result<Self> {
        serde_json::from_slice(&bytes).map(Self).map_err(failed)
    }
}

/// A value that is stored as MessagePack, with the names of its fields.
#[cfg(feature = "msgpack")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessagePack<T>(pub T);

#[cfg(feature = "msgpack")]
impl<T: serde::Serialize> ToValue for MessagePack<T> {
    fn to_value(&self) -> Result<Vec<u8>> {
        rmp_serde::to_vec_named(&self.0).map_err(failed)
    }
}

#[cfg(feature = "msgpack")]
impl<T: serde::de::DeserializeOwned> FromValue for MessagePack<T> {
    fn from_value(bytes: Vec<u8>) -> Result<Self> {
        rmp_serde::from_slice(&bytes).map(Self).map_err(failed)
    }
}

/// The reply to a Redis command, in the types of RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A null.
    Nil,
    /// An integer.
    Integer(i64),
    /// A status or a string.
    Bytes(Vec<u8>),
    /// An array.
    Array(Vec<Reply>),
    /// An error inside an array.
    Error(String),
}

impl Reply {
    /// Converts a string or an integer. A null is `None`.
    pub fn parse<T: FromValue>(self) -> Result<Option<T>> {
        match self {
            Self::Nil => Ok(None),
            Self::Integer(number) => T::from_value(number.to_value()?).map(Some),
            Self::Bytes(bytes) => T::from_value(bytes).map(Some),
            Self::Array(_) => Err(failed("the reply is an array")),
            Self::Error(message) => Err(Error::new(ErrorKind::Command, message)),
        }
    }

    /// Converts each element of an array. A null is an empty array.
    pub fn parse_array<T: FromValue>(self) -> Result<Vec<T>> {
        let element = |reply: Self| reply.parse()?.ok_or_else(|| failed("an element is null"));
        match self {
            Self::Nil => Ok(Vec::new()),
            Self::Array(elements) => elements.into_iter().map(element).collect(),
            _ => Err(failed("the reply is not an array")),
        }
    }
}
