//! Detects closed connections whose end of stream io_uring's multishot receive has missed.
//!
//! A multishot receive waits until its socket wakes it. If the last bytes and the end of the stream
//! are both present when the kernel arms the receive, they form one event: the bytes are received,
//! and the end is never reported. Before Linux 7.0 this can happen at any time. Such a connection
//! would stay open until the process ends, and a client could use up the connection limit that way.
//!
//! So each connection that has received data is probed once, after it has been quiet for a moment,
//! with one system call for many connections. If the stream has ended, the receive is cancelled,
//! and the next receive finds the end. Rejected alternative: a second operation per connection that
//! waits for the end, which would cost every connection.
//!
//! A connection under backpressure has no receive, and is probed for as long as it waits: if the
//! client has left, the connection must not keep its slot and its place in a queue.

use std::collections::VecDeque;
use std::time::Duration;

use super::table::ConnectionTable;
use super::{Connection, Life, List, Receive};
use ringlane_io::{HangUp, Host, Token};
use ringlane_types::time::Instant;

/// A connection that has received nothing for this long is quiet.
const QUIET: Duration = Duration::from_millis(200);
/// Maximum connections considered at a time, which takes less than a tenth of a millisecond.
const LOOKS_MAX: usize = 1024;

/// Connections whose stream has ended without being noticed.
#[derive(Debug, Default)]
pub(crate) struct MissedEnds {
    /// Connections whose receive must be cancelled, so that the next receive sees EOF.
    pub(crate) cancelled: Vec<Token>,
    /// Connections whose client is no longer there to read a reply or to complete a request.
    pub(crate) gone: Vec<Token>,
}

/// Connections that have received data since their last probe.
#[derive(Debug, Default)]
pub(crate) struct EofProbeQueue(VecDeque<u32>);

impl EofProbeQueue {
    /// Records that `connection` has received something.
    #[inline]
    pub(crate) fn record(&mut self, connection: &mut Connection) {
        if connection.lists.enter(List::EofProbeQueue) {
            self.0.push_back(connection.token.index);
        }
    }

    /// Probes one batch of connections, and returns those whose end of stream was missed.
    pub(crate) fn eof_probe(
        &mut self,
        connections: &mut ConnectionTable,
        host: &Host,
        now: Instant,
    ) -> MissedEnds {
        let quiet = self.take_quiet(connections, now);
        let mut missed = MissedEnds::default();
        if quiet.is_empty() {
            return missed;
        }
        let open = |&index: &u32| connections.get(index);
        let sockets = quiet.iter().filter_map(open).filter_map(Connection::socket);
        let hang_ups = host.hang_ups(&Vec::from_iter(sockets));
        for (&index, hang_up) in quiet.iter().zip(hang_ups) {
            let Some(connection) = connections.get_mut(index) else { continue };
            if connection.receive.is_armed() {
                if hang_up.is_some() {
                    connection.receive.cancel();
                    missed.cancelled.push(connection.token);
                }
            } else if hang_up == Some(HangUp::Reset)
                || hang_up.is_some() && connection.is_cut_off()
                || hang_up.is_some() && connection.lists.contains(List::Blocked)
                || hang_up == Some(HangUp::Both) && connection.has_nothing_to_do()
            {
                missed.gone.push(connection.token);
            } else {
                self.record(connection);
            }
        }
        missed
    }

