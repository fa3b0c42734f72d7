//! The fixture of the TLS tests: a real server with a TLS port and a plaintext port, and TLS
//! clients.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use ringlane_harness::{Server, free_port};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, StreamOwned};

pub struct Scene {
    pub server: Server,
    pub tls_port: u16,
}

impl Scene {
    /// A node of two cores with these certificates and flags.
    pub fn start(certificates: &str, flags: &[&str]) -> Self {
        let tls_port = free_port();
        let own = ["--cores", "2", "--tls-port", &tls_port.to_string(), "--tls-cert", certificates];
        Self { server: Server::listening(&[&own, flags].concat()), tls_port }
    }

    /// A client that asks for the name `node`.
    pub fn connect(&self, config: &Arc<ClientConfig>) -> TlsClient {
        TlsClient::connect(self.tls_port, "node", config)
    }

    /// Sends a request to the plain port and returns the reply.
    pub fn ask_plainly(&self, request: &str) -> String {
        let mut plain = TcpStream::connect(self.server.address()).expect("the server listens");
        plain.write_all(format!("{request}\r\nquit\r\n").as_bytes()).expect("the server reads");
        io::read_to_string(plain).expect("an answer and its end")
    }

    pub fn stat(&self, name: &str) -> u64 {
        let (stats, head) = (self.ask_plainly("stats"), format!("STAT {name} "));
        stats.lines().find_map(|line| line.strip_prefix(&head)?.parse().ok()).expect(name)
    }

    /// Waits until a statistic has this value.
    pub fn await_stat(&self, name: &str, value: u64) {
        for _ in 0..600 {
            if self.stat(name) == value {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(self.stat(name), value, "{name}");
    }
}

pub fn socket(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    socket.set_read_timeout(Some(Duration::from_secs(30))).expect("above zero");
    socket.set_nodelay(true).expect("a TCP socket");
    socket
}

pub struct TlsClient(pub StreamOwned<ClientConnection, TcpStream>);

impl TlsClient {
    pub fn connect(port: u16, name: &'static str, config: &Arc<ClientConfig>) -> Self {
        let connection = ClientConnection::new(config.clone(), name.try_into().unwrap()).unwrap();
        Self(StreamOwned::new(connection, socket(port)))
    }

    fn ask(&mut self, request: &[u8], reply_bytes: usize) -> io::Result<Vec<u8>> {
        self.0.write_all(request)?;
        let mut reply = vec![0; reply_bytes];
        self.0.read_exact(&mut reply).map(|()| reply)
    }

    #[track_caller]
    pub fn expect(&mut self, request: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) {
        let reply = self.ask(request.as_ref(), expected.as_ref().len()).expect("an answer");
        assert!(reply == expected.as_ref(), "{}", reply[..reply.len().min(99)].escape_ascii());
    }

    pub fn is_served(&mut self) -> bool {
        self.ask(b"mn\r\n", 4).is_ok_and(|reply| reply == b"MN\r\n")
    }

    #[track_caller]
    pub fn resumes(mut self) -> bool {
        assert!(self.is_served());
        self.0.conn.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// All that comes until the server's last word.
    pub fn rest(mut self) -> String {
        let mut rest = String::new();
        self.0.read_to_string(&mut rest).expect("the server says that it closes");
        rest
    }
}
