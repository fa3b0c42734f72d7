//! Tests, on a node of two cores, that a delayed reply holds up only the later replies of its own
//! connection.

use super::LATER;
use crate::thread_cores::tests::MemoryNode;

#[test]
fn a_late_reply_delays_only_the_replies_behind_it() {
    let mut node = MemoryNode::start(2);
    let (patient, other) = (node.connect(0), node.connect(1));
    // Keys of both cores, behind the slow request.
    let sets: String = (0..20).map(|key| format!("set key{key} 0 0 1\r\nx\r\n")).collect();
    let requests = format!("get none\r\nwatch later\r\n{sets}get key7\r\n");
    assert_eq!(node.talk(&patient, &requests), "END\r\n");
    // The later requests have been executed, although their replies still wait.
    for key in 0..20 {
        let reply = node.talk(&other, &format!("get key{key}\r\n"));
        assert_eq!(reply, format!("VALUE key{key} 0 1\r\nx\r\nEND\r\n"));
    }
    assert_eq!(node.talk(&patient, ""), "", "no reply overtakes the late one");
    node.net.advance(LATER);
    let stored = "STORED\r\n".repeat(20);
    assert_eq!(node.talk(&patient, ""), format!("LATER\r\n{stored}VALUE key7 0 1\r\nx\r\nEND\r\n"));

    // The reply for a disconnected client is discarded.
    assert_eq!(node.talk(&other, "watch later\r\n"), "");
    node.net.close(other);
    assert_eq!(node.talk(&patient, "watch later\r\nmn\r\n"), "");
    node.net.advance(LATER);
    assert_eq!(node.talk(&patient, ""), "LATER\r\nMN\r\n");
}
