//! The table of a core's open connections, indexed by slot.

use super::Connection;
use ringlane_io::Token;

/// The connections. A slot is reused, with another generation.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    core: u32,
    slots: Vec<Slot>,
    free: Vec<u32>,
    open: u32,
}

#[derive(Default)]
struct Slot {
    generation: u32,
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
        self.free.push(index);
        self.open -= 1;
        connection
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
