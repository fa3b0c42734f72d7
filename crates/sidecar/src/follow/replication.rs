//! A replication connection to PostgreSQL, in the protocol of `pgwire_replication`.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use pgwire_replication::Lsn;
use pgwire_replication::protocol::framing::{self, BackendMessage, MessageReader};
use pgwire_replication::protocol::messages::ErrorFields;
use pgwire_replication::protocol::replication::{
    ReplicationCopyData, encode_standby_status_update, parse_copy_data, unix_to_pg_timestamp,
};
use tokio::io::{AsyncWriteExt, BufReader};

use crate::connector::Endpoint;
use crate::failure::{Failure, Kind};
use crate::follow::key::SETTINGS;
use crate::follow::login::{Socket, log_in};
use crate::retry::within;

const READ_BYTES: usize = 64 << 10;
/// The longest wait for the server to take a confirmation.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// A frozen sidecar loses its slot, both before its stream has started and afterwards.
const LIMITS: [(&str, &str); 3] = [
    ("idle_in_transaction_session_timeout", "10s"),
    ("wal_sender_timeout", "10s"),
    ("statement_timeout", "0"),
];
/// Makes the server look for a lost client during a command, from the next statement until the end
/// of the transaction. It returns no row on version 13.
const WATCH_CLIENT: &str = "SELECT set_config(name, '1s', true) FROM pg_settings
    WHERE name = 'client_connection_check_interval'";

/// Dropping it closes the connection, and so removes its temporary slot.
pub struct Replication {
    socket: BufReader<Box<dyn Socket>>,
    reader: MessageReader,
}

impl Replication {
    /// Connects and logs in as `user`.
    pub async fn open(endpoint: &Endpoint, user: &str) -> Result<Self, Failure> {
        within(endpoint.timeout, async {
            let socket = BufReader::with_capacity(READ_BYTES, log_in(endpoint, user).await?);
            let mut replication = Self { socket, reader: MessageReader::new() };
            // A pooler may have ignored the parameter `replication`.
            replication.execute("IDENTIFY_SYSTEM").await?;
            let set = |(name, value): &(&str, &str)| format!("SET {name} = '{value}';");
            let settings: String = SETTINGS.iter().chain(&LIMITS).map(set).collect();
            replication.execute(&settings).await?;
            Ok(replication)
        })
        .await
    }

    /// The id of the server's process.
    pub async fn process(&mut self) -> Result<i32, Failure> {
        let row = self.execute("SELECT pg_backend_pid()").await?;
        // The number of columns and the length of the first precede its text.
        let id = row.get(6..).and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        id.ok_or_else(|| Failure::new(Kind::Outage, "the id of the process is malformed"))
    }

    /// Creates a temporary slot, and starts its stream. Fails with [`Kind::Locked`] if it waits for
    /// one transaction for longer than `wait_max`.
    ///
    /// Version 13 does not notice a lost client during that wait. Afterwards, it limits the idle
    /// time only within a transaction, so the commit and the start are sent together.
    pub async fn start(
        &mut self,
        slot: &str,
        publication: &str,
        wait_max: Duration,
    ) -> Result<(), Failure> {
        let watch = if self.can_watch_client().await? { WATCH_CLIENT } else { "" };
        let millis = wait_max.as_millis();
        self.execute(&format!("BEGIN; {watch}; SET LOCAL lock_timeout = {millis}")).await?;
        let kind = "TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT";
        self.execute(&format!("CREATE_REPLICATION_SLOT \"{slot}\" {kind}")).await?;
        let options = format!("proto_version '1', publication_names '\"{publication}\"'");
        let start = format!("START_REPLICATION SLOT \"{slot}\" LOGICAL 0/0 ({options})");
        let mut both = Vec::new();
        framing::write_query(&mut both, "COMMIT").await?;
        framing::write_query(&mut both, &start).await?;
        self.socket.write_all(&both).await?;
        self.socket.flush().await?;
        while !self.read().await?.is_copy_both_response() {}
        Ok(())
    }

    /// Whether the server accepts [`WATCH_CLIENT`]. On some systems, such as Windows, it does not.
    async fn can_watch_client(&mut self) -> Result<bool, Failure> {
        match self.execute(WATCH_CLIENT).await {
            Err(failure) if failure.sqlstate() == Some("22023") => {
                while !self.read().await?.is_ready_for_query() {}
                Ok(false)
            }
            row => Ok(!row?.is_empty()),
        }
    }

    /// Executes a command, and returns its last row as the server has encoded it.
    async fn execute(&mut self, command: &str) -> Result<Bytes, Failure> {
        framing::write_query(&mut self.socket, command).await?;
        let mut row = Bytes::new();
        loop {
            match self.read().await? {
                message if message.is_ready_for_query() => return Ok(row),
                message if message.tag == b'D' => row = message.payload,
                _ => {}
            }
        }
    }

    /// Waits for the next message of the stream. Cancelling it loses nothing.
    pub async fn receive(&mut self) -> Result<ReplicationCopyData, Failure> {
        let message = self.read().await?;
        match message.is_copy_data() {
            true => Ok(parse_copy_data(message.payload)?),
            false => Err(Failure::new(Kind::Outage, "the database has ended the stream")),
        }
    }

    /// Lets the slot advance to `position`, and asks how far the server has sent.
    pub async fn confirm(&mut self, position: u64) -> Result<(), Failure> {
        let micros = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64;
        let status =
            encode_standby_status_update(Lsn(position), unix_to_pg_timestamp(micros), true);
        within(SEND_TIMEOUT, async {
            Ok(framing::write_copy_data(&mut self.socket, &status).await?)
        })
        .await
    }

    async fn read(&mut self) -> Result<BackendMessage, Failure> {
        loop {
            let message = self.reader.read(&mut self.socket).await?;
            if message.is_error() {
                let ErrorFields { code, message, .. } = ErrorFields::parse(&message.payload);
                let (code, message) = (code.unwrap_or_default(), message.unwrap_or_default());
                return Err(Failure::of_server(&code, None, &message));
            }
            // Notices and changed settings can arrive at any time.
            if !matches!(message.tag, b'N' | b'S') {
                return Ok(message);
            }
        }
    }
}
