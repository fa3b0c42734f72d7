//! Reads the payloads of DUMP and FUNCTION DUMP: RDB data, its version as u16, and a checksum.

use crate::checksum::CHECKSUM;
use crate::fault::{Outcome, RdbFault, require};
use crate::file::{KEY_METADATA, LIBRARY};
use crate::input::Input;
use crate::reading::{VALKEY_VERSION, ValueReader};
use crate::value::Value;

const TAIL_BYTES: usize = 10;
/// A slice ends with the part that reaches this much input or output.
const SLICE_BYTES: usize = 8 << 10;

/// Returns the data and the version of a payload whose checksum is right.
fn open(payload: &[u8]) -> Outcome<(&[u8], u16)> {
    let (summed, sum) = payload.split_last_chunk().ok_or(RdbFault::Checksum)?;
    match summed.split_last_chunk() {
        Some((data, &[version @ 1..=255, 0]))
            if CHECKSUM.checksum(summed) == u64::from_le_bytes(*sum) =>
        {
            Ok((data, version.into()))
        }
        _ => Err(RdbFault::Checksum),
    }
}

/// Reads the payload of DUMP in slices, so that a server can do other work between them.
#[derive(Debug)]
pub struct PayloadReader {
    reader: ValueReader,
    position: usize,
    bytes_max: usize,
}

impl PayloadReader {
    /// Verifies the checksum. The value may expand to `bytes_max`.
    ///
    /// # Errors
    /// Here and below, the fault that ends the reading.
    pub fn new(payload: &[u8], bytes_max: usize) -> Result<Self, RdbFault> {
        let (mut rest, version) = open(payload)?;
        let mut input = Input { bytes: &mut rest, bytes_max };
        let mut code = input.byte()?;
        if code == KEY_METADATA && version < VALKEY_VERSION {
            code = input.skip_key_metadata().and_then(|_| input.byte())?;
        }
        let position = payload.len() - TAIL_BYTES - rest.len();
        Ok(Self { reader: ValueReader::new(code, version)?, position, bytes_max })
    }

    /// Reads the next slice of the same payload. Returns the value after the last.
    pub fn read_slice(&mut self, payload: &[u8]) -> Result<Option<Value>, RdbFault> {
        let data = &payload[self.position..payload.len() - TAIL_BYTES];
        let (mut rest, decoded) = (data, self.reader.bytes());
        while (data.len() - rest.len()).max(self.reader.bytes() - decoded) < SLICE_BYTES {
            let mut input = Input { bytes: &mut rest, bytes_max: self.bytes_max };
            if let Some(value) = self.reader.step(&mut input)? {
                return require(rest.is_empty() && !value.is_void()).map(|()| Some(value));
            }
        }
        self.position += data.len() - rest.len();
        Ok(None)
    }
}

/// Reads the payload of DUMP at once.
///
/// # Errors
/// The payload is unsound, or its value cannot be stored or expands beyond `bytes_max`.
pub fn read_payload(payload: &[u8], bytes_max: usize) -> Result<Value, RdbFault> {
    let mut reader = PayloadReader::new(payload, bytes_max)?;
    loop {
        if let Some(value) = reader.read_slice(payload)? {
            return Ok(value);
        }
    }
}

/// Returns the source code of each library in the payload of FUNCTION DUMP.
///
/// # Errors
/// The payload is unsound, or expands beyond `bytes_max`.
pub fn read_libraries(payload: &[u8], mut bytes_max: usize) -> Result<Vec<Vec<u8>>, RdbFault> {
    let (mut rest, mut libraries) = (open(payload)?.0, Vec::new());
    while let Some(code) = rest.split_off_first() {
        require(*code == LIBRARY)?;
        let library = Input { bytes: &mut rest, bytes_max }.string()?;
        bytes_max = bytes_max.checked_sub(library.len() + 1).ok_or(RdbFault::TooLong)?;
        libraries.push(library);
    }
    Ok(libraries)
}
