//! A replication connection to PostgreSQL, in the protocol of `pgwire_replication`.

use std::time::SystemTime;

use pgwire_replication::Lsn;
use pgwire_replication::protocol::framing::{self, BackendMessage, MessageReader};
use pgwire_replication::protocol::messages::ErrorFields;
use pgwire_replication::protocol::replication::{
    ReplicationCopyData, encode_standby_status_update, parse_copy_data, unix_to_pg_timestamp,
};
use tokio::io::BufReader;

use crate::connection::{CONNECT_TIMEOUT, within};
use crate::connector::Endpoint;
use crate::failure::{Failure, Kind};
use crate::follow::key::SETTINGS;
use crate::follow::login::{Socket, log_in};

const READ_BYTES: usize = 64 << 10;
/// A frozen sidecar loses its slot. The creation of a slot waits for other transactions.
const LIMITS: [(&str, &str); 3] =
    [("wal_sender_timeout", "10s"), ("statement_timeout", "0"), ("lock_timeout", "0")];

/// Dropping it closes the connection, and so removes its temporary slot.
pub struct Replication {
    socket: BufReader<Box<dyn Socket>>,
    reader: MessageReader,
}

impl Replication {
    /// Connects and logs in as `user`.
    pub async fn open(endpoint: &Endpoint, user: &str) -> Result<Self, Failure> {
        within(CONNECT_TIMEOUT, async {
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

    /// Executes a command whose result is not needed.
    pub async fn execute(&mut self, command: &str) -> Result<(), Failure> {
        framing::write_query(&mut self.socket, command).await?;
        while !self.read().await?.is_ready_for_query() {}
        Ok(())
    }

    /// Executes `START_REPLICATION`.
    pub async fn start(&mut self, command: &str) -> Result<(), Failure> {
        framing::write_query(&mut self.socket, command).await?;
        while !self.read().await?.is_copy_both_response() {}
        Ok(())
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
        within(CONNECT_TIMEOUT, async {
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
