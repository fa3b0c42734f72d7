//! Parses HTTP request bodies with chunked transfer coding (RFC 9112, section 7.1).
//!
//! An item's length must be known before the item is stored, so a chunked body stays in the
//! connection's input, charged to connection memory, until its last chunk arrives. Only the lines
//! between the data are parsed, each once. Rejected alternative: httparse's chunk-size parser,
//! which accepts a line end without CR and an empty size. A proxy could then disagree about where
//! the request ends.

use bumpalo::Bump;

use super::Refusal;

/// Maximum data bytes in a chunked body, since the data is copied in one go.
pub(super) const CHUNKED_BYTES_MAX: u64 = 1 << 20;
/// Maximum bytes of all framing lines of a body: enough for several thousand chunks.
const LINES_BYTES_MAX: usize = 64 << 10;
/// Longest line in bytes, including the line ending.
const LINE_BYTES_MAX: usize = 1 << 10;

const MALFORMED: Refusal = Refusal::bad_request("not a valid chunked body");
const TOO_MANY: Refusal =
    Refusal::bad_request("a body has at most 64 KiB besides its data: send longer chunks");

/// Which line comes next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Expected {
    #[default]
    Size,
    /// The empty line that ends a chunk's data.
    DataEnd,
    /// A trailer field, which is ignored, or the empty line that ends the body.
    Trailer,
}

/// A line of a body.
pub(super) struct Line {
    /// The line's length, including the line ending.
    pub bytes: usize,
    /// Length of the data that follows it.
    pub data_bytes: u32,
    /// The line expected after the data; `None` if the body has ended.
    pub next: Option<Expected>,
}

impl Expected {
    /// Parses the line at the start of `input`; `None` until the line is complete.
    ///
    /// # Errors
    /// The error reply for an invalid line. The input after such a line cannot be parsed.
    pub(super) fn line(self, input: &[u8]) -> Result<Option<Line>, Refusal> {
        let allowed = &input[..input.len().min(LINE_BYTES_MAX)];
        let Some(end) = memchr::memchr(b'\n', allowed) else {
            return if allowed.len() < LINE_BYTES_MAX { Ok(None) } else { Err(MALFORMED) };
        };
        let text = allowed[..end].strip_suffix(b"\r").filter(|text| !text.contains(&b'\r'));
        let (data_bytes, next) = match (self, text.ok_or(MALFORMED)?) {
            (Expected::Size, text) => match size(text).ok_or(MALFORMED)? {
                0 => (0, Some(Expected::Trailer)),
                bytes => (bytes, Some(Expected::DataEnd)),
            },
            (Expected::DataEnd, b"") => (0, Some(Expected::Size)),
            (Expected::DataEnd, _) => return Err(MALFORMED),
            (Expected::Trailer, b"") => (0, None),
            (Expected::Trailer, text) if is_field(text) => (0, Some(Expected::Trailer)),
            (Expected::Trailer, _) => return Err(MALFORMED),
        };
        Ok(Some(Line { bytes: end + 1, data_bytes, next }))
    }
}

/// Parses the chunk size at the start of a line. Chunk extensions are ignored.
fn size(line: &[u8]) -> Option<u32> {
    let (digits, rest) = line.split_at(line.iter().take_while(|it| it.is_ascii_hexdigit()).count());
    let is_valid = rest.is_empty() || rest.trim_ascii_start().starts_with(b";");
    u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok().filter(|_| is_valid)
}

/// Whether a line starts with `name:`. A proxy could take any other line for the next request.
fn is_field(line: &[u8]) -> bool {
    let name = &line[..memchr::memchr(b':', line).unwrap_or(0)];
    !name.is_empty() && name.iter().all(u8::is_ascii_graphic)
}

/// How far an arriving body has been read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scan {
    /// Where the next line begins, which may be beyond what has arrived.
    at: usize,
    /// Bytes of data that have been announced.
    data_bytes: u64,
    expected: Expected,
}

/// The result of scanning a body.
pub(super) enum Arrival<'b> {
    /// More is to come.
    Incomplete,
    /// The body is too long: it has at least this many bytes of data.
    TooLong(u64),
    /// The body's data, and its length in the input.
    Whole(&'b [u8], usize),
}

impl Scan {
    /// Continues scanning `body`, the bytes received so far of a body with at most `bytes_max`
    /// bytes of data.
    ///
    /// # Errors
    /// The error reply for an invalid body.
    pub(super) fn advance<'b>(
        &mut self,
        body: &[u8],
        bytes_max: u64,
        scratch: &'b Bump,
    ) -> Result<Arrival<'b>, Refusal> {
        while let Some(line) = self.expected.line(body.get(self.at..).unwrap_or_default())? {
            self.at += line.bytes + line.data_bytes as usize;
            self.data_bytes += u64::from(line.data_bytes);
            if self.data_bytes > bytes_max {
                return Ok(Arrival::TooLong(self.data_bytes));
            } else if self.at - self.data_bytes as usize > LINES_BYTES_MAX {
                return Err(TOO_MANY);
            }
            let Some(next) = line.next else {
                let data = scratch.alloc_slice_fill_copy(self.data_bytes as usize, 0);
                join(body, data);
                return Ok(Arrival::Whole(data, self.at));
            };
            self.expected = next;
        }
        Ok(Arrival::Incomplete)
    }
}

/// Copies the chunks of a valid body to `data`, which must have their total length.
fn join(mut body: &[u8], mut data: &mut [u8]) {
    while !data.is_empty() {
        let line = Expected::Size.line(body).ok().flatten().expect("it has been read before");
        let (chunk, rest) = body[line.bytes..].split_at(line.data_bytes as usize);
        data.split_off_mut(..chunk.len()).expect("it has been counted").copy_from_slice(chunk);
        body = &rest[b"\r\n".len()..];
    }
}
