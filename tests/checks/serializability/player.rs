//! Plays a plan against simulated nodes or real processes, and checks each group's history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::ReplyReader;
use ringlane_testing::linearizability::Event;

use super::anomalies::{self, EVENTUALLY, History};
use super::model::KEYS;
use super::plan::{ClientId, Deed, Disturbance, Request, Step};
use super::requests::Exchange;
use crate::explore::Report;

/// The system under test.
pub trait Target {
    type Socket;

    /// How long a client waits for a reply before it disconnects, while there are faults.
    const REPLY_TIME_MAX: Duration;

    fn now(&self) -> Duration;
    /// The nodes that run.
    fn nodes(&self) -> Vec<usize>;
    /// Whether a transaction is limited to one hash tag, and subscribers get no common order.
    fn needs_hash_tags(&self) -> bool;
    fn connect(&mut self, node: usize) -> Option<Self::Socket>;
    fn write(&mut self, socket: &Self::Socket, bytes: &[u8]);
    /// The bytes that have arrived. `None` once the connection has ended.
    fn read(&mut self, socket: &Self::Socket) -> Option<Vec<u8>>;
    fn close(&mut self, socket: Self::Socket);
    /// Lets some time pass, but not beyond `until` or the arrival of bytes on one of the sockets.
    fn wait(&mut self, until: Duration, sockets: &[&Self::Socket]);
    /// Begins a disturbance. Returns false if the cluster's guarantees would not cover it now.
    fn disturb(&mut self, disturbance: &Disturbance) -> bool;
    /// Waits until all faults have ended and the cluster is whole.
    fn recover(&mut self, report: &mut Report) -> Result<(), String>;

    /// Reports what the nodes know about the run.
    fn inspect(&self, _report: &mut Report) {}

    /// Whether no node sees a majority of its members alive.
    fn lacks_majority(&self) -> bool {
        false
    }
}

struct Client<Socket> {
    node: usize,
    socket: Option<Socket>,
    /// The clock when the socket was opened, or at its last cluster error. An `EXEC` that has failed can take effect after the next `WATCH`.
    connected_at: u64,
    reader: ReplyReader,
    waiting: VecDeque<Request>,
    exchange: Option<Exchange>,
    gives_up_at: Duration,
}

/// Clients with these numbers subscribe to a group's channel, and read its final state.
const SUBSCRIBERS: [usize; 2] = [8, 9];
const FIRST_AUDITOR: usize = 10;

pub struct Player<'r, T: Target> {
    target: T,
    report: &'r mut Report,
    clients: BTreeMap<ClientId, Client<T::Socket>>,
    /// The clients with requests that are in flight or waiting.
    busy: BTreeSet<ClientId>,
    histories: BTreeMap<usize, History>,
    /// A counter that orders all sends and receives.
    clock: u64,
    /// Whether requests may fail.
    is_disturbed: bool,
}

impl<'r, T: Target> Player<'r, T> {
    pub fn play(target: T, steps: &[Step], report: &'r mut Report) {
        let is_disturbed = steps.iter().any(|step| !matches!(step.1, Deed::Send { .. }));
        report.subject = if is_disturbed { "faults" } else { "healthy" }.into();
        let (clients, busy, histories) = Default::default();
        let mut player = Self { target, report, clients, busy, histories, clock: 0, is_disturbed };
        player.subscribe(steps);
        let start = player.target.now();
        for Step(at, deed) in steps {
            while player.target.now() < start + *at {
                player.poll(start + *at);
            }
            player.begin(deed);
        }
        player.finish_requests();
        match player.target.recover(player.report) {
            Ok(()) => player.audit(),
            Err(why) if player.target.lacks_majority() => {
                player.report.fail("the cluster loses its majority", why);
            }
            Err(why) => player.report.fail("the cluster does not recover", why),
        }
        player.target.inspect(player.report);
        for (group, mut history) in std::mem::take(&mut player.histories) {
            player.add_messages(group, &mut history);
            anomalies::check(&history, player.report);
        }
    }

