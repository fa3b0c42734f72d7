//! Encodes Pub/Sub messages and invalidations as RESP3 push frames.

use std::sync::Arc;

use ringlane_types::channel::ChannelKind;

const INVALIDATE: &[u8] = b">2\r\n$10\r\ninvalidate\r\n";

/// A message for the subscribers of a channel.
pub(crate) fn message(kind: ChannelKind, channel: &[u8], message: &[u8]) -> Arc<[u8]> {
    let word: &[u8] = if kind == ChannelKind::Shard { b"smessage" } else { b"message" };
    frame(&[word, channel, message])
}

/// A message for the subscribers of a pattern.
pub(crate) fn matched(pattern: &[u8], channel: &[u8], message: &[u8]) -> Arc<[u8]> {
    frame(&[b"pmessage", pattern, channel, message])
}

/// An invalidation for clients that cache a key, or for all keys if `key` is `None`.
pub(crate) fn invalidation(key: Option<&[u8]>) -> Arc<[u8]> {
    match key {
        None => [INVALIDATE, b"_\r\n"].concat().into(),
        Some(key) => {
            let length = format!("*1\r\n${}\r\n", key.len());
            [INVALIDATE, length.as_bytes(), key, b"\r\n"].concat().into()
        }
    }
}

/// Whether a frame is an invalidation. Only invalidations have two elements.
pub fn is_invalidation(frame: &[u8]) -> bool {
    frame.starts_with(b">2")
}

/// The key of an invalidation; `None` if it is for all keys.
pub fn invalidated_key(frame: &[u8]) -> Option<&[u8]> {
    let rest = frame.strip_prefix(INVALIDATE)?.strip_prefix(b"*1\r\n")?;
    let key_at = rest.iter().position(|byte| *byte == b'\n')? + 1;
    rest[key_at..].strip_suffix(b"\r\n")
}

/// Encodes a push that another client has redirected: unchanged for RESP3, or else as a message on
/// `__redis__:invalidate`.
pub(crate) fn redirected(push: &[u8], version3: bool) -> Option<Arc<[u8]>> {
    const MESSAGE: &[u8] = b">3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    let parts = match push.strip_prefix(INVALIDATE) {
        _ if version3 => return Some(push.into()),
        Some(b"_\r\n") => [MESSAGE, b"$-1\r\n"],
        keys => [MESSAGE, keys?],
    };
    Some(parts.concat().into())
}

fn frame(words: &[&[u8]]) -> Arc<[u8]> {
    const LENGTH_LINE_BYTES: usize = 24;
    let bytes = words.iter().map(|word| word.len() + LENGTH_LINE_BYTES).sum::<usize>();
    let mut frame = Vec::with_capacity(bytes + LENGTH_LINE_BYTES);
    let line = |frame: &mut Vec<u8>, kind, number: usize| {
        frame.push(kind);
        frame.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        frame.extend_from_slice(b"\r\n");
    };
    line(&mut frame, b'>', words.len());
    for word in words {
        line(&mut frame, b'$', word.len());
        frame.extend_from_slice(word);
        frame.extend_from_slice(b"\r\n");
    }
    frame.into()
}
