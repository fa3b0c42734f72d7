//! The key browser of the admin port: `/keys` lists keys, and `/key` returns or deletes a key.
//!
//! Each endpoint runs a few commands on an [`InternalClient`], so a user has exactly the same
//! permissions as on a client port.
//!
//! A node without users has no key browser. Its admin port may be open to more people than its
//! client ports are, and to any web page whose author points its host name at the node (DNS
//! rebinding). On a node with users, such a page lacks the password, and a page that relies on a
//! password or certificate remembered by the browser (CSRF) fails [`check_sender`].

use base64ct::{Base64, Encoding};
use serde_json::{Value, json};

use super::Admin;
use super::internal_client::{InternalClient, in_time, unavailable};
use super::reports::{json_response, wanted_key};
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus, Method};
use ringlane_metrics::stats::url_encoded;
use ringlane_protocol::resp::RedisReply;
use ringlane_types::ValueType;
use ringlane_types::users::User;

/// Maximum bytes returned of a value; the rest is not fetched.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Maximum elements returned of a collection.
const ROWS_MAX: usize = 50;
/// The `COUNT` of the `SCAN` that one `/keys` request runs.
const KEYS_AT_ONCE: &[u8] = b"200";

const JSON: &str = ValueType::Json.name();
const BLOOM: &str = ValueType::Bloom.name();

/// A page of the key browser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyPage {
    /// `/key?key=KEY&db=0`
    One,
    /// `/keys?match=PATTERN&cursor=0&db=0`
    List,
}

impl KeyPage {
    /// The page at `path`, if there is one.
    pub(super) fn at(path: &[u8]) -> Option<Self> {
        match path {
            b"/key" => Some(KeyPage::One),
            b"/keys" => Some(KeyPage::List),
            _ => None,
        }
    }
}

/// Rejects requests that a cross-origin web page could have forged (CSRF).
pub(super) fn check_sender(request: &HttpRequest<'_>) -> Result<(), HttpResponse> {
    let help = "keys are not shown to other web pages: send the field Ringlane-Console";
    let refusal = || HttpResponse::text(HttpStatus::Forbidden, help);
    request.is_from_console.then_some(()).ok_or_else(refusal)
}

impl Admin {
    /// Serves a key browser request.
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn browse(
        &self,
        page: KeyPage,
        request: &HttpRequest<'_>,
        user: Option<&User>,
    ) -> Result<HttpResponse, HttpResponse> {
        let help = "keys are shown to users only: start the node with --auth-file";
        let user = user.ok_or_else(|| HttpResponse::text(HttpStatus::Forbidden, help))?;
        let database = request.parameter("db").map_or(Ok(0), |number| self.database(&number))?;
        let mut internal_client = self.internal_client(Some(user))?;
        let asking = async {
            internal_client.select(database).await?;
            match (page, request.method) {
                (KeyPage::List, _) => list(&mut internal_client, request).await,
                (KeyPage::One, Method::Delete) => {
                    delete(&mut internal_client, &wanted_key(request)?).await
                }
                (KeyPage::One, _) => render(&mut internal_client, &wanted_key(request)?).await,
            }
        };
        in_time(asking).await.map(json_response)
    }
}