    fn subscribe(&mut self, steps: &[Step]) {
        let publishing = steps.iter().filter_map(|step| match &step.1 {
            Deed::Send { client, request, .. } if request.publishes() => Some(client.group),
            _ => None,
        });
        let nodes = self.target.nodes();
        for group in BTreeSet::from_iter(publishing) {
            let request = Request::Pipeline(vec!["SUBSCRIBE @news".into()]);
            let count = if self.target.needs_hash_tags() { 1 } else { 2 };
            for number in SUBSCRIBERS.into_iter().take(count) {
                let node = nodes[group % nodes.len()];
                self.enqueue(ClientId { group, number }, node, request.clone());
            }
        }
        self.finish_requests();
        self.histories.clear();
    }

    fn begin(&mut self, deed: &Deed) {
        let name = match deed {
            Deed::Send { client, node, request } => {
                return self.enqueue(*client, *node, request.clone());
            }
            Deed::Disconnect(client) => {
                self.disconnect(*client, "the client has disconnected");
                "Disconnect".into()
            }
            Deed::Disturb(disturbance) if !self.target.disturb(disturbance) => return,
            Deed::Disturb(Disturbance::Fault { fault, .. }) => format!("{fault:?}"),
            Deed::Disturb(other) => format!("{other:?}"),
        };
        self.report.count(name.split([' ', '(']).next().expect("it has a name"));
    }

    fn enqueue(&mut self, id: ClientId, node: usize, request: Request) {
        let (socket, connected_at, reader, waiting, exchange, gives_up_at) = Default::default();
        let new = Client { node, socket, connected_at, reader, waiting, exchange, gives_up_at };
        self.clients.entry(id).or_insert(new).waiting.push_back(request);
        self.busy.insert(id);
        self.send_next(id);
    }

    fn finish_requests(&mut self) {
        while !self.busy.is_empty() {
            self.poll(self.target.now() + Duration::from_millis(50));
        }
    }

    fn poll(&mut self, until: Duration) {
        let sockets = self.busy.iter().filter_map(|id| self.clients[id].socket.as_ref());
        self.target.wait(until, &Vec::from_iter(sockets));
        for id in self.busy.clone() {
            self.receive(id);
            self.send_next(id);
        }
    }

    fn send_next(&mut self, id: ClientId) {
        let client = self.clients.get_mut(&id).expect("it has had a request");
        if client.exchange.is_some() {
            return;
        }
        let Some(request) = client.waiting.pop_front() else {
            self.busy.remove(&id);
            return;
        };
        if client.socket.is_none() {
            // A client whose node is down takes another one.
            let mut nodes = [client.node].into_iter().chain(self.target.nodes());
            client.socket = nodes.find_map(|node| self.target.connect(node));
            client.connected_at = self.clock;
        }
        if client.socket.is_some() {
            let prefix = prefix(id.group, self.target.needs_hash_tags());
            let exchange = Exchange::new(id.number, client.connected_at, prefix, request);
            self.send(id, exchange);
        }
    }

    fn send(&mut self, id: ClientId, mut exchange: Exchange) {
        let client = self.clients.get_mut(&id).expect("it has had a request");
        self.clock += 1;
        self.target
            .write(client.socket.as_ref().expect("it is connected"), &exchange.begin(self.clock));
        let patience =
            if self.is_disturbed { T::REPLY_TIME_MAX } else { ringlane_harness::PATIENCE };
        (client.exchange, client.gives_up_at) = (Some(exchange), self.target.now() + patience);
    }

