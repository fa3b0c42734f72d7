//! Formats the output lines of memcached's `watch` and Redis' MONITOR.

use std::io::Write;

use super::WatchedClient;
use ringlane_protocol::resp::RawCommandWord;
use ringlane_protocol::text::url_encode;
use ringlane_types::key::Database;

/// Maximum bytes printed of a key or argument.
const WORD_BYTES_MAX: usize = 1024;
/// The limit once a line has [`LONG_BYTES`], so that formatting costs no more than the command.
const LATE_WORD_BYTES_MAX: usize = 32;
const LONG_BYTES: usize = 4 << 10;

/// The line that is being written.
#[derive(Debug, Default)]
pub(super) struct Line(Vec<u8>);

impl Line {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn add(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn add_number(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.add(itoa::Buffer::new().format(number))
    }

    fn begin(&mut self, opening: &str, micros: u64) -> &mut Self {
        self.0.clear();
        self.add(opening).add_number(micros / 1_000_000).add(".");
        self.add(&itoa::Buffer::new().format(1_000_000 + micros % 1_000_000)[1..])
    }

    /// Begins a memcached `watch` line, without the `gid`, which the watcher's core adds.
    pub(super) fn event(&mut self, micros: u64, kind: &str) -> &mut Self {
        self.begin("ts=", micros).text("type", kind)
    }

    pub(super) fn text(&mut self, name: &str, value: &str) -> &mut Self {
        self.add(" ").add(name).add("=").add(value)
    }

    pub(super) fn number(&mut self, name: &str, value: impl itoa::Integer) -> &mut Self {
        self.text(name, "").add_number(value)
    }

    pub(super) fn encoded(&mut self, name: &str, value: &[u8]) -> &mut Self {
        self.text(name, "");
        url_encode(&value[..value.len().min(WORD_BYTES_MAX)], &mut self.0);
        self
    }

    /// Appends the client's address and transport.
    pub(super) fn place(&mut self, client: &WatchedClient) -> &mut Self {
        match client.address.rsplit_once(':').filter(|_| !client.address.starts_with("unix:")) {
            Some((host, port)) => {
                let host = host.trim_matches(['[', ']']);
                self.text("rip", host).text("rport", port).text("transport", "tcp")
            }
            None => self.text("rip", "unix").text("rport", "0").text("transport", "local"),
        }
    }

    /// Ends the line with the fields that memcached lacks, database and user, where they apply.
    pub(super) fn end_event(&mut self, database: Database, user: Option<&[u8]>) {
        if database != Database::FIRST {
            self.number("db", database.number());
        }
        if let Some(user) = user {
            self.encoded("user", user);
        }
        self.add("\n");
    }

    pub(super) fn skipped_events(&mut self, count: u64) {
        self.0.clear();
        self.add("skipped=").add_number(count).add("\n");
    }

    /// Begins a Redis MONITOR line.
    pub(super) fn command(&mut self, micros: u64, database: Database, address: &str) {
        self.begin("+", micros).add(" [").add_number(database.number());
        self.add(" ").add(address).add("]");
    }

    pub(super) fn word(&mut self, word: RawCommandWord<'_>) {
        let bytes_max =
            if self.0.len() < LONG_BYTES { WORD_BYTES_MAX } else { LATE_WORD_BYTES_MAX };
        self.add(" \"");
        match word {
            RawCommandWord::Plain(word) => {
                word.iter().take(bytes_max).for_each(|byte| self.escape(*byte));
                if word.len() > bytes_max {
                    self.add("... (").add_number(word.len() - bytes_max).add(" more bytes)");
                }
            }
            RawCommandWord::Secret => _ = self.add("(redacted)"),
            RawCommandWord::Arriving(bytes) => _ = self.add("(").add_number(bytes).add(" bytes)"),
            RawCommandWord::More(words) => {
                self.add("... (").add_number(words).add(" more arguments)");
            }
        }
        self.add("\"");
    }

    fn escape(&mut self, byte: u8) {
        match byte {
            b'"' | b'\\' => self.0.extend([b'\\', byte]),
            b' '..=b'~' => self.0.push(byte),
            b'\n' => _ = self.add("\\n"),
            b'\r' => _ = self.add("\\r"),
            b'\t' => _ = self.add("\\t"),
            7 => _ = self.add("\\a"),
            8 => _ = self.add("\\b"),
            _ => write!(self.0, "\\x{byte:02x}").expect("a vector takes everything"),
        }
    }

    pub(super) fn end_command(&mut self) {
        self.add("\r\n");
    }

    /// Reports skipped lines as a pseudo-command that clients can parse; Redis never skips lines.
    pub(super) fn skipped_commands(&mut self, micros: u64, count: u64) {
        self.command(micros, Database::FIRST, "0.0.0.0:0");
        self.add(" \"skipped\" \"").add_number(count).add("\"").end_command();
    }
}
