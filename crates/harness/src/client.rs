//! A blocking test client for raw bytes and the memcached text protocol.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::PATIENCE;

/// One connection, speaking bytes.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Takes over a connected socket. Every read and write fails rather than hang.
    pub fn new(stream: TcpStream) -> Self {
        stream.set_nodelay(true).expect("TCP_NODELAY");
        stream.set_read_timeout(Some(PATIENCE)).expect("a read timeout");
        stream.set_write_timeout(Some(PATIENCE)).expect("a write timeout");
        Self { stream: BufReader::new(stream) }
    }

    /// The socket below.
    pub fn socket(&self) -> &TcpStream {
        self.stream.get_ref()
    }

    /// Sends bytes; fails if the server has closed.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the server takes bytes");
    }

    /// Sends bytes to a server that may close meanwhile; true if all were taken.
    pub fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.stream.get_mut().write_all(bytes).is_ok()
    }

    /// The next line without its end; fails at the end of the stream.
    #[track_caller]
    pub fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).expect("an answer");
        assert!(line.ends_with(b"\r\n"), "no whole line: {:?}", String::from_utf8_lossy(&line));
        line.truncate(line.len() - 2);
        String::from_utf8_lossy(&line).into_owned()
    }

    /// The next line without its end; `None` if the server has closed instead.
    pub fn line_if_open(&mut self) -> Option<String> {
        let mut line = Vec::new();
        let ended = self.stream.read_until(b'\n', &mut line);
        match ended {
            Ok(_) => line.strip_suffix(b"\r\n").map(|line| String::from_utf8_lossy(line).into()),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => None,
            Err(error) => panic!("the server neither answers nor closes: {error}"),
        }
    }

    /// Exactly `count` bytes.
    #[track_caller]
    pub fn take(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes).expect("this many bytes");
        bytes
    }

    /// Everything up to the end of the stream. A reset counts as the end; a timeout fails.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Ok(_) => bytes,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => bytes,
            Err(error) => panic!("the server neither answers nor closes: {error}"),
        }
    }

    /// Sends a line and reads one.
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n").as_bytes());
        self.line()
    }

    /// Stores a value and demands STORED.
    #[track_caller]
    pub fn store(&mut self, key: &str, value: &[u8]) {
        let reply = self.try_store(key, value);
        assert_eq!(reply, "STORED", "{key}, {} bytes", value.len());
    }

    /// Stores a value; what the server says.
    #[track_caller]
    pub fn try_store(&mut self, key: &str, value: &[u8]) -> String {
        self.send(format!("set {key} 0 0 {}\r\n", value.len()).as_bytes());
        self.send(value);
        self.send(b"\r\n");
        self.line()
    }

    /// Reads a value; `None` for a miss.
    #[track_caller]
    pub fn fetch(&mut self, key: &str) -> Option<Vec<u8>> {
        let header = self.ask(&format!("get {key}"));
        if header == "END" {
            return None;
        }
        // An error can end with a number too.
        let bytes =
            header.strip_prefix("VALUE ").and_then(|it| it.rsplit(' ').next()?.parse().ok());
        let value = self.take(bytes.unwrap_or_else(|| panic!("no value header: {header}")));
        assert_eq!(self.take(7), b"\r\nEND\r\n");
        Some(value)
    }

    /// One section of Redis's `INFO`, on a connection that has not used another protocol.
    pub fn info(&mut self, section: &str) -> String {
        self.send(&crate::resp::command(&["INFO", section]));
        let header = self.line();
        let length = header.strip_prefix('$').and_then(|length| length.parse::<usize>().ok());
        String::from_utf8_lossy(&self.take(length.expect(&header) + 2)).into_owned()
    }

    /// All of `stats`.
    pub fn stats(&mut self) -> HashMap<String, String> {
        self.stats_of("")
    }

    /// All of `stats` with an argument.
    pub fn stats_of(&mut self, topic: &str) -> HashMap<String, String> {
        self.send(format!("stats {topic}\r\n").as_bytes());
        let mut found = HashMap::new();
        loop {
            let line = self.line();
            let mut words = line.splitn(3, ' ');
            match (words.next(), words.next(), words.next()) {
                (Some("END"), None, None) => return found,
                (Some("STAT"), Some(name), Some(value)) => {
                    found.insert(name.into(), value.into());
                }
                // The only users that servers of tests know are those of `tests/data/users.txt`.
                (Some("CLIENT_ERROR"), Some("unauthenticated"), None) => {
                    self.store("login", b"alice secret");
                    return self.stats_of(topic);
                }
                _ => panic!("no line of statistics: {line}"),
            }
        }
    }
}
