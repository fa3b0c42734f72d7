//! Decoded Pub/Sub commands (SUBSCRIBE, PUBLISH and others) and CLIENT TRACKING, and the encoding
//! of their confirmations and pushes.

use super::encode::number;
use super::{RespCommand, RespForm};
use crate::Output;
use crate::node_query::Tracking;
use ringlane_types::channel::ChannelKind;

/// A Pub/Sub command. The connection's core executes the command directly, after the pending
/// requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelCommand<'b> {
    /// Subscribe to one name.
    Subscribe(ChannelKind, &'b [u8]),
    /// End one subscription.
    Unsubscribe(ChannelKind, &'b [u8]),
    /// End all subscriptions of a kind.
    UnsubscribeAll(ChannelKind),
    /// RESET: end all subscriptions without confirmations, stop client tracking, and log out.
    Forget,
    /// CLIENT TRACKING: notify the client when keys change.
    Track(Tracking<'b>),
    /// Send a message to all subscribers of a channel.
    Publish {
        /// [`ChannelKind::Channel`] or [`ChannelKind::Shard`].
        kind: ChannelKind,
        /// The channel's name.
        channel: &'b [u8],
        /// The message.
        message: &'b [u8],
    },
}

/// Writes a subscribe or unsubscribe confirmation. `name` is `None` if there was no subscription to
/// end; `count` subscriptions remain.
pub fn encode_confirmation(
    form: RespForm,
    name: Option<&[u8]>,
    count: usize,
    out: &mut dyn Output,
) {
    let word = match form.command {
        RespCommand::Subscribe => "subscribe",
        RespCommand::PSubscribe => "psubscribe",
        RespCommand::SSubscribe => "ssubscribe",
        RespCommand::Unsubscribe => "unsubscribe",
        RespCommand::PUnsubscribe => "punsubscribe",
        RespCommand::SUnsubscribe => "sunsubscribe",
        other => unreachable!("{other:?} is not confirmed"),
    };
    out.bytes(if form.version3 { b">3\r\n" } else { b"*3\r\n" });
    bulk(word.as_bytes(), out);
    match name {
        Some(name) => bulk(name, out),
        None => out.bytes(if form.version3 { b"_\r\n" } else { b"$-1\r\n" }),
    }
    number(b":", count as i64, out);
}

/// Writes the number of clients that received a message.
pub fn encode_receivers(count: u32, out: &mut dyn Output) {
    number(b":", count.into(), out);
}

/// Writes a push message; as an array for RESP2, which has no push type.
pub fn encode_push(push: &[u8], version3: bool, out: &mut dyn Output) {
    assert_eq!(push.first(), Some(&b'>'), "a push");
    if version3 {
        return out.bytes(push);
    }
    out.bytes(b"*");
    out.bytes(&push[1..]);
}

fn bulk(bytes: &[u8], out: &mut dyn Output) {
    number(b"$", bytes.len() as i64, out);
    out.bytes(bytes);
    out.bytes(b"\r\n");
}
