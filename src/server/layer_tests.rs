//! Tests on real cores that connections with a transport layer (the interface that TLS implements)
//! get the same replies as plain connections.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use ringlane_harness::transcript::{Kind, Transcript};

use crate::server::{StartedCores, host, listener, start_cores};
use ringlane_config::{Config, TransportKind};
use ringlane_io::layer::{Layer, LayerAcceptor, ReceiveOutcome, Steps};

mod scrambler;

use scrambler::Scrambler;

/// Stands in for TLS on a node without certificates.
pub(super) struct Scramblers;

impl LayerAcceptor for Scramblers {
    fn accept(&self) -> Box<dyn Layer> {
        Box::new(Scrambler::server())
    }
}

/// Longest wait for anything.
const PATIENCE: Duration = Duration::from_secs(20);

/// Two cores in this process that speak scrambled only.
struct Server {
    cores: StartedCores,
    address: SocketAddr,
}

impl Server {
    fn start() -> Self {
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = free.local_addr().expect("it is bound");
        drop(free);
        let config = Config {
            port: address.port(),
            cpus: vec![host::allowed_cpus()[0]; 2],
            memory_bytes: 64 << 20,
            ..Config::default()
        };
        let open = |core| {
            let mut listeners = listener::open(&config, core).expect("the port is free");
            for listener in &mut listeners {
                listener.kind.transport = TransportKind::Tls;
            }
            listeners
        };
        let listeners = vec![open(0), open(1)];
        let cores = start_cores(config.into(), listeners, 7).expect("io_uring is there");
        Self { cores, address }
    }

    /// Stops it. Nothing may stay behind.
    fn stop(self) {
        self.cores.node.stop();
        for core in self.cores.handles {
            core.join();
        }
        assert_eq!(self.cores.node.connections.load(Ordering::Relaxed), 0, "all connections end");
    }
}

/// A client's end of a scrambled connection.
struct Client {
    stream: TcpStream,
    layer: Scrambler,
    received: Vec<u8>,
}

impl Client {
    /// Connects, and waits for the end of the handshake.
    fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        let mut client = Self { stream, layer: Scrambler::client(), received: Vec::new() };
        while !client.layer.is_open() {
            client.send(b"");
            assert!(client.receive(), "the server greets");
        }
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        let mut wire = Vec::new();
        self.layer.send(&[bytes], &mut wire);
        // A server that has closed already shows that when it is read from.
        let _ = self.stream.write_all(&wire);
    }

    /// Receives once; false at the end of the stream.
    fn receive(&mut self) -> bool {
        match self.try_receive() {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => false,
            outcome => outcome.expect("the server goes on") > 0,
        }
    }

    fn try_receive(&mut self) -> io::Result<usize> {
        let mut wire = [0; 4096];
        let bytes = self.stream.read(&mut wire)?;
        let mut steps = Steps::at_most(u32::MAX);
        let progress = self.layer.receive(&wire[..bytes], &mut self.received, &mut steps);
        assert_eq!(progress, ReceiveOutcome::Used, "the server speaks the layer");
        Ok(bytes)
    }

    fn expect(&mut self, reply: &[u8]) {
        while self.received.len() < reply.len() {
            assert!(self.receive(), "closed after {} bytes", self.received.len());
        }
        let replied: Vec<u8> = self.received.drain(..reply.len()).collect();
        assert!(replied == reply, "{} bytes that differ", reply.len());
    }
}

/// Lets plain clients talk to a scrambled server: returns the address for them.
fn translate(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        for plain in listener.incoming().flatten() {
            std::thread::spawn(move || relay(plain, Client::connect(server)));
        }
    });
    address
}

