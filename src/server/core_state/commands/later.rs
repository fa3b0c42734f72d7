//! `watch later`, a test-only command that replies after one second.
//!
//! Its slot in the pipeline is filled when the reply is ready, and the connection's other requests
//! are executed in the meantime.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{self, Duration};

use crate::server::core_state::CoreState;
use crate::server::{StartedCores, host, listener, start_cores};
use ringlane_config::Config;
use ringlane_sys::net_ring::Token;
use ringlane_types::time::Instant;

const LATER: Duration = Duration::from_secs(1);

/// While set, no reply is due, so the test does not depend on how fast the machine is.
static IS_HELD: AtomicBool = AtomicBool::new(false);

/// Pending replies and their due times.
#[derive(Debug, Default)]
pub(in crate::server::core_state) struct Later(Vec<(Instant, Token, u32)>);

impl CoreState {
    /// Schedules the reply to request `sequence` for one second from now.
    pub(super) fn reply_later(&mut self, token: Token, sequence: u32) {
        self.later.0.push((self.now.after(LATER), token, sequence));
    }

    /// Writes the replies that are due.
    pub(in crate::server::core_state) fn reply_due(&mut self) {
        if IS_HELD.load(Ordering::Relaxed) {
            return;
        }
        let now = self.now;
        for (_, token, sequence) in
            self.later.0.extract_if(.., |(at, ..)| *at <= now).collect::<Vec<_>>()
        {
            self.finish(token, sequence, &|_, out| out.bytes(b"LATER\r\n"));
        }
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the server listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    stream
}

fn expect(stream: &mut TcpStream, expected: &str) {
    let mut reply = vec![0; expected.len()];
    stream.read_exact(&mut reply).expect("an answer");
    assert_eq!(String::from_utf8_lossy(&reply), expected);
}

#[test]
fn an_answer_may_come_a_second_later_and_holds_up_nothing_but_those_behind_it() {
    let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = free.local_addr().expect("it is bound");
    drop(free);
    let cpus = vec![host::allowed_cpus()[0]; 2];
    let config = Config { port: address.port(), cpus, memory_bytes: 64 << 20, ..Config::default() };
    let listeners = (0..2).map(|core| listener::open(&config, core).expect("the port is free"));
    let StartedCores { node, handles, .. } =
        start_cores(config.clone(), listeners.collect(), 7).expect("io_uring is there");

    let (mut patient, mut other) = (connect(address), connect(address));
    IS_HELD.store(true, Ordering::Relaxed);
    let begun = time::Instant::now();
    // Keys of both cores, before and behind the slow one.
    let sets: String = (0..20).map(|key| format!("set key{key} 0 0 1\r\nx\r\n")).collect();
    patient
        .write_all(format!("get none\r\nwatch later\r\n{sets}get key7\r\n").as_bytes())
        .expect("open");
    expect(&mut patient, "END\r\n");
    // The later requests have been executed, although their replies still wait.
    for key in 0..20 {
        let reply = loop {
            other.write_all(format!("get key{key}\r\n").as_bytes()).expect("open");
            let mut reply = [0; 5];
            other.read_exact(&mut reply).expect("an answer");
            if reply != *b"END\r\n" {
                break reply;
            }
            assert!(begun.elapsed() < ringlane_harness::PATIENCE, "key{key} is never stored");
        };
        assert_eq!(reply, *b"VALUE");
        expect(&mut other, &format!(" key{key} 0 1\r\nx\r\nEND\r\n"));
    }
    patient.set_nonblocking(true).expect("a socket");
    let early = patient.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(early, Err(ErrorKind::WouldBlock), "nothing overtakes it");
    patient.set_nonblocking(false).expect("a socket");
    IS_HELD.store(false, Ordering::Relaxed);
    expect(
        &mut patient,
        &format!("LATER\r\n{}VALUE key7 0 1\r\nx\r\nEND\r\n", "STORED\r\n".repeat(20)),
    );
    assert!(begun.elapsed() >= LATER, "answered after {:?}", begun.elapsed());

    // The reply for a disconnected client is discarded.
    other.write_all(b"watch later\r\n").expect("open");
    drop(other);
    patient.write_all(b"watch later\r\nmn\r\n").expect("open");
    expect(&mut patient, "LATER\r\nMN\r\n");
    node.stop();
    for core in handles {
        core.join().expect("no core panics");
    }
}
