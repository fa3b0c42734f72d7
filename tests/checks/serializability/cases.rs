//! Scripted cases of the coordinators on whole nodes.

use std::time::Duration;

use ringlane_simulation::{Connection, Fault, Shape, Simulation};

use crate::commands::words;
use crate::explore::tracer;

#[test]
fn writes_wait_for_a_hung_coordinator_once_and_within_their_timeout() {
    for timeout in [Duration::from_secs(5), Duration::from_millis(400)] {
        let mut shape = Shape::new(3, 4);
        let cluster = shape.config.cluster.as_mut().unwrap();
        (cluster.operation_timeout, cluster.dead_after) = (timeout, Duration::from_secs(30));
        let simulation = &mut Simulation::form(1, shape, tracer()).unwrap();
        let mut client = Connection::open(simulation, 0, 0).unwrap();
        simulation.inject(Fault::Pause, 1, Duration::from_secs(20));
        let long_waits = (0..200).filter(|key| {
            let sent = simulation.net.now();
            let replies = client.call(simulation, &[words(&format!("SET key{key} 1"))]).unwrap();
            assert_eq!(replies[0].text(), "OK");
            simulation.net.now() - sent > Duration::from_millis(150)
        });
        assert_eq!(long_waits.count(), 1, "with a timeout of {timeout:?}");
    }
}
