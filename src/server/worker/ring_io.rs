//! Translates between a core and its io_uring: requests become submissions, and completions become
//! events.

#![allow(unsafe_code)]

use super::Worker;
use ringlane_io::{IoEvent, IoRequest, ReceiveEnd};
use ringlane_sys::net_ring::NetEvent;

impl Worker {
    /// Queues the core's requests on the ring, without submitting them.
    #[inline]
    pub(super) fn queue_requests(&mut self) {
        let net = &mut self.net;
        while let Some(request) = self.core.poll_output() {
            match request {
                IoRequest::Receive(socket, token) => net.receive(socket, token),
                IoRequest::ReceiveOnce(socket, token, bytes) => {
                    net.receive_once(socket, token, bytes)
                }
                IoRequest::ReceiveInto(socket, token, range) => {
                    let target = &mut self.core.engine_mut().shard_mut().memory_mut()[range];
                    // SAFETY: the engine has lent this range: until the core has handled the
                    // completion, its shard neither reads, moves nor reuses it, which the engine
                    // asserts. The worker drops the ring, which waits for the kernel, before the engine.
                    unsafe { net.recv_into(socket, token, target) }
                }
                IoRequest::CancelReceive(token) => net.cancel_receive(token),
                IoRequest::Send(socket, token, output, from) => {
                    net.send(socket, token, output, from)
                }
                IoRequest::SendAtOnce(socket, token, output) => {
                    net.send_at_once(socket, token, output)
                }
                IoRequest::Wake(ring) => net.wake(ring),
                IoRequest::Timer(millis) => net.heartbeat(millis),
                IoRequest::TrimHeap => self.prefaulter.trim_heap(),
            }
        }
    }

    /// Passes a completion to the core, unless it concerns only the back end.
    #[inline]
    pub(super) fn handle(&mut self, event: NetEvent) {
        let mut used_buffer = None;
        let event = match event {
            NetEvent::Received { token, buffer, ended } => {
                let bytes = self.net.bytes(used_buffer.insert(buffer));
                IoEvent::Received { token, bytes, is_last: ended }
            }
            NetEvent::Sent { token, output, outcome } => IoEvent::Sent { token, output, outcome },
            NetEvent::ReceiveEnded { token, outcome } => {
                let end = outcome.map_or_else(receive_end, |()| ReceiveEnd::EndOfStream);
                IoEvent::ReceiveEnded { token, end }
            }
            NetEvent::ReceivedInto { token, outcome } => {
                let outcome = match outcome {
                    Ok(0) => Err(ReceiveEnd::EndOfStream),
                    Err(libc::EINTR | libc::EAGAIN) => Err(ReceiveEnd::Cancelled),
                    outcome => outcome.map_err(receive_end),
                };
                IoEvent::ReceivedInto { token, outcome }
            }
            NetEvent::Accepted { listener, socket } => {
                let (reach, kind) = self.acceptors.offer(listener);
                IoEvent::Accepted { socket, reach, kind }
            }
            NetEvent::Heartbeat => {
                self.heartbeat();
                IoEvent::Timer
            }
            NetEvent::AcceptEnded { listener, error } if !self.node.is_stopping() => {
                return self.acceptors.ended(listener, error, &mut self.net, &self.node);
            }
            NetEvent::Rung => return self.minds_snapshots = true,
            NetEvent::AcceptEnded { .. } | NetEvent::Woken => return,
        };
        if !self.core.handle(event) {
            self.net.record_stale();
        }
        if let Some(buffer) = used_buffer {
            self.net.recycle(buffer);
        }
    }
}

fn receive_end(error: i32) -> ReceiveEnd {
    match error {
        libc::ENOBUFS => ReceiveEnd::NoBuffers,
        libc::ECANCELED => ReceiveEnd::Cancelled,
        _ => ReceiveEnd::Failed,
    }
}
