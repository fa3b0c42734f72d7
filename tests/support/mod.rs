//! Starting a server for a test that talks to it.

// Each test binary uses its own part of this.
#![allow(dead_code)]

use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub mod ports;
pub mod resp;
pub mod subject;
pub mod users;

/// How long a server may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that ends with the value. What it said is shown if its test fails.
pub struct Server {
    /// Where it listens.
    pub address: String,
    child: Child,
    /// Reads what it says, so that it never waits for a reader.
    said: Option<JoinHandle<String>>,
}

impl Server {
    /// Starts the server under test with `flags`, listening on `port` of 127.0.0.1. `None` where the
    /// host forbids io_uring, which is said aloud.
    pub fn under_test(flags: &[&str], port: u16) -> Option<Self> {
        let number = port.to_string();
        let arguments = [&["--listen", "127.0.0.1", "--port", &number], flags].concat();
        Self::start(&subject::binary(), &arguments, port).map_err(|said| subject::skip(&said)).ok()
    }

    /// Starts `binary`, which is told to listen on `port`, and waits until it does.
    pub fn start(binary: &str, arguments: &[&str], port: u16) -> Result<Self, String> {
        let child = Command::new(binary)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| error.to_string())?;
        let mut server = Self { address: format!("127.0.0.1:{port}"), child, said: None };
        let started = Instant::now();
        while !listens(&server.address) {
            if let Ok(Some(status)) = server.child.try_wait() {
                let mut reason = String::new();
                if let Some(mut stderr) = server.child.stderr.take() {
                    let _ = stderr.read_to_string(&mut reason);
                }
                return Err(format!("{status}: {}", reason.trim()));
            }
            if started.elapsed() > START_TIMEOUT {
                return Err("nobody listens".to_string());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let said = server.child.stderr.take().expect("it is piped");
        server.said = Some(std::thread::spawn(|| beginning(said)));
        Ok(server)
    }
}

impl Server {
    /// The number of the process.
    pub fn process(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let ended = self.child.try_wait();
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking()
            && let Some(said) = self.said.take()
        {
            let state = match ended {
                Ok(Some(status)) => format!("had ended with {status}"),
                _ => "was running".to_string(),
            };
            eprintln!("the server at {} {state}; it said:", self.address);
            eprintln!("{}", said.join().unwrap_or_default());
        }
    }
}

/// Whether somebody listens there. Waits until the server has closed the connection that finds it out, which would
/// otherwise count against its limits for a while.
fn listens(address: &str) -> bool {
    let Ok(mut probe) = TcpStream::connect(address) else { return false };
    probe.set_read_timeout(Some(START_TIMEOUT)).expect("it is no zero");
    let _ = probe.shutdown(Shutdown::Write);
    let _ = std::io::copy(&mut probe, &mut std::io::sink());
    true
}

/// The first 64 KiB of what a server says; the rest is read and forgotten.
fn beginning(mut said: ChildStderr) -> String {
    let mut kept = Vec::new();
    let _ = said.by_ref().take(64 << 10).read_to_end(&mut kept);
    let _ = std::io::copy(&mut said, &mut std::io::sink());
    String::from_utf8_lossy(&kept).into_owned()
}
