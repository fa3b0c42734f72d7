//! Tests, on a node of two cores, that a delayed reply holds up only the later replies of its own
//! connection.

use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use super::LATER;
use crate::{Core, NodeParts, SharedNode, mesh, setup};
use ringlane_config::{Config, ListenerKind, ListenerReach};
use ringlane_io::IoEvent;
use ringlane_testing::back_end::MemoryBackEnd;
use ringlane_testing::network::MemoryNet;
use ringlane_types::hash::HashSecret;

/// A node of two cores on a virtual clock.
struct TwoCores {
    net: MemoryNet,
    cores: Vec<(Core, MemoryBackEnd)>,
}

impl TwoCores {
    fn start() -> Self {
        let net = MemoryNet::new(1);
        let config = Config { cpus: vec![0; 2], memory_bytes: 64 << 20, ..Config::default() };
        let parts = NodeParts { host: net.host(), layers: None, scripts: None, other_files: 0 };
        let node = Arc::new(SharedNode::new(config, parts));
        let core = |(number, mesh)| {
            let engine = setup::engine(&node, number, 7, Rc::new(HashSecret::of_seed(1)));
            (
                Core::new(engine, node.clone(), mesh, Vec::new()),
                MemoryBackEnd::new(net.clone(), 4096),
            )
        };
        let cores =
            mesh::build(2, 1 << 16, &node.host).0.into_iter().enumerate().map(core).collect();
        Self { net, cores }
    }

    fn connect(&mut self) -> OwnedFd {
        let [client, socket] = self.net.connect();
        let (reach, kind) = (ListenerReach::Node, ListenerKind::PLAIN);
        self.cores[0].0.handle(IoEvent::Accepted { socket, reach, kind });
        client
    }

    /// Sends `request`, runs both cores for a while, and returns what the client has received.
    fn talk(&mut self, client: &OwnedFd, request: &str) -> String {
        self.net.write(client, request.as_bytes());
        for turn in 0..40 {
            let (core, back_end) = &mut self.cores[turn % 2];
            core.begin_turn();
            for completion in back_end.reap(&mut []) {
                completion.deliver(|event| assert!(core.handle(event)));
            }
            core.end_turn();
            std::iter::from_fn(|| core.poll_output()).for_each(|it| back_end.submit(it));
        }
        String::from_utf8(self.net.read(client).unwrap_or_default()).expect("text")
    }
}

#[test]
fn a_late_reply_delays_only_the_replies_behind_it() {
    let mut node = TwoCores::start();
    let (patient, other) = (node.connect(), node.connect());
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
