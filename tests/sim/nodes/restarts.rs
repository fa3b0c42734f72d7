//! Scripted restarts of whole nodes with a write-ahead log.

use std::time::Duration;

use ringlane_simulation::{Connection, Fault, Shape, Simulation};

use super::protocol::Protocol;

/// The first node has no `--join`. If its log names only itself, it bootstraps again,
/// and the other nodes discard their data to follow it.
#[test]
fn the_first_node_knows_its_members_after_a_crash_just_after_they_joined() {
    Protocol::for_each(crash_the_first_node);
}

fn crash_the_first_node(protocol: Protocol) {
    let keeps_data: fn(&str) = |line| assert!(!line.contains("drops its data"), "{line}");
    let shape = protocol.apply(Shape::new(3, 1).with_disk());
    let mut simulation = Simulation::form(1, shape, Some(keeps_data)).unwrap();
    simulation.shape.config.cluster.as_mut().expect("three nodes are a cluster").join.clear();
    let mut client = Connection::open(&mut simulation, 1, 0).unwrap();
    client.call(&mut simulation, &[vec!["SET", "before", "1"]]).unwrap();
    assert!(simulation.inject(Fault::Crash, 0, Duration::from_millis(100)));
    assert_eq!(
        client.call(&mut simulation, &[vec!["SET", "during", "1"]]).unwrap()[0].text(),
        "OK"
    );
    simulation.wait_for("the cluster is whole", Simulation::is_healthy).unwrap();
    let replies = client.call(&mut simulation, &[vec!["EXISTS", "before", "during"]]).unwrap();
    assert_eq!(replies[0].number(), Some(2));
}
