//! Opens a socket on which PostgreSQL accepts replication commands.
//!
//! The driver cannot send the parameter `replication`, and the client of `pgwire_replication` has
//! neither the sidecar's TLS settings nor channel binding. So this module connects and sends the
//! startup message, and then lends the socket to the driver, which logs in as it always does.

use std::cell::Cell;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use pgwire_replication::protocol::framing;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::connector::Endpoint;
use crate::failure::{Failure, Kind};

const PROTOCOL_VERSION: i32 = 3 << 16;

pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// Returns the socket when the server is ready for a command.
pub async fn log_in(endpoint: &Endpoint, user: &str) -> Result<Box<dyn Socket>, Failure> {
    let ((mut socket, binding), mut config) = (connect(endpoint).await?, endpoint.config.clone());
    let mut parameters = vec![
        ("user", user),
        ("database", config.get_dbname().unwrap_or(user)),
        ("replication", "database"),
        ("client_encoding", "UTF8"),
    ];
    parameters.extend(config.get_application_name().map(|it| ("application_name", it)));
    parameters.extend(config.get_options().map(|it| ("options", it)));
    framing::write_startup_message(&mut socket, PROTOCOL_VERSION, &parameters).await?;
    // With these settings, the driver leaves all of TLS to `NoHandshake`.
    config.user(user).ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
    let lent = Lent { socket: &mut socket, binding: Cell::new(Some(binding)), has_begun: false };
    drop(config.connect_raw(lent, NoHandshake).await?);
    Ok(socket)
}

async fn connect(endpoint: &Endpoint) -> Result<(Box<dyn Socket>, ChannelBinding), Failure> {
    let config = &endpoint.config;
    let (host, port) = (&config.get_hosts()[0], config.get_ports()[0]);
    let mut socket = match (host, config.get_hostaddrs().first()) {
        (_, Some(&address)) => TcpStream::connect((address, port)).await?,
        (Host::Tcp(name), None) => TcpStream::connect((&name[..], port)).await?,
        (Host::Unix(directory), None) => {
            let socket = UnixStream::connect(directory.join(format!(".s.PGSQL.{port}"))).await?;
            return Ok((Box::new(socket), ChannelBinding::none()));
        }
    };
    socket.set_nodelay(true)?;
    let mode = config.get_ssl_mode();
    let Some(mut tls) = endpoint.tls.clone().filter(|_| mode != SslMode::Disable) else {
        return Ok((Box::new(socket), ChannelBinding::none()));
    };
    if config.get_ssl_negotiation() == SslNegotiation::Postgres {
        framing::write_ssl_request(&mut socket).await?;
        match socket.read_u8().await? {
            b'S' => {}
            _ if mode == SslMode::Prefer => return Ok((Box::new(socket), ChannelBinding::none())),
            _ => return Err(Failure::new(Kind::Setup, "the server does not support TLS")),
        }
    }
    let name = if let Host::Tcp(name) = host { &name[..] } else { "" };
    let Ok(handshake) =
        <MakeRustlsConnect as MakeTlsConnect<TcpStream>>::make_tls_connect(&mut tls, name);
    let socket = handshake.connect(socket).await?;
    let binding = socket.channel_binding();
    Ok((Box::new(socket), binding))
}

/// The socket as the driver sees it. It discards the driver's own startup message.
struct Lent<'s> {
    socket: &'s mut Box<dyn Socket>,
    binding: Cell<Option<ChannelBinding>>,
    has_begun: bool,
}

impl AsyncRead for Lent<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for Lent<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if std::mem::replace(&mut self.has_begun, true) {
            return Pin::new(&mut *self.socket).poll_write(context, bytes);
        }
        Poll::Ready(match bytes.starts_with(&(bytes.len() as u32).to_be_bytes()) {
            true => Ok(bytes.len()),
            false => Err(io::Error::other("the driver has not begun with one startup message")),
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Lent<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.take().unwrap_or_else(ChannelBinding::none)
    }
}

struct NoHandshake;

impl<'s> TlsConnect<Lent<'s>> for NoHandshake {
    type Stream = Lent<'s>;
    type Error = !;
    type Future = Ready<Result<Lent<'s>, !>>;

    fn connect(self, stream: Lent<'s>) -> Self::Future {
        ready(Ok(stream))
    }
}
