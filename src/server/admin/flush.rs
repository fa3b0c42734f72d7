//! The `/flush` endpoint: `POST /flush` removes all items, and `POST /flush?db=N` the items of one
//! database.
//!
//! The endpoint runs `FLUSHALL` or `FLUSHDB` on an [internal client](super::internal_client), so
//! permissions, `--disable-flush-all` and propagation to other nodes work as for those commands.
//!
//! Requests from web pages are refused, as they are for cluster administration. Browsers send
//! `Origin` with every POST, even a same-origin one, so this also stops DNS rebinding.

use serde_json::json;

use super::Admin;
use super::internal_client::in_time;
use super::login::Visitor;
use super::reports::{bad_request, json_response};
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus};

impl Admin {
    /// Flushes if the user has permission or, on a node without users, if the client is local.
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn flush(
        &self,
        request: &HttpRequest<'_>,
        visitor: &Visitor<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        let forbidden = |why| Err(HttpResponse::text(HttpStatus::Forbidden, why));
        if request.has_origin {
            return forbidden("commands are not taken from web pages");
        }
        let user = self.identify(request, visitor).await?;
        if user.is_none() && !visitor.is_local {
            return forbidden("without --auth-file, only the node's own machine may flush here");
        }
        // A misspelt parameter must not widen the flush to all databases.
        let query = &request.target[request.path().len()..];
        let database = match query.strip_prefix(b"?db=") {
            _ if request.has_body => return Err(bad_request("a flush takes no body")),
            Some(number) => Some(self.database(number)?),
            None if query.is_empty() => None,
            None => return Err(bad_request("the only parameter is db")),
        };
        let mut internal_client = self.internal_client(user.as_deref())?;
        in_time(async {
            internal_client.select(database.unwrap_or(0)).await?;
            internal_client.ask(&[if database.is_some() { b"FLUSHDB" } else { b"FLUSHALL" }]).await
        })
        .await?;
        Ok(json_response(json!({ "flushed": true, "db": database })))
    }
}
