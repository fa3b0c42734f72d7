//! The encoded requests or responses of a transaction, stored back to back in one buffer.

use ringlane_types::codec;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::request::{Request, Response};

/// The first capacity of a list: enough for most transactions, which then never reallocate.
const FIRST_BYTES: usize = 256;

/// A list that is read from its beginning.
#[derive(Debug, Default)]
pub(super) struct Messages {
    bytes: Vec<u8>,
    count: usize,
}

/// A response as the codec writes it.
pub(super) fn encoded(response: &Response<'_>) -> Vec<u8> {
    let mut bytes = vec![0; codec::encoded_response_bytes(response)];
    codec::encode_response(response, &mut bytes);
    bytes
}

impl Messages {
    /// Appends a message of `bytes` bytes, which `write` fills in.
    pub(super) fn push(&mut self, bytes: usize, write: impl FnOnce(&mut [u8])) {
        if self.bytes.capacity() == 0 {
            self.bytes = Vec::with_capacity(FIRST_BYTES.max(size_of::<u32>() + bytes));
        }
        let start = self.bytes.len() + size_of::<u32>();
        self.bytes.extend_from_slice(&(bytes as u32).to_le_bytes());
        self.bytes.resize(start + bytes, 0);
        write(&mut self.bytes[start..]);
        self.count += 1;
    }

    /// Appends a request.
    pub(super) fn push_request(&mut self, request: &Request<'_>) {
        let bytes = codec::encoded_request_bytes(request);
        self.push(bytes, |place| codec::encode_request(request, place));
    }

    /// Appends a response. `ReplyTooLarge` means that the request had no effect, and is stored as
    /// an error.
    pub(super) fn push_reply(&mut self, response: &Response<'_>) {
        let mut refusal = Vec::new();
        let response = match response {
            Response::ReplyTooLarge { .. } => {
                let text = "ERR the answers of the transaction have become too long for this one";
                DataWriter(&mut refusal).error(text);
                &Response::Data(EncodedResp(&refusal))
            }
            response => response,
        };
        let bytes = codec::encoded_response_bytes(response);
        self.push(bytes, |place| codec::encode_response(response, place));
    }

    /// Returns the message at byte offset `position`, and the offset of the next one.
    pub(super) fn at(&self, position: usize) -> Option<(&[u8], usize)> {
        let (length, rest) = self.bytes.get(position..)?.split_first_chunk::<4>()?;
        let bytes = u32::from_le_bytes(*length) as usize;
        Some((&rest[..bytes], position + size_of::<u32>() + bytes))
    }

    /// Iterates over the messages in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut position = 0;
        std::iter::from_fn(move || {
            let (message, next) = self.at(position)?;
            position = next;
            Some(message)
        })
    }

    /// The number of messages.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Length of the list in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }
}
