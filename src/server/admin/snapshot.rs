//! The `/snapshot` endpoint: GET reports the node's snapshots, and POST takes a snapshot and
//! returns the same report once it is on disk.
//!
//! POST needs the permission for SAVE or, on a node without users, a client on the same machine. A
//! POST from a web page is always refused.

use std::time::Duration;

use serde_json::json;

use super::Admin;
use super::login::Visitor;
use super::reports::json_response;
use crate::server::control::tasks;
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus, Method};
use ringlane_protocol::MemcachedCommand;
use ringlane_protocol::resp::RespCommand;

/// How often a request polls for the end of its snapshot.
const LOOK_EVERY: Duration = Duration::from_millis(20);

impl Admin {
    /// Serves a request for `/snapshot`.
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn snapshot(
        &self,
        request: &HttpRequest<'_>,
        visitor: &Visitor<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        if !matches!(request.method, Method::Get | Method::Head | Method::Post) {
            let status = HttpStatus::MethodNotAllowed("GET, HEAD, POST");
            return Err(HttpResponse::text(status, "a snapshot is taken by POST"));
        }
        let user = match request.method {
            Method::Post => self.identify(request, visitor).await?,
            _ => self.authorize(request, visitor, MemcachedCommand::Stats).await?,
        };
        let none = "this node takes no snapshots: start it with --snapshot-dir";
        let snapshots = self.node.snapshots.as_ref();
        let snapshots = snapshots.ok_or_else(|| HttpResponse::text(HttpStatus::Conflict, none))?;
        if request.method == Method::Post {
            let refuse = |why| Err(HttpResponse::text(HttpStatus::Forbidden, why));
            match &user {
                _ if request.has_origin => return refuse("commands are not taken from web pages"),
                Some(user) => self.check_right(user, &RespCommand::Save.spec().command)?,
                None if visitor.is_local => {}
                None => {
                    return refuse(
                        "without users, commands are taken from the node's own machine only",
                    );
                }
            }
            let ticket = snapshots.request_awaited();
            while snapshots.outcome(ticket).is_none() {
                tasks::sleep(LOOK_EVERY).await;
            }
            if let Some(Err(why)) = snapshots.outcome(ticket) {
                return Err(HttpResponse::text(HttpStatus::Unavailable, &why));
            }
        }
        let status = snapshots.status();
        Ok(json_response(json!({
            "loading_percent": status.loading_percent,
            "loaded_items": status.loaded.items,
            "saving": status.saving_since.is_some(),
            "saves": status.saves,
            "saved_at_ms": status.saved_at.map(|at| at.as_millis()),
            "last_duration_ms": status.last_duration.map(|time| time.as_millis() as u64),
            "last_bytes": status.last_bytes,
            "failure": status.failure,
            "log": self.node.snapshot_status().and_then(|it| it.journal).map(|log| {
                json!({ "bytes": log.bytes, "queued_bytes": log.queued_bytes, "failure": log.failure })
            }),
        })))
    }
}
