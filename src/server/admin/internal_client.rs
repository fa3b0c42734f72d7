//! The internal client through which the admin port executes Redis commands on behalf of a user.
//!
//! A core gets one end of a socket pair and serves it like an authenticated client. So permissions,
//! quotas, the audit log and routing to other cores and nodes work as for every client. Rejected
//! alternative: a separate path from the admin port to the items, which would have to duplicate all
//! of that.

use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;

use async_io::Async;
use futures_lite::{AsyncReadExt, AsyncWriteExt};

use super::reports::bad_request;
use super::{Admin, PATIENCE, within};
use crate::server::core_message::CoreMessage;
use ringlane_admin::http::{HttpResponse, HttpStatus};
use ringlane_protocol::resp::{RedisReply, RespValue, Unread};
use ringlane_types::data::DataWriter;
use ringlane_types::users::User;

/// Maximum reply length in bytes; a longer reply ends the internal client.
const REPLY_BYTES_MAX: usize = 256 << 10;

/// A connection to a core, logged in as a user. Dropping it closes it.
pub(super) struct InternalClient(Async<UnixStream>);

impl Admin {
    /// Opens a connection for `user`, which is `None` on a node without users. The connection
    /// counts against the node's limit and the user's quota.
    ///
    /// # Errors
    /// The error response, if the node cannot take another connection.
    pub(super) fn internal_client(
        &self,
        user: Option<&User>,
    ) -> Result<InternalClient, HttpResponse> {
        let (node, kind) = (&self.node, self.node.config.unix_kind());
        let pair = UnixStream::pair().and_then(|(near, far)| Ok((Async::new(near)?, far)));
        let pair = pair.ok().filter(|_| node.admit(kind));
        let (near, far) = pair.ok_or_else(|| unavailable("the node has too many connections"))?;
        let core = node.least_loaded_core(0);
        node.cores[core].connections.fetch_add(1, Ordering::Relaxed);
        let name = user.map(|user| user.name.clone());
        self.mesh.send(core, CoreMessage::Errand(far.into(), kind, name));
        Ok(InternalClient(near))
    }

    /// Parses a database number.
    ///
    /// # Errors
    /// A 400 response if the node has no such database.
    pub(super) fn database(&self, parameter: &[u8]) -> Result<u8, HttpResponse> {
        let is_it = |number: &u8| number.to_string().as_bytes() == parameter;
        let found = (0..self.node.config.databases).find(is_it);
        found.ok_or_else(|| bad_request("this node has no such database"))
    }
}

/// Awaits a request on an internal client, with a timeout.
///
/// # Errors
/// The request's error response, or an error response for the timeout.
pub(super) async fn in_time<T>(
    asking: impl Future<Output = Result<T, HttpResponse>>,
) -> Result<T, HttpResponse> {
    let late = || Err(unavailable("no answer in time: what was asked may still be done"));
    within(PATIENCE, asking).await.unwrap_or_else(late)
}

impl InternalClient {
    /// Selects the database of a new internal client. Database 0 is not selected explicitly, since
    /// SELECT needs a permission of its own.
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn select(&mut self, database: u8) -> Result<(), HttpResponse> {
        if database != 0 {
            self.ask(&[b"SELECT", database.to_string().as_bytes()]).await?;
        }
        Ok(())
    }

    /// Sends a Redis command and returns its reply.
    ///
    /// # Errors
    /// 403 if the user lacks a permission, 400 for an invalid argument, 503 for any other failure.
    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> Result<RedisReply, HttpResponse> {
        let mut command = Vec::new();
        DataWriter(&mut command).strings(words);
        let closed =
            || unavailable("the user has too many connections or requests, or has changed");
        self.0.write_all(&command).await.map_err(|_| closed())?;
        let (mut input, mut buffer) = (Vec::new(), vec![0; 32 << 10]);
        while input.len() <= REPLY_BYTES_MAX {
            let bytes = self.0.read(&mut buffer).await.ok().filter(|bytes| *bytes > 0);
            input.extend_from_slice(&buffer[..bytes.ok_or_else(closed)?]);
            match RespValue::read(&input).map(|(reply, _)| reply.into()) {
                Ok(RedisReply::Error(line)) => return Err(refusal(&line)),
                Ok(reply) => return Ok(reply),
                Err(Unread::Invalid) => return Err(unavailable("the reply cannot be shown")),
                Err(Unread::Incomplete) => {}
            }
        }
        Err(unavailable("the answer is too long to be shown"))
    }
}

fn refusal(error: &str) -> HttpResponse {
    match error.split_once(' ') {
        Some(("NOPERM" | "NOAUTH", why)) => HttpResponse::text(HttpStatus::Forbidden, why),
        Some(("ERR", why)) if why.starts_with("invalid") || why.contains("pattern") => {
            HttpResponse::text(HttpStatus::BadRequest, why)
        }
        _ => unavailable(error),
    }
}

/// A 503 with this reason.
pub(super) fn unavailable(why: &str) -> HttpResponse {
    HttpResponse::text(HttpStatus::Unavailable, why)
}
