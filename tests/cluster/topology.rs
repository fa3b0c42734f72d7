//! Tests that the topology in the HELLO reply is enough to send each key to its owner.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use ringlane_harness::Receive;
use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;
use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::{NodeState, Opcode, Status, Topology};
use ringlane_ring::{Ring, RingHash, RingNode, RingParameters};

/// Sends one frame and returns the value of its reply.
fn ask(stream: &mut TcpStream, frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    stream.write_all(&bytes).expect("the node takes bytes");
    let (mut input, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        if let Some((response, _)) = ResponseFrame::decode(&input).expect("a response") {
            assert_eq!(response.status, Status::Ok);
            return response.value.to_vec();
        }
        let count = stream.receive(&mut buffer).expect("an answer");
        assert!(count > 0, "the node closed the connection");
        input.extend_from_slice(&buffer[..count]);
    }
}

pub fn hello(node: &Node) -> Vec<u8> {
    let mut stream = TcpStream::connect(node.address()).expect("the node takes clients");
    ask(&mut stream, &Frame::new(Opcode::Hello, 1))
}

/// Whether `node` reports `count` nodes, each with its port.
fn reports_all(node: &Node, count: usize) -> bool {
    let list = hello(node);
    let topology = Topology::from_bytes(&list).expect("a list of tags");
    topology.nodes.len() == count && topology.nodes.iter().all(|node| node.port > 0)
}

#[test]
fn every_key_asked_at_the_owner_that_hello_names_is_asked_once() {
    let mut cluster = Cluster::form(3, &["--vnodes", "40"]);
    for node in cluster.up() {
        wait_for("HELLO to name all nodes", || reports_all(node, 3));
    }
    let lists: Vec<Vec<u8>> = cluster.up().map(hello).collect();
    let reported: Vec<_> = lists.iter().map(|l| Topology::from_bytes(l).expect("tags")).collect();
    for (topology, node) in reported.iter().zip(&cluster.nodes) {
        assert_eq!(topology.this_node, node.id);
        assert_eq!((topology.epoch, &topology.nodes), (reported[0].epoch, &reported[0].nodes));
    }
    let ring = reported[0].ring.expect("a cluster has a ring");
    assert_eq!((ring.points_per_weight, ring.replicas, ring.hash), (40, 1, "md5"));
    let parameters = RingParameters { hash: RingHash::Md5, points_per_weight: 40, replicas: 1 };
    let nodes = &reported[0].nodes;
    let members = nodes.iter().map(|node| RingNode::new(node.id, 1));
    let ring = Ring::new(0, parameters, members).expect("a ring of three");
    let mut streams: Vec<TcpStream> = nodes
        .iter()
        .map(|node| {
            let address = SocketAddr::new(node.ip.expect("an address"), node.port);
            TcpStream::connect(address).expect("the node takes clients")
        })
        .collect();
    let before: Vec<u64> = cluster.up().map(|node| node.stat("forwarded")).collect();
    for number in 0..300u32 {
        let key = format!("key-{number}").into_bytes();
        let owner = usize::from(ring.owner(ring.point_of(&key)).0);
        ask(&mut streams[owner], &Frame::set(&key, b"value", number));
        assert_eq!(ask(&mut streams[owner], &Frame::get(&key, number)), b"value");
    }
    let after: Vec<u64> = cluster.up().map(|node| node.stat("forwarded")).collect();
    assert_eq!(before, after, "requests were forwarded");

    // A dead node is reported as dead, and keeps its ring points until its seat is taken.
    let dead = cluster.nodes[2].id.clone();
    cluster.nodes[2].kill();
    wait_for("HELLO to call the killed node dead", || {
        let list = hello(&cluster.nodes[0]);
        let topology = Topology::from_bytes(&list).expect("a list of tags");
        let node = topology.nodes.iter().find(|node| node.id == dead).expect("it has points");
        node.state == NodeState::Dead
    });
}
