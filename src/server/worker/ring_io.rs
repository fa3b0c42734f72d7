//! Translates between a thread's cores and its back end: requests become submissions, and completions become
//! events.

#![allow(unsafe_code)]

use super::accepting::core_of_listener;
use super::{Worker, edge};
use ringlane_io::{IoEvent, IoRequest, ReceiveEnd};
use ringlane_sys::net_ring::NetEvent;

impl Worker {
    /// Queues the cores' requests with the back end.
    #[inline]
    pub(super) fn queue_requests(&mut self) {
        let net = &mut self.net;
        while let Some(request) = self.group.poll_output() {
            match request {
                // SAFETY: a core keeps a socket open until its operations have completed.
                IoRequest::Receive(socket, token) => unsafe { net.receive(socket, token) },
                // SAFETY: as for a receive.
                IoRequest::ReceiveOnce(socket, token, bytes) => unsafe {
                    net.receive_once(socket, token, bytes)
                },
                IoRequest::ReceiveInto(socket, token, range) => {
                    let target = self.group.core_mut(token.core()).receive_target(token, range);
                    // SAFETY: the session has lent this range: until the core has handled the
                    // completion, nothing reads, moves or reuses it, which the engine asserts. The
                    // core leaves this thread only after the completion, and the worker drops the
                    // ring, which waits for the kernel, before the session. The socket stays open
                    // as for a receive.
                    unsafe { net.recv_into(socket, token, target) }
                }
                IoRequest::CancelReceive(token) => net.cancel_receive(token),
                IoRequest::CancelReceiveInto(token) => net.cancel_recv_into(token),
                IoRequest::CancelSend(token) => net.cancel_send(token),
                // SAFETY: as for a receive.
                IoRequest::Send(socket, token, output, from) => unsafe {
                    net.send(socket, token, output, from)
                },
                // SAFETY: as for a receive.
                IoRequest::SendAtOnce(socket, token, output) => unsafe {
                    net.send_at_once(socket, token, output)
                },
                // SAFETY: the address is one that another thread has put into its doorbell.
                IoRequest::Wake(ring) => unsafe { net.wake(ring) },
                IoRequest::Timer(millis) => net.heartbeat(millis),
                IoRequest::TrimHeap => {
                    self.edges.iter().flatten().take(1).for_each(|edge| edge.prefaulter.trim_heap())
                }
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
                let core = core_of_listener(listener);
                let (reach, kind) = edge(&mut self.edges, core).acceptors.offer(listener);
                return self.group.accept(core, IoEvent::Accepted { socket, reach, kind });
            }
            NetEvent::Heartbeat => {
                self.heartbeat();
                IoEvent::Timer
            }
            NetEvent::AcceptEnded { listener, error } => {
                let acceptors = &mut edge(&mut self.edges, core_of_listener(listener)).acceptors;
                return acceptors.ended(listener, error, &mut self.net, &self.node);
            }
            NetEvent::Rung => return self.checks_inbox = true,
            NetEvent::Woken => return,
        };
        if !self.group.handle(event) {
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
