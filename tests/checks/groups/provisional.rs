//! Writes with the consistency `one`, while their group has no write quorum.

use ringlane_config::ClusterConfig;
use ringlane_simulation::{Fault, Shape};

use super::cases::form;
use super::cluster::{Cluster, SECOND};

const REFUSED: &str = "SERVER_ERROR quorum not reached: needed 2, reached 1";

impl Cluster {
    /// The lines of the replies to memcached commands. `|` separates the lines of both.
    pub(super) fn text(&mut self, node: usize, consistency: &str, lines: &str) -> String {
        let socket = self.simulation.connect_client(node).unwrap();
        let request = format!("consistency {consistency} noreply|{lines}|").replace('|', "\r\n");
        self.simulation.net.write(&socket, request.as_bytes());
        self.simulation.pass(SECOND / 5);
        let reply = String::from_utf8(self.simulation.net.read(&socket).unwrap()).unwrap();
        self.simulation.net.close(socket);
        reply.trim_end().replace("\r\n", "|")
    }

    fn provisional_writes(&self) -> usize {
        let cores = self.simulation.nodes.iter().flatten().flat_map(|node| node.cores());
        cores.map(|core| core.engine().coordinator().unwrap().provisional_writes()).sum()
    }

    /// Cuts each of these `nodes` off for five seconds, and waits until the others know.
    fn cut_off(&mut self, nodes: &[usize]) {
        nodes
            .iter()
            .for_each(|node| assert!(self.simulation.inject(Fault::Partition, *node, 5 * SECOND)));
        self.simulation.pass(2 * SECOND);
    }
}

#[test]
fn the_last_member_accepts_a_set_and_passes_it_on() {
    let mut cluster = form(Shape { routers: 1, ..Cluster::shape(3, 2) });
    assert_eq!(cluster.text(0, "default", "ms a 1|0"), "HD");
    cluster.cut_off(&[1, 2]);
    assert_eq!(cluster.text(0, "one", "ms a 1 F7|1|mg a v f"), "HD|VA 1 f7|1");
    assert_eq!(cluster.text(3, "one", "ms b 1|1|ms b 1|2|mg a v|mg b v"), "HD|HD|VA 1|1|VA 1|2");
    assert_eq!(cluster.text(0, "one", "incr a 1"), REFUSED);
    assert_eq!(cluster.text(0, "default", "mg a"), REFUSED);
    let token = cluster.text(0, "one", "mg b c");
    assert_eq!((cluster.provisional_writes(), cluster.items()[0]), (2, 1));
    cluster.settle();
    assert_eq!(cluster.text(1, "default", "mg a v f|mg b c"), format!("VA 1 f7|1|{token}"));
    assert_eq!((cluster.provisional_writes(), cluster.items()), (0, vec![2, 2, 2, 0]));
    assert!(!cluster.has_different_replicas());
}

#[test]
fn later_writes_of_the_majority_win() {
    for (later, expected) in [("ms a 1|2|md b", "VA 1|2|EN|VA 1|1"), ("flush_all", "EN|EN|EN")] {
        let mut cluster = form(Cluster::shape(3, 1));
        cluster.text(0, "default", "ms a 1|0|ms c 1|0");
        cluster.cut_off(&[2]);
        assert_eq!(cluster.text(2, "one", "ms a 1|1|ms b 1|1|ms c 1|1"), "HD|HD|HD");
        cluster.text(0, "default", later);
        cluster.settle();
        assert_eq!(cluster.text(2, "one", "mg a v|mg b v|mg c v"), expected);
        assert_eq!(cluster.provisional_writes(), 0);
    }
}

#[test]
fn a_read_quorum_allows_writes_that_depend_on_the_value() {
    let mut shape = Cluster::shape(3, 2);
    shape.config.cluster.as_mut().unwrap().replication =
        ClusterConfig::replication(3, 3, 1).unwrap();
    let mut cluster = form(shape);
    cluster.text(0, "default", "ms count 1|5|ms gone 1|x");
    cluster.cut_off(&[2]);
    assert_eq!(cluster.text(0, "one", "incr count 1|md gone|md gone"), "6|HD|NF");
    assert_eq!(cluster.text(1, "one", "incr count 1|mg gone|ms count 1 ME|0"), "7|EN|NS");
    assert_eq!(cluster.text(1, "default", "mg count v"), "VA 1|5");
    cluster.settle();
    assert_eq!(cluster.text(2, "default", "incr count 1|mg gone"), "8|EN");
    assert_eq!(cluster.items(), [1; 3]);
}

#[test]
fn a_write_that_does_not_fit_is_refused_and_displaces_none() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().hint_bytes_max = 64 << 10;
    let mut cluster = form(shape);
    cluster.cut_off(&[2]);
    let writes = Vec::from_iter((0..400).map(|key| format!("ms {key} 1|x")));
    let replies = cluster.text(2, "one", &writes.join("|"));
    let stored = replies.matches("HD").count();
    assert!(stored > 100 && replies.ends_with(REFUSED), "{replies}");
    cluster.settle();
    assert_eq!(cluster.items(), [stored as u64; 3]);
}

#[test]
fn a_write_that_outlasts_the_tombstones_creates_no_key() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().hint_age_max = SECOND;
    let mut cluster = form(shape);
    cluster.text(0, "default", "ms old 1|0");
    cluster.cut_off(&[2]);
    assert_eq!(cluster.text(2, "one", "ms old 1|1|ms new 1|1"), "HD|HD");
    cluster.settle();
    assert_eq!(cluster.text(2, "one", "mg old v|mg new"), "VA 1|1|EN");
}

#[test]
fn a_node_that_syncs_every_write_keeps_its_provisional_ones_through_a_power_cut() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 2).with_disk());
    (0..2).for_each(|node| cluster.simulation.crash(node));
    cluster.simulation.pass(2 * SECOND);
    for round in 0..2 {
        let writes = Vec::from_iter((0..40).map(|key| format!("ms {key} 1|{round}")));
        assert_eq!(cluster.text(2, "one", &writes.join("|")), ["HD"; 40].join("|"));
    }
    assert!(cluster.simulation.inject(Fault::HungDisk, 2, SECOND));
    assert_eq!(cluster.text(2, "one", "ms unsynced 1|1"), "");
    cluster.simulation.crash(2);
    (0..3).for_each(|node| cluster.simulation.start(node));
    cluster.settle();
    let values = cluster.call_all(0, (0..40).map(|key| format!("GETDEL {key}")));
    assert!(values.iter().all(|value| value.text() == "1"), "{values:?}");
    assert_eq!(cluster.provisional_writes(), 0);
    (0..3).for_each(|node| _ = cluster.simulation.inject(Fault::Crash, node, SECOND));
    cluster.simulation.pass(SECOND);
    cluster.settle();
    assert_eq!(cluster.text(0, "default", "mg 0|mg 39"), "EN|EN");
}
