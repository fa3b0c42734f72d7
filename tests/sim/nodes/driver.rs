//! Connects the client library's state machine to simulated nodes.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::Duration;

use ringlane_client::machine::{ConnectionId, Event, Machine};
use ringlane_client::{Error, ErrorKind};
use ringlane_protocol::compact::Push;
use ringlane_protocol::compact::client::ResponseFrame;
use ringlane_simulation::FIRST_PORT;
use ringlane_testing::network::MemoryNet;

use super::world::World;

pub struct Driver {
    pub machine: Machine,
    /// The socket, its node and its bytes that are no whole frame yet.
    links: BTreeMap<ConnectionId, (OwnedFd, usize, Vec<u8>)>,
    /// The number of invalidations that have arrived, by key. The empty key stands for all.
    invalidations: BTreeMap<Vec<u8>, u64>,
    pub drops_pushes: bool,
}

impl Driver {
    pub fn new(machine: Machine) -> Self {
        let (links, invalidations) = Default::default();
        Self { machine, links, invalidations, drops_pushes: false }
    }

    pub fn invalidations(&self, key: &[u8]) -> u64 {
        [key, b""].into_iter().filter_map(|key| self.invalidations.get(key)).sum()
    }

    pub fn due(&self, net: &MemoryNet) -> Option<Duration> {
        self.links
            .values()
            .filter_map(|it| net.readable_at(&it.0))
            .chain(self.machine.alarm())
            .min()
    }

    pub fn reset(&self, net: &MemoryNet) {
        self.links.values().for_each(|it| net.reset(net.connection_of(&it.0)));
    }

    /// Passes in the time and the frames that have arrived.
    pub fn receive(&mut self, world: &mut World, cut_off: Option<usize>) {
        let (net, now) = (&world.net, world.net.now());
        for (&id, (socket, node, input)) in &mut self.links {
            net.set_cut(net.connection_of(socket), cut_off == Some(*node));
            let Some(bytes) = net.read(socket) else {
                self.machine.lost(id, &Error::new(ErrorKind::Unavailable, "reset"), now);
                continue;
            };
            input.extend(bytes);
            while !input.is_empty() && self.machine.is_open(id) {
                let (length, is_push) = if Push::begins(input) {
                    let Some((push, length)) = Push::decode(input).expect("a push") else { break };
                    let keys = match push {
                        Push::Invalidate(keys) => keys.collect(),
                        Push::InvalidateAll => vec![&[][..]],
                        Push::Topology { .. } | Push::Work => Vec::new(),
                    };
                    for key in keys {
                        *self.invalidations.entry(key.into()).or_default() += 1;
                    }
                    (length, true)
                } else {
                    let Some(it) = ResponseFrame::decode(input).expect("a reply") else { break };
                    (it.1, false)
                };
                if !(is_push && self.drops_pushes) {
                    self.machine.receive(id, &input[..length], now);
                }
                input.drain(..length);
            }
        }
        self.machine.tick(now);
    }

    pub fn handle_events(&mut self, world: &mut World) {
        while let Some(event) = self.machine.next_event() {
            match event {
                Event::Connect(id, target) => {
                    let port = target.address.socket().as_socket().expect("TCP").port();
                    let node = usize::from(port - FIRST_PORT);
                    if let Some(socket) = world.connect_client(node) {
                        self.links.insert(id, (socket, node, Vec::new()));
                    } else {
                        let refused = Error::new(ErrorKind::Unavailable, "refused");
                        self.machine.lost(id, &refused, world.net.now());
                    }
                }
                Event::Write(id) => {
                    let mut output = Vec::new();
                    self.machine.take_output(id, &mut output);
                    let link = self.links.get(&id).filter(|_| !output.is_empty());
                    link.into_iter().for_each(|it| world.net.write(&it.0, &output));
                }
                Event::Close(id) => {
                    self.links.remove(&id).into_iter().for_each(|it| world.net.close(it.0));
                }
                Event::Ready(_) | Event::Alarm(_) | Event::Resolve => {}
            }
        }
    }
}
