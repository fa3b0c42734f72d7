//! Checks on a socketless node of one or two cores that a client's replies do not depend on how its
//! input is split.
//!
//! The split changes how requests are batched and forwarded to the other core, which replies are
//! queued, and which code path handles a long value.

use ringlane_protocol::{Decoder, Limits};
use ringlane_shard::{Eviction, ShardConfig};
use ringlane_testing::node::{NodeSettings, TestNode};

/// Feeds `input` whole, byte by byte, and in pieces whose size its first byte selects, and compares
/// the replies.
pub fn check(input: &[u8]) {
    let Some((&choice, input)) = input.split_first() else { return };
    let core_count = 1 + u32::from(choice & 1);
    let whole = replies(core_count, input, input.len().max(1));
    for piece in [1, 1 + usize::from(choice % 61)] {
        let pieces = replies(core_count, input, piece);
        assert_eq!(whole.escape_ascii().to_string(), pieces.escape_ascii().to_string());
    }
}

/// Returns all of a node's replies to `input`, which arrives in pieces.
fn replies(core_count: u32, input: &[u8], piece: usize) -> Vec<u8> {
    let mut node = TestNode::new(NodeSettings {
        core_count,
        shard: ShardConfig {
            memory_bytes: 1 << 20,
            item_bytes_max: 2048,
            eviction: Eviction::default(),
        },
        limits: Limits {
            item_bytes_max: 2048,
            line_bytes_max: 1 << 20,
            multiget_line_bytes_max: 1 << 20,
            body_bytes_streamed: 64,
            transaction_bytes_max: 1 << 20,
            ..Limits::default()
        },
        pipeline_requests_max: 40,
        pipeline_bytes_max: 1 << 20,
        unread_max: usize::MAX,
        ..NodeSettings::default()
    });
    node.talk(input, &vec![piece; input.len() / piece], &[piece]);
    match node.session.decoder {
        Decoder::Compact(_) => sorted_frames(&node.out.bytes),
        _ => node.out.bytes,
    }
}

/// The frames of a stream in an order that does not depend on which of them overtook which.
fn sorted_frames(mut stream: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    while let Some(header) = stream.first_chunk::<12>() {
        let fields = [(1, 4), (2, 8), (4, 8), (8, 4)];
        let fields: usize =
            fields.iter().filter(|(flag, _)| header[1] & flag != 0).map(|(_, bytes)| bytes).sum();
        let value = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
        let (frame, rest) = stream.split_at(12 + fields + header[3] as usize + value as usize);
        frames.push(frame);
        stream = rest;
    }
    assert!(stream.is_empty(), "half a frame was answered");
    frames.sort();
    frames.concat()
}
