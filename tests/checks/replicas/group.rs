//! A simulated cluster that runs the replicated log, and its clients.

use std::collections::BTreeMap;

use ringlane_protocol::resp::RedisReply;
use ringlane_replication::shared::LogStatus;
use ringlane_shard::Eviction;
use ringlane_simulation::{Connection, Shape, Simulation};

use crate::commands::{Words, describe, error_of, words};
use crate::explore::tracer;

pub struct Group {
    pub simulation: Simulation,
}

impl Group {
    /// Nodes that evict nothing.
    pub fn shape(nodes: usize, cores: usize) -> Shape {
        let mut shape = Shape::new(nodes, cores).with_replicated_log();
        shape.config.eviction = Eviction::None;
        shape
    }

    pub fn form(seed: u64, shape: Shape) -> Self {
        Self { simulation: Simulation::form(seed, shape, tracer()).unwrap() }
    }

    #[track_caller]
    pub fn await_health(&mut self) {
        self.simulation.wait_for("the cluster is whole", Simulation::is_healthy).unwrap();
    }

    /// Waits until exactly one node serves.
    #[track_caller]
    pub fn leader(&mut self) -> usize {
        self.simulation.wait_for("one node leads", |it| it.leaders().len() == 1).unwrap();
        self.simulation.leaders()[0]
    }

    #[track_caller]
    pub fn promote(&mut self, node: usize) {
        self.await_health();
        self.simulation.promote(node);
        self.simulation.wait_for("the promoted node leads", |it| it.leaders() == [node]).unwrap();
        self.await_health();
    }

    pub fn status(&mut self, node: usize) -> LogStatus {
        self.simulation.node(node).log_status().expect("it runs the log")
    }

    /// Sends a pipeline on a new connection.
    pub fn call_at(&mut self, node: usize, pipeline: &[Words]) -> Result<Vec<RedisReply>, String> {
        let mut connection = Connection::open(&mut self.simulation, node, 0).expect("it runs");
        let replies = connection.call(&mut self.simulation, pipeline);
        connection.close(&self.simulation);
        replies
    }

    /// Sends a pipeline to the leader. No reply may be an error.
    #[track_caller]
    pub fn call_all(&mut self, pipeline: &[Words]) -> Vec<RedisReply> {
        let leader = self.leader();
        let replies = self.call_at(leader, pipeline).unwrap();
        assert_eq!(replies.iter().find_map(error_of), None);
        replies
    }

    /// The leader's reply to the last of some commands, which are separated by semicolons.
    #[track_caller]
    pub fn call(&mut self, commands: &str) -> RedisReply {
        self.call_all(&Vec::from_iter(commands.split("; ").map(words))).pop().unwrap()
    }

    /// Makes each node the leader, and returns the first difference between their contents.
    pub fn compare_replicas(&mut self) -> Result<(), String> {
        let (first, expected) = (self.leader(), self.contents());
        for node in (0..self.simulation.nodes.len()).filter(|node| *node != first) {
            self.promote(node);
            let found = self.contents();
            let mut names = expected.keys().chain(found.keys());
            if let Some(name) = names.find(|it| expected.get(*it) != found.get(*it)) {
                let [one, other] = [&expected, &found].map(|it| format!("{:?}", it.get(name)));
                return Err(format!("{name}\n  n{first}: {one:.2000}\n  n{node}: {other:.2000}"));
            }
        }
        Ok(())
    }

    fn contents(&mut self) -> BTreeMap<String, String> {
        let functions = format!("{:?}", self.call("FUNCTION LIST WITHCODE"));
        let mut contents = BTreeMap::from([("functions".to_owned(), functions)]);
        for select in ["SELECT 0", "SELECT 1"] {
            let keys = self.call(&format!("{select}; KEYS *"));
            for key in keys.list().iter().map(RedisReply::text) {
                let expiry = words(&format!("PEXPIRETIME {key}"));
                let replies = self.call_all(&[words(select), expiry, describe(&key)]);
                let content = format!("{:?} {}", replies[1], replies[2].bytes().escape_ascii());
                contents.insert(format!("{select}: {key}"), content);
            }
        }
        contents
    }
}