    fn receive(&mut self, id: ClientId) {
        let client = self.clients.get_mut(&id).expect("it has had a request");
        let (Some(socket), Some(exchange)) = (&client.socket, &mut client.exchange) else { return };
        let Some(bytes) = self.target.read(socket) else {
            return self.disconnect(id, "the server has closed the connection");
        };
        for (reply, _) in client.reader.receive(&bytes) {
            self.clock += 1;
            exchange.add_reply(reply, self.clock);
        }
        if let Some(exchange) = client.exchange.take_if(|it| it.is_complete()) {
            if exchange.cluster_error().is_some() {
                (client.connected_at, self.clock) = (self.clock + 1, self.clock + 2);
            }
            self.record(id, &exchange, exchange.cluster_error());
            exchange.sequel().into_iter().for_each(|sequel| self.send(id, sequel));
        } else if self.target.now() >= client.gives_up_at {
            self.disconnect(id, "the server does not reply");
        }
    }

    fn disconnect(&mut self, id: ClientId, why: &str) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.reader = ReplyReader::default();
        client.socket.take().into_iter().for_each(|socket| self.target.close(socket));
        client.exchange.take().into_iter().for_each(|it| self.record(id, &it, Some(why)));
    }

    fn record(&mut self, id: ClientId, exchange: &Exchange, error: Option<&str>) {
        if let Some(error) = error.filter(|_| !self.is_disturbed) {
            let kind = match exchange.cluster_error() {
                Some(_) => "a cluster error without a fault",
                None => "a request gets no reply without a fault",
            };
            self.report.fail(kind, format!("{:?}: {error}", exchange.request));
        }
        self.histories.entry(id.group).or_default().extend(exchange.events(self.report));
    }

    /// Reads each group's keys through every node.
    fn audit(&mut self) {
        self.is_disturbed = false;
        let reads =
            KEYS.iter().flat_map(|key| [format!("GET {key}"), format!("LRANGE {key} 0 -1")]);
        let request = Request::Pipeline(reads.collect());
        for node in self.target.nodes() {
            for group in Vec::from_iter(self.histories.keys().copied()) {
                let id = ClientId { group, number: FIRST_AUDITOR + node };
                self.enqueue(id, node, request.clone());
            }
            self.finish_requests();
        }
    }

    /// The messages that a subscriber has got, as commands.
    fn messages_of(&mut self, subscriber: ClientId) -> Option<Vec<String>> {
        let client = self.clients.get_mut(&subscriber)?;
        let bytes = client.socket.as_ref().and_then(|socket| self.target.read(socket));
        let messages = client.reader.receive(&bytes.unwrap_or_default());
        let text = |message: &RedisReply| format!("PUBLISH @news {}", message.list()[2].text());
        Some(messages.iter().map(|(message, _)| text(message)).collect())
    }

    /// Gives each `PUBLISH` the position of its message. A message shows that its sender's request
    /// took effect, even if that got no reply.
    fn add_messages(&mut self, group: usize, history: &mut History) {
        let [received, other] =
            SUBSCRIBERS.map(|it| self.messages_of(ClientId { group, number: it }));
        let Some(received) = received else { return };
        if let Some(other) = other.filter(|it| it.iter().zip(&received).any(|(a, b)| a != b)) {
            self.report
                .fail("subscribers get different messages", format!("{received:?} {other:?}"));
        }
        let mut explained = 0;
        for Event { action, ended, .. } in history.iter_mut() {
            action.may_be_late = ended.is_none();
            for call in action.calls.iter_mut().filter(|call| call.name() == "PUBLISH") {
                call.position = received.iter().position(|it| *it == call.text);
                if call.position.is_some() {
                    (explained, *ended) = (explained + 1, ended.or(Some(EVENTUALLY)));
                    self.report.count("message");
                } else if self.report.subject == "healthy" {
                    self.report.fail("a message is lost", call.text.clone());
                }
            }
        }
        if explained < received.len() {
            self.report.fail("a message arrives twice, or was never sent", format!("{received:?}"));
        }
    }
}

/// A group's keys span the cores, unless they need a hash tag.
fn prefix(group: usize, needs_hash_tags: bool) -> String {
    if needs_hash_tags { format!("{{g{group}}}") } else { format!("g{group}:") }
}
