//! Runs the handshake between nodes over real connections, with a timeout.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use crate::server::control::tasks;
use crate::server::control::tasks::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt};

use super::sockets;
use ringlane_cluster::dialler::{Dial, LinkId};
use ringlane_cluster::handshake::{
    Caller, Ephemeral, HEAD_BYTES, Handshake, HandshakeError, HandshakeRefusal, HandshakeStep,
    LinkSession, Party,
};

#[cfg(test)]
mod tests;

/// Longest time for connecting and the handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why no link was established.
#[derive(Debug)]
pub(crate) enum EstablishError {
    /// The connection could not be established, or broke.
    Connection(io::Error),
    /// The attempt took longer than [`HANDSHAKE_TIMEOUT`].
    TimedOut,
    /// The handshake failed.
    Handshake(HandshakeError),
}

impl fmt::Display for EstablishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EstablishError::Connection(error) => write!(f, "{error}"),
            EstablishError::TimedOut => write!(f, "no handshake within {HANDSHAKE_TIMEOUT:?}"),
            EstablishError::Handshake(HandshakeError::Malformed) => {
                write!(f, "the peer does not speak the cluster protocol")
            }
            EstablishError::Handshake(HandshakeError::Refused(reason)) => {
                write!(f, "refused it: {}", reason.sentence())
            }
            EstablishError::Handshake(HandshakeError::RefusedBy(reason)) => {
                write!(f, "it refuses this node, saying: {}", reason.sentence())
            }
        }
    }
}

impl From<io::Error> for EstablishError {
    fn from(error: io::Error) -> Self {
        EstablishError::Connection(error)
    }
}

impl EstablishError {
    /// Whether the host is reachable and refuses the connection.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, EstablishError::Connection(error)
            if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// A connection whose two sides have authenticated each other.
pub(crate) type Established = (OwnedFd, Box<LinkSession>);

/// Establishes the connection `dial`, and presents `pass` there.
///
/// # Errors
/// If the other side cannot be reached, is slow, or one side refuses the other.
pub(crate) async fn dial(
    party: Arc<Party>,
    dial: &Dial,
    pass: u64,
) -> Result<Established, EstablishError> {
    let mut opening = Vec::new();
    let LinkId { core, peer } = dial.link;
    let handshake = Handshake::dial(party, core, peer, pass, ephemeral()?, &mut opening);
    with_timeout(async {
        exchange(TcpStream::connect(dial.address).await?, handshake, opening, |_| true).await
    })
    .await
}

/// Whether the host refuses connections to `address`. A timeout does not count as a refusal.
pub(crate) async fn is_connection_refused(address: SocketAddr) -> bool {
    let connected = tasks::within(HANDSHAKE_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The other side of [`dial`], for an accepted connection. Callers rejected by `admits` are
/// refused.
///
/// # Errors
/// If the other side is slow or gone, or one side refuses the other.
pub(crate) async fn reply(
    party: Arc<Party>,
    stream: TcpStream,
    admits: impl Fn(Caller) -> bool,
) -> Result<Established, EstablishError> {
    let handshake = Handshake::accept(party, ephemeral()?);
    with_timeout(exchange(stream, handshake, Vec::new(), admits)).await
}

async fn with_timeout(
    meeting: impl Future<Output = Result<Established, EstablishError>>,
) -> Result<Established, EstablishError> {
    tasks::within(HANDSHAKE_TIMEOUT, meeting).await.unwrap_or(Err(EstablishError::TimedOut))
}

async fn exchange(
    mut stream: TcpStream,
    mut handshake: Handshake,
    mut out: Vec<u8>,
    admits: impl Fn(Caller) -> bool,
) -> Result<Established, EstablishError> {
    loop {
        stream.write_all(&out).await?;
        out.clear();
        // Exactly one message: bytes after the last one are frames for the core.
        let mut message = vec![0; HEAD_BYTES];
        stream.read_exact(&mut message).await?;
        let head = message.first_chunk().expect("as long as a head");
        let length = Handshake::message_bytes(head).map_err(EstablishError::Handshake)?;
        message.resize(length, 0);
        stream.read_exact(&mut message[HEAD_BYTES..]).await?;
        let step = match handshake.handle(&message, &mut out) {
            Ok(HandshakeStep::Called(caller)) if !admits(caller) => {
                Err(handshake.refuse(HandshakeRefusal::Unknown, &mut out))
            }
            step => step,
        };
        match step {
            Ok(HandshakeStep::Await | HandshakeStep::Called(_)) => {}
            Ok(HandshakeStep::Done(session)) => {
                stream.write_all(&out).await?;
                let socket = stream.into_inner()?;
                // With a non-blocking socket, io_uring would not wait for the rest of a send.
                socket.set_nonblocking(false)?;
                let socket = socket.into();
                sockets::prepare(&socket)?;
                return Ok((socket, session));
            }
            Err(failure) => {
                stream.write_all(&out).await?;
                return Err(EstablishError::Handshake(failure));
            }
        }
    }
}

/// Generates the random bytes for one handshake.
fn ephemeral() -> io::Result<Ephemeral> {
    let mut ephemeral = Ephemeral::default();
    let got = rustix::rand::getrandom(&mut ephemeral[..], rustix::rand::GetRandomFlags::empty())?;
    // The kernel gives this many bytes at once, or none.
    assert_eq!(got, ephemeral.len());
    Ok(ephemeral)
}
