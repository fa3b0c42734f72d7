//! The table of a core's open connections, indexed by slot.

use std::collections::HashMap;

use super::Connection;
use ringlane_io::Token;

/// The low bits of a `CLIENT ID`, which hold the core. The others count the node's connections.
const CORE_BITS: u32 = 8;
const _: () = assert!(ringlane_config::CORES_MAX <= 1 << CORE_BITS);

/// With a leader, each node counts from a random number below this, so that an ID names one client of the
/// whole cluster. IDs stay exact in a double.
pub(crate) const FIRST_IDS: u64 = 1 << (52 - CORE_BITS);

/// The core whose connection has, or had, this `CLIENT ID`. That of a remote client comes from a node that
/// may have more than `core_count` cores.
pub(crate) fn core_of(id: i64, core_count: u32) -> u32 {
    (id as u32 & ((1 << CORE_BITS) - 1)) % core_count
}

/// The connections. A slot is reused, with another generation.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    core: u32,
    slots: Vec<Slot>,
    by_id: HashMap<i64, u32>,
    free: Vec<u32>,
    open: u32,
}

#[derive(Default)]
struct Slot {
    generation: u32,
    /// The `CLIENT ID`; 0 until the connection has one.
    id: i64,
    connection: Option<Box<Connection>>,
}

impl ConnectionTable {
    pub(crate) fn new(core: u32) -> Self {
        Self { core, ..Self::default() }
    }

    /// Adds the connection that `connect` makes for a token.
    pub(crate) fn open(&mut self, connect: impl FnOnce(Token) -> Connection) -> &mut Connection {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = Token::next_generation(slot.generation, self.core);
        slot.id = 0;
        self.open += 1;
        let token = Token { index, generation: slot.generation };
        slot.connection.insert(Box::new(connect(token)))
    }

    /// Removes the connection in slot `index`.
    ///
    /// # Panics
    /// If there is none.
    pub(crate) fn remove(&mut self, index: u32) -> Box<Connection> {
        let connection = self.slots[index as usize].connection.take().expect("removed once");
        if self.by_id.get(&self.id_of(index)) == Some(&index) {
            self.by_id.remove(&self.id_of(index));
        }
        self.free.push(index);
        self.open -= 1;
        connection
    }

    /// Gives the connection in slot `index` a `CLIENT ID`, unless it has one. `next` is never 0.
    #[inline]
    pub(crate) fn number(&mut self, index: u32, next: impl FnOnce() -> u64) {
        let slot = &mut self.slots[index as usize];
        if slot.id == 0 && slot.connection.is_some() {
            slot.id = (next() << CORE_BITS | u64::from(self.core)) as i64;
            self.by_id.insert(slot.id, index);
        }
    }

    /// Gives a remote client the `id` that it has on its own node. That can be this one, if a former leader
    /// forwards its commands back.
    pub(crate) fn adopt_id(&mut self, index: u32, id: i64) {
        self.slots[index as usize].id = id;
        if id != 0 && self.find(id).is_none_or(Connection::is_remote) {
            self.by_id.insert(id, index);
        }
    }

    /// The `CLIENT ID` of the connection in slot `index`, which must have been numbered.
    pub(crate) fn id_of(&self, index: u32) -> i64 {
        self.slots[index as usize].id
    }

    /// The connection with this `CLIENT ID`, if this core has it.
    pub(crate) fn find(&self, id: i64) -> Option<&Connection> {
        self.get(*self.by_id.get(&id)?)
    }

    /// The connection with this token, unless it has been removed.
    #[inline]
    pub(crate) fn named(&mut self, token: Token) -> Option<&mut Connection> {
        let slot = self.slots.get_mut(token.index as usize)?;
        if slot.generation != token.generation {
            return None;
        }
        slot.connection.as_deref_mut()
    }

    /// The connection in slot `index`, if it is in use.
    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<&Connection> {
        self.slots[index as usize].connection.as_deref()
    }

    /// Like `get`, but returns a mutable reference.
    #[inline]
    pub(crate) fn get_mut(&mut self, index: u32) -> Option<&mut Connection> {
        self.slots[index as usize].connection.as_deref_mut()
    }

    /// The connection in slot `index`.
    ///
    /// # Panics
    /// If there is none.
    #[inline]
    pub(crate) fn at(&mut self, index: u32) -> &mut Connection {
        self.get_mut(index).expect("the slot of an open connection")
    }

    /// Number of slots, in use or not.
    pub(crate) fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    /// Number of open connections.
    pub(crate) fn count(&self) -> u32 {
        self.open
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_config::ListenerKind;
    use ringlane_io::connection_memory::ConnectionMemory;
    use ringlane_testing::network::MemoryNet;
    use ringlane_types::time::Instant;

    #[test]
    fn ids_grow_across_cores_and_are_not_reused_with_their_slots() {
        let (net, memory) = (MemoryNet::new(1), ConnectionMemory::new(1 << 20, 1 << 10));
        let mut tables = [0, 255].map(ConnectionTable::new);
        let mut last = 0;
        for (number, core) in (1..).zip([1, 0, 1, 0]) {
            let ([socket, _], table) = (net.connect(), &mut tables[core]);
            table.open(|token| {
                let (kind, now) = (ListenerKind::PLAIN, Instant::default());
                Connection::new(socket, kind, net.host(), None, token, memory.clone(), now)
            });
            table.number(0, || number);
            let id = table.id_of(0);
            assert!(id > last && core_of(id, 256) == table.core && table.find(id).is_some());
            table.remove(0);
            assert!(table.find(id).is_none());
            last = id;
        }
    }
}