async fn list(
    internal_client: &mut InternalClient,
    request: &HttpRequest<'_>,
) -> Result<Value, HttpResponse> {
    let cursor = request.parameter("cursor").unwrap_or_else(|| b"0".into());
    let pattern = request.parameter("match").unwrap_or_else(|| b"*".into());
    let reported = internal_client
        .ask(&[b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", KEYS_AT_ONCE])
        .await?;
    let [cursor, keys] = reported.list() else { return Err(unavailable("SCAN has failed")) };
    let keys: Vec<_> = keys.list().iter().map(|key| url_encoded(key.bytes())).collect();
    Ok(json!({ "cursor": String::from_utf8_lossy(cursor.bytes()), "keys": keys }))
}

async fn delete(internal_client: &mut InternalClient, key: &[u8]) -> Result<Value, HttpResponse> {
    let is_deleted = internal_client.ask(&[b"DEL", key]).await?.number() == Some(1);
    Ok(json!({ "key": url_encoded(key), "deleted": is_deleted }))
}

async fn render(internal_client: &mut InternalClient, key: &[u8]) -> Result<Value, HttpResponse> {
    let kind = internal_client.ask(&[b"TYPE", key]).await?;
    let kind = String::from_utf8_lossy(kind.bytes());
    let mut page = json!({ "key": url_encoded(key), "type": kind });
    let (unit, length): (_, &[&[u8]]) = match &*kind {
        "string" => ("bytes", &[b"STRLEN", key]),
        "list" => ("elements", &[b"LLEN", key]),
        "set" => ("elements", &[b"SCARD", key]),
        "hash" => ("elements", &[b"HLEN", key]),
        "stream" => ("elements", &[b"XLEN", key]),
        "zset" => ("elements", &[b"ZCARD", key]),
        JSON => ("bytes", &[b"JSON.DEBUG", b"MEMORY", key]),
        BLOOM => ("elements", &[b"BF.CARD", key]),
        _ => return Ok(page),
    };
    page[unit] = internal_client.ask(length).await?.number().into();
    page["ttl_ms"] =
        internal_client.ask(&[b"PTTL", key]).await?.number().filter(|ttl| *ttl >= 0).into();
    if kind == "string" {
        let last = (VALUE_BYTES_MAX - 1).to_string();
        let value = internal_client.ask(&[b"GETRANGE", key, b"0", last.as_bytes()]).await?;
        page["value_base64"] = Base64::encode_string(value.bytes()).into();
    } else if kind == JSON {
        match internal_client.ask(&[b"JSON.GET", key]).await {
            Ok(text) => {
                let text = text.bytes();
                page["bytes"] = text.len().into();
                let start = &text[..text.len().min(VALUE_BYTES_MAX)];
                page["value_base64"] = Base64::encode_string(start).into();
            }
            Err(refusal) => page["rows_error"] = refusal.body.trim_end().into(),
        }
    } else {
        // The facts above stay useful if the elements are too long, or forbidden to this user.
        match elements(internal_client, &kind, key).await {
            Ok(rows) => page["rows"] = rows,
            Err(refusal) => page["rows_error"] = refusal.body.trim_end().into(),
        }
    }
    Ok(page)
}

/// The first elements of a collection, or the properties of a Bloom filter, each as a row of percent-encoded cells.
async fn elements(
    internal_client: &mut InternalClient,
    kind: &str,
    key: &[u8],
) -> Result<Value, HttpResponse> {
    let (count, last) = (ROWS_MAX.to_string(), (ROWS_MAX - 1).to_string());
    let (count, last) = (count.as_bytes(), last.as_bytes());
    let (command, width): (&[&[u8]], _) = match kind {
        "list" => (&[b"LRANGE", key, b"0", last], 1),
        "set" => (&[b"SSCAN", key, b"0", b"COUNT", count], 1),
        "hash" => (&[b"HSCAN", key, b"0", b"COUNT", count], 2),
        "zset" => (&[b"ZRANGE", key, b"0", last, b"WITHSCORES"], 2),
        BLOOM => (&[b"BF.INFO", key], 2),
        _ => (&[b"XRANGE", key, b"-", b"+", b"COUNT", count], 1),
    };
    let reply = internal_client.ask(command).await?;
    let items = match reply.list() {
        [_cursor, items] if command[0].ends_with(b"SCAN") => items.list(),
        items => items,
    };
    let cell = |item: &RedisReply| match item {
        RedisReply::Number(number) => number.to_string(),
        _ => url_encoded(item.bytes()),
    };
    let row = |items: &[RedisReply]| -> Value {
        match items[0].list() {
            [id, fields] => std::iter::once(id).chain(fields.list()).map(cell).collect(),
            _ => items.iter().map(cell).collect(),
        }
    };
    Ok(items.chunks(width).take(ROWS_MAX).map(row).collect())
}