    /// Dequeues a batch of quiet connections and frees their burst capacity. Returns those with an
    /// armed receive or under backpressure.
    fn take_quiet(&mut self, connections: &mut ConnectionTable, now: Instant) -> Vec<u32> {
        let mut quiet = Vec::new();
        for _ in 0..self.0.len().min(LOOKS_MAX) {
            let Some(index) = self.0.pop_front() else { break };
            // The slot may have been reused by another connection, which has its own entry.
            let connection = connections.get_mut(index);
            let Some(connection) = connection.filter(|it| it.lists.contains(List::EofProbeQueue))
            else {
                continue;
            };
            if now.since(connection.last_active) < QUIET {
                self.0.push_back(index);
                continue;
            }
            connection.lists.leave(List::EofProbeQueue);
            connection.session.pipeline.release_capacity();
            // A stream may have ended before its long value began to wait for memory.
            let may_be_cut_off = connection.life == Life::Open
                || connection.life == Life::HalfClosed && connection.session.is_amid_value();
            let waits = connection.receive == Receive::Idle && may_be_cut_off;
            if connection.receive.is_armed() || waits {
                quiet.push(index);
            }
        }
        quiet
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;
    use ringlane_config::ListenerKind;
    use ringlane_io::connection_memory::ConnectionMemory;
    use ringlane_testing::network::MemoryNet;

    /// Connections opened at `start`, with the other ends of their sockets.
    fn open(net: &MemoryNet, count: u32, start: Instant) -> (ConnectionTable, Vec<OwnedFd>) {
        let memory = ConnectionMemory::new(1 << 20, 1 << 10);
        let mut table = ConnectionTable::default();
        let open = |_| {
            let ([socket, peer], kind) = (net.connect(), ListenerKind::PLAIN);
            table.open(|token| {
                Connection::new(socket, kind, net.host(), None, token, memory.clone(), start)
            });
            peer
        };
        let peers = (0..count).map(open).collect();
        (table, peers)
    }

    #[test]
    fn a_quiet_connection_whose_peer_has_gone_is_found_once() {
        let start = Instant::from_millis(1_700_000_000_000);
        let net = MemoryNet::new(1);
        let (mut table, mut peers) = open(&net, 4, start);
        let mut eof_probes = EofProbeQueue::default();
        for index in 0..4 {
            table.at(index).receive.arm();
            eof_probes.record(table.at(index));
            eof_probes.record(table.at(index));
        }
        assert_eq!(eof_probes.0.len(), 4, "each is listed once");
        // Unread bytes do not hide the end of the stream.
        net.write(&peers[1], b"get a");
        peers.drain(1..).for_each(|peer| net.close(peer));
        let mut at = |table: &mut ConnectionTable, now| {
            let tokens = eof_probes.eof_probe(table, &net.host(), now).cancelled;
            tokens.iter().map(|token| token.index).collect::<Vec<_>>()
        };
        assert_eq!(at(&mut table, start.after(QUIET / 2)), [0; 0], "they were active just now");
        table.at(2).last_active = start.after(QUIET);
        table.remove(3);
        assert_eq!(at(&mut table, start.after(QUIET)), [1]);
        assert_eq!(at(&mut table, start.after(2 * QUIET)), [2]);
        assert_eq!(at(&mut table, start.after(9 * QUIET)), [0; 0], "once each");
    }

    #[test]
    fn a_client_that_leaves_while_it_waits_is_found() {
        let start = Instant::from_millis(1_700_000_000_000);
        let net = MemoryNet::new(1);
        let (mut table, mut peers) = open(&net, 3, start);
        let mut eof_probes = EofProbeQueue::default();
        (0..3).for_each(|index| eof_probes.record(table.at(index)));
        let mut at = |table: &mut ConnectionTable, now| -> Vec<u32> {
            let missed = eof_probes.eof_probe(table, &net.host(), now);
            assert!(missed.cancelled.is_empty(), "there is no receive");
            missed.gone.iter().map(|token| token.index).collect()
        };
        assert_eq!(at(&mut table, start.after(QUIET)), [0; 0]);
        net.close(peers.remove(1));
        // A client that has only shut down its sending side still reads.
        net.end_writing(&peers[0]);
        assert_eq!(at(&mut table, start.after(2 * QUIET)), [1]);
        table.remove(1);
        peers.into_iter().for_each(|peer| net.close(peer));
        assert_eq!(at(&mut table, start.after(3 * QUIET)), [0, 2]);
    }
}