/// Passes on what either side sends, until the server closes.
fn relay(mut plain: TcpStream, mut client: Client) {
    let moment = Some(Duration::from_millis(1));
    plain.set_read_timeout(moment).expect("a socket");
    client.stream.set_read_timeout(moment).expect("a socket");
    let is_quiet =
        |error: &io::Error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    let mut buffer = vec![0; 64 << 10];
    let mut has_ended = false;
    loop {
        match if has_ended { Err(ErrorKind::WouldBlock.into()) } else { plain.read(&mut buffer) } {
            Ok(0) => {
                has_ended = true;
                let _ = client.stream.shutdown(Shutdown::Write);
            }
            Ok(bytes) => client.send(&buffer[..bytes]),
            Err(error) if is_quiet(&error) => {}
            Err(_) => return,
        }
        match client.try_receive() {
            Ok(0) => return,
            Err(error) if !is_quiet(&error) => return,
            _ => {}
        }
        if plain.write_all(&client.received).is_err() {
            return;
        }
        client.received.clear();
    }
}

/// All transcripts that need no options of the server.
#[test]
fn transcripts_read_the_same_through_a_layer() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/memcached");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the transcripts are there")
        .map(|file| file.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    let mut players = Vec::new();
    for path in files {
        let text = std::fs::read_to_string(&path).expect("transcripts are UTF-8");
        let transcript = Transcript::parse(&text).expect("a valid transcript");
        if !transcript.options.is_empty() {
            continue;
        }
        players.push(std::thread::spawn(move || {
            let server = Server::start();
            let address = translate(server.address).to_string();
            let outcome = transcript.play(&address, Kind::Ringlane);
            server.stop();
            outcome.map_err(|problem| format!("{}: {problem:?}", path.display()))
        }));
    }
    assert!(players.len() > 15, "{} transcripts", players.len());
    let outcomes = players.into_iter().map(|player| player.join().expect("no player panics"));
    let problems: Vec<String> = outcomes.filter_map(Result::err).collect();
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn long_values_pass_in_both_directions() {
    let server = Server::start();
    let mut client = Client::connect(server.address);
    let value: Vec<u8> = (0..700_000u32).map(|at| (at * 7 / 3) as u8).collect();
    for key in ["one", "another", "a third"] {
        let set = format!("set {} 0 0 700000\r\n", key.replace(' ', "_"));
        client.send(&[set.as_bytes(), &value, b"\r\n"].concat());
        client.expect(b"STORED\r\n");
    }
    client.send(&b"get one\r\nget another\r\nmn\r\n".repeat(3));
    for _ in 0..3 {
        for key in ["one", "another"] {
            let head = format!("VALUE {key} 0 700000\r\n");
            client.expect(&[head.as_bytes(), &value, b"\r\nEND\r\n"].concat());
        }
        client.expect(b"MN\r\n");
    }
    client.send(b"quit\r\n");
    while client.receive() {}
    assert!(client.layer.has_goodbye && client.received.is_empty());
    server.stop();
}

#[test]
fn more_handshakes_than_a_turn_has_steps_for_are_all_done() {
    let server = Server::start();
    let address = server.address;
    let many = move || {
        let mut clients: Vec<_> = (0..25).map(|_| Client::connect(address)).collect();
        for client in &mut clients {
            client.send(b"mn\r\n");
            client.expect(b"MN\r\n");
        }
    };
    let clients: Vec<JoinHandle<()>> = (0..8).map(|_| std::thread::spawn(many)).collect();
    clients.into_iter().for_each(|client| client.join().expect("all are served"));
    server.stop();
}

#[test]
fn who_does_not_speak_the_layer_is_closed() {
    let server = Server::start();
    let mut stream = TcpStream::connect(server.address).expect("the server listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    stream.write_all(&b"get a\r\n".repeat(100)).expect("a socket");
    let mut reply = Vec::new();
    match stream.read_to_end(&mut reply) {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => panic!("{error}"),
        _ => assert!(reply.len() < 10, "nothing but a goodbye: {reply:?}"),
    }
    server.stop();
}

#[test]
fn a_step_that_there_is_no_time_for_is_taken_later() {
    let (mut client, mut server) = (Scrambler::client(), Scrambler::server());
    let (mut wire, mut input) = (Vec::new(), Vec::new());
    client.send(&[], &mut wire);
    assert_eq!(
        server.receive(&wire, &mut input, &mut Steps::at_most(0)),
        ReceiveOutcome::Postponed
    );
    assert!(!server.has_output());
    assert_eq!(server.receive(b"", &mut input, &mut Steps::at_most(1)), ReceiveOutcome::Used);
    assert!(server.has_output());
}
