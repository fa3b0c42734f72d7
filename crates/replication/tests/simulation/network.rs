//! Links that keep their order, have little capacity, and lose what is in flight when they break.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A link with this many messages in flight has no capacity.
const IN_FLIGHT_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct Packet {
    pub from: usize,
    pub to: usize,
    pub bytes: Vec<u8>,
}

#[derive(Default)]
pub struct Network {
    /// Both directions of each link that is up.
    queues: BTreeMap<(usize, usize), VecDeque<Vec<u8>>>,
    /// The pairs of nodes between which no link can be made, the lower first.
    pub cuts: BTreeSet<(usize, usize)>,
    /// What was in flight when a link broke. It can still arrive, at any time and repeatedly.
    pub strays: Vec<Packet>,
    /// The bytes that have been sent to each node.
    pub bytes_to: BTreeMap<usize, usize>,
}

impl Network {
    pub fn is_linked(&self, from: usize, to: usize) -> bool {
        self.queues.contains_key(&(from, to))
    }

    pub fn has_capacity(&self, from: usize, to: usize) -> bool {
        self.queues.get(&(from, to)).is_some_and(|queue| queue.len() < IN_FLIGHT_MAX)
    }

    pub fn send(&mut self, Packet { from, to, bytes }: Packet) {
        if let Some(queue) = self.queues.get_mut(&(from, to)) {
            *self.bytes_to.entry(to).or_default() += bytes.len();
            queue.push_back(bytes);
        }
    }

    /// The directions that have a message in flight.
    pub fn busy(&self) -> Vec<(usize, usize)> {
        self.queues.iter().filter(|(_, queue)| !queue.is_empty()).map(|(ends, _)| *ends).collect()
    }

    pub fn receive(&mut self, from: usize, to: usize) -> Option<Packet> {
        let bytes = self.queues.get_mut(&(from, to))?.pop_front()?;
        Some(Packet { from, to, bytes })
    }

    pub fn set_linked(&mut self, one: usize, other: usize, is_linked: bool) {
        for (from, to) in [(one, other), (other, one)] {
            let lost = self.queues.remove(&(from, to)).unwrap_or_default();
            self.strays.extend(lost.into_iter().map(|bytes| Packet { from, to, bytes }));
            if is_linked {
                self.queues.insert((from, to), VecDeque::new());
            }
        }
    }
}
