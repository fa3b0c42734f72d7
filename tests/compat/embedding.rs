//! Tests the stability of the Rust API with a program that embeds a server and uses
//! `ringlane-client`. The program was written against release 0.1.0 (commit 180dc55).
//!
//! `serve_and_query` stands for a user's code: a change that requires editing it breaks that user.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use ringlane::config::{Config, LogFormat, Permissions};
use ringlane::server::host::HostFacts;
use ringlane::server::log_writer::LogWriter;
use ringlane::server::signals::Signals;
use ringlane::server::{self, preflight};
use ringlane_client::address::Address;
use ringlane_client::discovery::Directory;
use ringlane_client::resp::{self, RespValue, Unread};

const PORT_VARIABLE: &str = "RINGLANE_EMBEDDED_PORT";
const FINISHED: &str = "the embedded server has stopped";

fn serve_and_query(port: u16) {
    let host = HostFacts::gather();
    let config = Config {
        port,
        cpus: vec![host.allowed_cpus[0]],
        memory_bytes: 16 << 20,
        connections_max: 16,
        permissions: Permissions { shutdown: true, ..Permissions::default() },
        ..Config::default()
    };
    assert!(preflight::run(&config, &host).is_empty());
    let signals = Signals::install().unwrap();
    let log = LogWriter::start(io::stderr(), LogFormat::Text).unwrap();
    let server = thread::spawn(move || server::run(config, signals, &log));

    let seed: Address = format!("127.0.0.1:{port}").parse().unwrap();
    let discover = |_| {
        thread::sleep(Duration::from_millis(20));
        Directory::discover(&seed, None, false, 8).ok()
    };
    let routes = (0..1000).find_map(discover).expect("the server starts").current();
    let endpoint = &routes.endpoints()[routes.endpoint(b"greeting")];
    let connect = || TcpStream::connect(endpoint.socket().as_socket().unwrap()).unwrap();

    let mut stream = connect();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    for (words, expected) in
        [(&["SET", "greeting", "hi"][..], b"OK"), (&["GET", "greeting"], b"hi")]
    {
        let (mut request, mut reply) = (Vec::new(), Vec::new());
        resp::command(words, &mut request);
        stream.write_all(&request).unwrap();
        while RespValue::read(&reply) == Err(Unread::Incomplete) {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            reply.extend(byte);
        }
        assert_eq!(RespValue::read(&reply).unwrap().0, RespValue::Text(expected));
    }

    connect().write_all(b"shutdown\r\n").unwrap();
    server.join().unwrap().unwrap();
}

/// The server installs signal handlers and a panic hook, so the test executes itself again in a
/// process of its own.
#[test]
fn a_program_embeds_a_server_and_uses_the_client() {
    if let Ok(port) = env::var(PORT_VARIABLE) {
        serve_and_query(port.parse().unwrap());
        return println!("{FINISHED}");
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", thread::current().name().unwrap(), "--nocapture"])
        .env(PORT_VARIABLE, ringlane_harness::free_port().to_string())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains(FINISHED));
}
