//! Tabular node reports: slow log, hot keys, big keys, latency, slab classes, clients and members.
//!
//! Field names match those of the admin port's endpoints.

use serde_json::Value;

use super::stats::{Stats, object_of_words};
use super::table::Form::{Exact, In, Text};
use super::table::{Column, Table};
use super::units::{bytes, count, micros, percent, span, time};
use crate::CliError;
use crate::client::NodeClient;

/// Asks a node for a table.
pub(super) type Report = fn(&mut NodeClient<'_>) -> Result<Table, CliError>;

/// The list `name` of a page.
pub(super) fn list(mut page: Value, name: &str) -> Vec<Value> {
    page[name].as_array_mut().map(std::mem::take).unwrap_or_default()
}

/// The latest slow calls first: all through the admin port, 32 through a client port.
pub(super) fn slow_log(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("UTC", "time", In(time)),
        ("took", "us", In(micros)),
        ("command", "command", Text),
        ("calls", "calls", Exact),
        ("queued", "queued_us", In(micros)),
        ("waited", "waited_us", In(micros)),
        ("for", "waited_for", Text),
        ("turn", "turn_us", In(micros)),
        ("key", "key", Text),
        ("client", "client", Text),
    ];
    let rows = match node_client.is_admin() {
        true => list(node_client.page("GET", "/slowlog", "")?, "entries"),
        false => Stats::ask(node_client, "slowlog")?.rows("", Some("id")),
    };
    Ok(Table { columns: COLUMNS, rows, when_empty: "no call was slow" })
}

pub(super) fn hot_keys(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("per second", "per_second", In(count)),
        ("requests", "requests", In(count)),
        ("from a copy", "copied", In(count)),
        ("db", "database", Exact),
        ("key", "key", Text),
    ];
    let rows = Stats::ask(node_client, "hotkeys")?.rows("hotkey:", None);
    Ok(Table { columns: COLUMNS, rows, when_empty: "no key is hot" })
}

pub(super) fn big_keys(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("size", "bytes", In(bytes)),
        ("type", "type", Text),
        ("elements", "elements", Exact),
        ("db", "database", Exact),
        ("key", "key", Text),
    ];
    let rows = Stats::ask(node_client, "bigkeys")?.rows("", None);
    Ok(Table { columns: COLUMNS, rows, when_empty: "the node has no keys" })
}

/// Of all commands lately, then of each since the statistics were reset.
pub(super) fn latency(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("of", "of", Text),
        ("calls", "calls", In(count)),
        ("mean", "mean_us", In(micros)),
        ("p50", "p50_us", In(micros)),
        ("p90", "p90_us", In(micros)),
        ("p99", "p99_us", In(micros)),
        ("p99.9", "p999_us", In(micros)),
        ("max", "max_us", In(micros)),
    ];
    let mut rows = Stats::ask(node_client, "latency")?.rows("", Some("of"));
    for row in &mut rows {
        row["of"] = match row["of"].as_str().unwrap_or_default() {
            command if command.contains(':') => command.replacen(':', " ", 1).into(),
            window => format!("last {window}").into(),
        };
    }
    Ok(Table { columns: COLUMNS, rows, when_empty: "no call has been timed" })
}

/// The slab classes that have pages.
pub(super) fn classes(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("class", "class", Exact),
        ("chunk", "chunk_size", In(bytes)),
        ("pages", "total_pages", Exact),
        ("memory", "bytes", In(bytes)),
        ("in use", "used", In(percent)),
        ("items", "items", In(count)),
        ("evicted", "evicted", In(count)),
        ("hits", "get_hits", In(count)),
        ("sets", "cmd_set", In(count)),
    ];
    let mut rows = Stats::ask(node_client, "slabs")?.rows("", Some("class"));
    let items = Stats::ask(node_client, "items")?;
    for row in &mut rows {
        let [chunks, used, size] = ["total_chunks", "used_chunks", "chunk_size"]
            .map(|name| row[name].as_f64().unwrap_or(f64::NAN));
        row["bytes"] = (chunks * size).into();
        row["used"] = (used / chunks).into();
        row["items"] = items.number(&format!("items:{}:number", row["class"])).into();
        row["evicted"] = items.number(&format!("items:{}:evicted", row["class"])).into();
    }
    Ok(Table { columns: COLUMNS, rows, when_empty: "no item has been stored yet" })
}

/// Those that were active last come first.
pub(super) fn clients(node_client: &mut NodeClient<'_>) -> Result<Table, CliError> {
    const COLUMNS: &[Column] = &[
        ("address", "addr", Text),
        ("user", "user", Text),
        ("name", "name", Text),
        ("age", "age", In(span)),
        ("idle", "idle", In(span)),
        ("db", "db", Exact),
        ("memory", "tot-mem", In(bytes)),
        ("command", "cmd", Text),
        ("id", "id", Exact),
    ];
    let mut rows = match node_client.is_admin() {
        true => list(node_client.page("GET", "/clients", "")?, "clients"),
        false => {
            node_client.redis(&[b"CLIENT", b"LIST"])?.text().lines().map(object_of_words).collect()
        }
    };
    rows.sort_by_key(|row| (row["idle"].as_u64(), row["id"].as_u64()));
    Ok(Table { columns: COLUMNS, rows, when_empty: "no client is connected" })
}

/// The members in `stats cluster`.
pub(super) fn members(cluster: &Stats) -> Table {
    const COLUMNS: &[Column] = &[
        ("node", "id", Text),
        ("state", "state", Text),
        ("roster", "roster", Text),
        ("weight", "weight", Exact),
        ("share", "share", In(percent)),
        ("settled", "settled", Exact),
        ("breaker", "breaker", Text),
        ("address", "address", Text),
        ("zone", "zone", Text),
    ];
    const OF_STORE: &[Column] = &[
        ("node", "id", Text),
        ("state", "state", Text),
        ("role", "duty", Text),
        ("entries behind", "entries_behind", Exact),
        ("items", "items", Exact),
        ("address", "address", Text),
        ("zone", "zone", Text),
    ];
    Table {
        columns: if cluster.text("set_up") == "store" { OF_STORE } else { COLUMNS },
        rows: cluster.rows("member:", Some("id")),
        when_empty: "this node has no cluster",
    }
}
