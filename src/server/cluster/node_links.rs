//! TCP connections between the cluster managers (the membership logic) of two nodes, for messages
//! that address a whole node rather than one of its cores.
//!
//! These links carry little traffic, so each is a pair of plain tasks: one
//! task reads, the other writes from a bounded queue. A message is dropped if there is no link or
//! the queue is full; senders expect such losses.

use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use crate::server::control::tasks::{self, Task, TcpStream};
use async_channel::{Receiver, Sender};
use futures_lite::{AsyncReadExt, AsyncWriteExt};

use crate::server::control::tasks::take_turns;
use ringlane_cluster::frame::{Opened, Opener, Sealer};
use ringlane_cluster::handshake::LinkSession;
use ringlane_cluster_types::identity::{Boot, NodeKey};

/// Maximum frames queued for one node.
const FRAMES_MAX: usize = 1024;
/// Bytes read at a time.
const READ_BYTES: usize = 16 << 10;

/// A link to another node's cluster manager. The link closes when dropped.
pub(super) struct NodeLink {
    /// The peer's boot (incarnation).
    pub boot: Boot,
    frames: Sender<Vec<u8>>,
    waiting_bytes: Rc<Cell<usize>>,
    waiting_bytes_max: usize,
    body_bytes_max: usize,
    sealer: Sealer,
    _tasks: [Task<()>; 2],
}

impl NodeLink {
    /// Serves the link. Passes each frame's body to `deliver`; calls `lost` once, when the link is
    /// no longer usable.
    ///
    /// # Errors
    /// If the kernel refuses to watch the socket.
    pub(super) fn start(
        socket: OwnedFd,
        session: LinkSession,
        waiting_bytes_max: usize,
        body_bytes_max: usize,
        deliver: impl Fn(NodeKey, &[u8]) + 'static,
        lost: impl Fn() + 'static,
    ) -> io::Result<Self> {
        let LinkSession { peer, facts, sealer, opener, frame_bytes_max, .. } = session;
        let reader = Rc::new(TcpStream::new(socket.into())?);
        let writer = reader.clone();
        let (frames, queue) = async_channel::bounded(FRAMES_MAX);
        let waiting_bytes = Rc::new(Cell::new(0));
        let lost = Rc::new(lost);
        let reading = {
            let lost = lost.clone();
            async move {
                let deliver = |body: &[u8]| deliver(peer.node, body);
                let why = read(&reader, opener, body_bytes_max, deliver).await;
                log::debug!(kind = "link"; "closing the link to node {:016x}: {why}", peer.node.0);
                lost();
            }
        };
        let writing = {
            let waiting_bytes = waiting_bytes.clone();
            async move {
                write(&writer, queue, &waiting_bytes).await;
                lost();
            }
        };
        Ok(Self {
            boot: facts.boot,
            frames,
            waiting_bytes,
            waiting_bytes_max,
            body_bytes_max: frame_bytes_max as usize,
            sealer,
            _tasks: [tasks::spawn(reading), tasks::spawn(writing)],
        })
    }

    /// Queues a frame with this body unless the queue is full. True if the frame was queued.
    pub(super) fn send(&mut self, body: &[u8]) -> bool {
        let waiting = self.waiting_bytes.get();
        if waiting >= self.waiting_bytes_max
            || body.len() > self.body_bytes_max
            || self.frames.is_full()
        {
            return false;
        }
        let mut frame = Vec::with_capacity(body.len() + 64);
        let start = self.sealer.begin(&mut frame);
        frame.extend_from_slice(body);
        self.sealer.end(start, &mut frame);
        let bytes = frame.len();
        let sent = self.frames.try_send(frame).is_ok();
        if sent {
            self.waiting_bytes.set(waiting + bytes);
        }
        sent
    }
}

/// Reads frames until the link ends, and returns the reason.
async fn read(
    mut stream: &TcpStream,
    mut opener: Opener,
    body_bytes_max: usize,
    deliver: impl Fn(&[u8]),
) -> String {
    let mut input = Vec::new();
    let mut used = 0;
    loop {
        match opener.open(&input[used..], &mut Vec::new()) {
            Ok(Opened::Frame { consumed, body }) => {
                deliver(body);
                used += consumed;
                take_turns().await;
            }
            Ok(Opened::Incomplete { bytes }) => {
                if bytes > body_bytes_max + READ_BYTES {
                    return "a frame is too long".into();
                }
                input.drain(..used);
                used = 0;
                let held = input.len();
                input.resize(held + READ_BYTES, 0);
                let read = match stream.read(&mut input[held..]).await {
                    Ok(0) => return "the other side closed it".into(),
                    Ok(read) => read,
                    Err(error) => return error.to_string(),
                };
                input.truncate(held + read);
            }
            Err(error) => return format!("a frame is {error:?}"),
        }
    }
}

async fn write(mut stream: &TcpStream, queue: Receiver<Vec<u8>>, waiting_bytes: &Cell<usize>) {
    while let Ok(frame) = queue.recv().await {
        let written = stream.write_all(&frame).await;
        waiting_bytes.set(waiting_bytes.get() - frame.len());
        if written.is_err() {
            return;
        }
    }
}
