//! Clients that keep counting and writing, and measure how long they get no request through.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, Simulation};

use crate::commands::{error_of, words};

/// The shortest pause between two requests of a client.
pub const PAUSE: Duration = Duration::from_millis(100);
/// The bytes that a client writes for each millisecond of its period.
const BYTES_PER_MILLISECOND: usize = 20;
/// A client that gets no reply for this long connects again.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The clients of each node. Each has a hash tag of its own.
const CLIENTS_PER_NODE: usize = 3;

struct Client {
    node: usize,
    tag: String,
    /// It sends a request this often while its requests succeed, and otherwise after each [`PAUSE`].
    period: Duration,
    connection: Option<Connection>,
    /// When the pending pipeline was sent, and its replies so far.
    sent_at: Option<Duration>,
    replies: Vec<RedisReply>,
    succeeded_at: Duration,
    last_error: String,
    /// The highest value of its counter that it has got.
    count: i64,
    loss: Option<String>,
}

/// The longest time between two successes of a client.
#[derive(Default)]
pub struct Gap {
    length: Duration,
    detail: String,
}

impl Gap {
    /// Describes the gap if it exceeds `most`.
    pub fn longer_than(self, most: Duration) -> Option<String> {
        (self.length > most).then(|| format!("{:?} {}", self.length, self.detail))
    }
}

pub struct Clients(Vec<Client>);

impl Clients {
    pub fn at(nodes: &[usize], simulation: &Simulation) -> Self {
        Self::with_period(PAUSE, nodes, simulation)
    }

    /// Clients that write as many bytes, but in one request for each `period`.
    pub fn with_period(period: Duration, nodes: &[usize], simulation: &Simulation) -> Self {
        let client = |number: usize| Client {
            period,
            node: nodes[number % nodes.len()],
            tag: format!("{{{number}}}"),
            connection: None,
            sent_at: None,
            replies: Vec::new(),
            succeeded_at: simulation.net.now(),
            last_error: String::new(),
            count: 0,
            loss: None,
        };
        Self((0..CLIENTS_PER_NODE * nodes.len()).map(client).collect())
    }

    /// Ends the clients of a node.
    pub fn leave(&mut self, node: usize, simulation: &Simulation) {
        self.0.extract_if(.., |it| it.node == node).for_each(|mut it| it.disconnect(simulation));
    }

    pub fn forget_gaps(&mut self, simulation: &Simulation) {
        self.0.iter_mut().for_each(|client| client.succeeded_at = simulation.net.now());
    }

    /// Describes a counter that has gone back.
    pub fn loss(&self) -> Option<String> {
        self.0.iter().find_map(|client| client.loss.clone())
    }

    /// Sends requests for `time`.
    pub fn run(&mut self, time: Duration, simulation: &mut Simulation) -> Gap {
        let until = simulation.net.now() + time;
        let mut longest = Gap::default();
        while simulation.net.now() < until {
            self.0.iter_mut().for_each(|client| client.send(simulation));
            simulation.pass(PAUSE);
            for client in &mut self.0 {
                let length = simulation.net.now() - client.succeeded_at;
                if length > longest.length {
                    let Client { node, tag, last_error, .. } = &client;
                    let since = client.succeeded_at;
                    let detail = format!("from {since:?} on, for {tag} at n{node}: {last_error}");
                    longest = Gap { length, detail };
                }
                client.receive(simulation);
            }
        }
        longest
    }
}

impl Client {
    fn send(&mut self, simulation: &mut Simulation) {
        if self.connection.is_none() {
            self.connection = Connection::open(simulation, self.node, 0);
        }
        let rest = if self.count == 0 { Duration::ZERO } else { self.period - PAUSE };
        let is_due = self.sent_at.is_none() && simulation.net.now() >= self.succeeded_at + rest;
        if let Some(connection) = self.connection.as_ref().filter(|_| is_due) {
            let bytes = BYTES_PER_MILLISECOND * self.period.as_millis() as usize;
            let commands = [
                format!("SET {}page {}", self.tag, "x".repeat(bytes)),
                format!("INCR {}count", self.tag),
                format!("GET {}count", self.tag),
            ];
            connection.send(simulation, &commands.map(|command| words(&command)));
            self.sent_at = Some(simulation.net.now());
        }
    }

    fn receive(&mut self, simulation: &Simulation) {
        let (Some(connection), Some(sent_at)) = (&mut self.connection, self.sent_at) else {
            return;
        };
        let Some(replies) = connection.receive(simulation) else {
            self.last_error = "the connection was closed".into();
            return self.disconnect(simulation);
        };
        self.replies.extend(replies);
        if self.replies.len() == 3 {
            self.sent_at = None;
            self.judge(simulation.net.now());
        } else if simulation.net.now() > sent_at + TIMEOUT {
            self.last_error = "no reply".into();
            self.disconnect(simulation);
        }
    }

    fn judge(&mut self, now: Duration) {
        let replies = std::mem::take(&mut self.replies);
        if let RedisReply::Number(count) = replies[1] {
            if count <= self.count {
                self.loss = Some(format!("{} counts {count} after {}", self.tag, self.count));
            }
            self.count = count;
        }
        match replies.iter().find_map(error_of) {
            Some(error) => self.last_error = error.to_string(),
            None => self.succeeded_at = now,
        }
    }

    fn disconnect(&mut self, simulation: &Simulation) {
        self.connection.take().into_iter().for_each(|connection| connection.close(simulation));
        self.sent_at = None;
        self.replies.clear();
    }
}
