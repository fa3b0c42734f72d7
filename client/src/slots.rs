//! Learns the cluster layout as Redis Cluster clients do: from `CLUSTER SLOTS` and `MOVED`
//! redirections.
//!
//! Requests go only to masters. An unassigned slot is routed to the first node, whose error reply
//! gives the reason.

use std::io::{Read, Write};
use std::time::Duration;

use ringlane_ring::SLOTS;

use crate::address::Address;
use crate::hello::{connect, shown};
use crate::login::Login;
use crate::resp::{self, RespValue, Unread};
use crate::routes::{LaidNode, Layout};

/// Large enough for a reply that lists every slot as a separate range, with replicas.
const REPLY_BYTES_MAX: usize = 16 << 20;

/// What the error `MOVED` says: a slot is served elsewhere.
#[derive(Clone, Debug, PartialEq)]
pub struct Moved {
    slot: u16,
    to: Address,
}

impl Moved {
    /// Reads the words of an error that came from `sender`; `None` if it is another one.
    pub fn read(words: &str, sender: &Address) -> Option<Self> {
        let (slot, place) = words.strip_prefix("MOVED ")?.split_once(' ')?;
        let (host, port) = place.rsplit_once(':')?;
        let slot = slot.parse().ok().filter(|&slot| slot < SLOTS)?;
        Some(Self { slot, to: address(host, port.parse().ok()?, sender)? })
    }

    /// Returns `layout` with this redirection applied; `None` if nothing changes or `endpoints_max`
    /// would be exceeded.
    pub(crate) fn applied(&self, layout: &Layout, endpoints_max: usize) -> Option<Layout> {
        let owner = &layout.nodes[usize::from(*layout.slots.get(usize::from(self.slot))?)];
        if owner.endpoints.contains(&self.to) {
            return None;
        }
        let mut layout = layout.clone();
        layout.slots[usize::from(self.slot)] = place_of(&self.to, &mut layout.nodes);
        (layout.nodes.len() <= endpoints_max).then_some(layout)
    }
}

/// Fetches the layout from the node at `asked`, with `limit` as the timeout of each read.
pub(crate) fn ask(
    asked: &Address,
    login: Option<&Login>,
    limit: Duration,
) -> Result<Layout, String> {
    let failed = |error: std::io::Error| format!("{asked}: {error}");
    let mut socket = connect(asked, limit).map_err(failed)?;
    let mut exchange = |words: &[&str]| {
        let mut bytes = Vec::new();
        resp::command(words, &mut bytes);
        socket.write_all(&bytes).map_err(failed)?;
        bytes.clear();
        let mut buffer = vec![0; 64 << 10];
        while RespValue::read(&bytes) == Err(Unread::Incomplete) && bytes.len() < REPLY_BYTES_MAX {
            match socket.read(&mut buffer).map_err(failed)? {
                0 => break,
                count => bytes.extend_from_slice(&buffer[..count]),
            }
        }
        Ok::<_, String>(bytes)
    };
    if let Some(Login { user, password }) = login {
        let reply = exchange(&["AUTH", user, password])?;
        if reply != b"+OK\r\n" {
            return Err(format!("{asked} refused the login: \"{}\"", shown(&reply)));
        }
    }
    let reply = exchange(&["CLUSTER", "SLOTS"])?;
    lay_out(&reply, asked).ok_or_else(|| {
        format!("{asked} names no nodes: it answered CLUSTER SLOTS with \"{}\"", shown(&reply))
    })
}

fn lay_out(reply: &[u8], asked: &Address) -> Option<Layout> {
    use RespValue::{List, Number, Text};
    let (List(ranges), _) = RespValue::read(reply).ok()? else { return None };
    let (mut nodes, mut slots) = (Vec::new(), vec![0; SLOTS.into()]);
    for range in &ranges {
        let List(range) = range else { return None };
        let [Number(first), Number(last), List(master), ..] = &range[..] else { return None };
        let [host, Number(port), ..] = &master[..] else { return None };
        let host = if let Text(host) = host { std::str::from_utf8(host).ok()? } else { "" };
        let master = address(host, u16::try_from(*port).ok()?, asked)?;
        let range = usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?;
        slots.get_mut(range)?.fill(place_of(&master, &mut nodes));
    }
    (!nodes.is_empty()).then(|| Layout { nodes, slots, ..Layout::one(asked.clone()) })
}

/// The place of the node at `address` among `nodes`, to which it is added if it is new.
fn place_of(address: &Address, nodes: &mut Vec<LaidNode>) -> u16 {
    let known = nodes.iter().position(|node| node.endpoints.contains(address));
    if known.is_none() {
        nodes.push(LaidNode::at(&address.to_string(), 1, address.clone()));
    }
    known.unwrap_or(nodes.len() - 1) as u16
}

/// A node that names no host means its own.
fn address(host: &str, port: u16, sender: &Address) -> Option<Address> {
    let host = match host {
        "" => sender.socket().as_socket()?.ip().to_string(),
        host => host.to_owned(),
    };
    let text =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::Routes;

    fn range(first: i64, last: i64, host: &str, port: u16) -> String {
        let replica = "*2\r\n+10.9.9.9\r\n:9\r\n";
        format!("*4\r\n:{first}\r\n:{last}\r\n*3\r\n{host}\r\n:{port}\r\n+id\r\n{replica}")
    }

    fn laid(ranges: &[String]) -> Option<Layout> {
        let reply = format!("*{}\r\n{}", ranges.len(), ranges.concat());
        lay_out(reply.as_bytes(), &"10.0.0.1:1".parse().unwrap())
    }

    /// Where the keys of the slots 5061 and 12182 go.
    fn owners(layout: Layout) -> [String; 2] {
        let routes = Routes::new(layout).unwrap();
        [&b"bar"[..], b"a{foo}"].map(|key| routes.endpoints()[routes.endpoint(key)].to_string())
    }

    #[test]
    fn keys_go_to_the_masters_of_their_slots_until_these_move() {
        let layout = laid(&[range(0, 5061, "$-1", 7), range(5062, 16383, "+::1", 8)]).unwrap();
        assert_eq!(owners(layout.clone()), ["10.0.0.1:7", "[::1]:8"]);
        let moved = |words| Moved::read(words, &"10.0.0.2:1".parse().unwrap());
        let after = |words, max| moved(words).unwrap().applied(&layout, max);
        assert_eq!(owners(after("MOVED 5061 ::1:8", 2).unwrap()), ["[::1]:8", "[::1]:8"]);
        assert_eq!(owners(after("MOVED 12182 :9", 3).unwrap()), ["10.0.0.1:7", "10.0.0.2:9"]);
        assert_eq!([after("MOVED 12182 :9", 2), after("MOVED 12182 ::1:8", 2)], [None, None]);
        assert_eq!([moved("MOVED 16384 :9"), moved("ASK 1 :9")], [None, None]);
    }

    #[test]
    fn maps_without_nodes_or_with_impossible_slots_are_refused() {
        assert_eq!(laid(&[]), None);
        for (first, last) in [(-1, 5), (0, 16384), (9, 3)] {
            assert_eq!(laid(&[range(first, last, "+", 7)]), None);
        }
    }
}
