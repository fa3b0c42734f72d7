//! `ringlane config`: accesses a node's settings through the admin port's `/config` or the Redis
//! CONFIG command.

use clap::Subcommand;
use serde_json::{Value, json};

use super::table::Form::Text;
use super::table::{Column, Table};
use super::{NodeArguments, Outcome, reports};
use crate::CliError;
use crate::client::NodeClient;
use ringlane_config::values::{complaint, printable};

/// The subcommands of `ringlane config`.
#[derive(Debug, Subcommand)]
pub enum ConfigOperation {
    /// Print settings; a client port reports only live settings and those shared with Redis
    Get {
        /// The settings [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Change settings atomically, until the node restarts
    Set {
        /// Pairs of name and value, such as: memory 2GiB
        #[arg(value_name = "NAME VALUE", required = true, allow_negative_numbers = true)]
        words: Vec<String>,
        #[command(flatten)]
        node: NodeArguments,
    },
}

impl ConfigOperation {
    pub(super) fn execute(self) -> Outcome {
        match self {
            Self::Get { names, node } => node.print_table(get(&mut node.node_client(), &names)?),
            Self::Set { words, node } => node.print_table(set(&mut node.node_client(), &words)?),
        }
    }
}

fn get(node_client: &mut NodeClient<'_>, names: &[String]) -> Result<Table, CliError> {
    const COLUMNS: &[Column] =
        &[("setting", "name", Text), ("live", "live", Text), ("value", "value", Text)];
    const OF_REDIS: &[Column] = &[("setting", "name", Text), ("value", "value", Text)];
    let (columns, mut rows) = match node_client.is_admin() {
        true => (COLUMNS, of_admin(node_client)?),
        false => (OF_REDIS, of_redis(node_client)?),
    };
    if let Some(unknown) = names.iter().find(|name| !rows.iter().any(|row| is_named(row, name))) {
        let hint = if node_client.is_admin() { "" } else { ", and --admin shows more settings" };
        let reason = format!("is not known at this port: `ringlane config get` lists all{hint}");
        return Err(CliError(complaint("the setting", unknown, &reason)));
    }
    rows.retain(|row| names.is_empty() || names.iter().any(|name| is_named(row, name)));
    Ok(Table { columns, rows, when_empty: "there are no settings" })
}

/// Whether a setting has this name, or a flag of this name.
fn is_named(setting: &Value, name: &str) -> bool {
    let flags = setting["flags"].as_array().map_or(&[][..], Vec::as_slice);
    setting["name"] == name || flags.contains(&format!("--{name}").into())
}

/// Those that can change come first, with the names and values that `set` takes. The lines of `ringlane check`
/// follow, as far as they say more.
fn of_admin(node_client: &mut NodeClient<'_>) -> Result<Vec<Value>, CliError> {
    let (mut live, mut fixed) = (Vec::new(), Vec::new());
    for line in reports::list(node_client.page("GET", "/config", "")?, "settings") {
        let values = line["live_values"].as_object().cloned().unwrap_or_default();
        let mut flags = line["flags"].as_array().cloned().unwrap_or_default();
        flags.retain(|flag| values.keys().all(|name| *flag != format!("--{name}")));
        if values.is_empty() || !flags.is_empty() {
            fixed.push(json!({ "name": line["name"], "value": line["value"], "live": false, "flags": flags }));
        }
        live.extend(
            values
                .iter()
                .map(|(name, value)| json!({ "name": name, "value": value, "live": true })),
        );
    }
    Ok([live, fixed].concat())
}

fn of_redis(node_client: &mut NodeClient<'_>) -> Result<Vec<Value>, CliError> {
    let reply = node_client.redis(&[b"CONFIG", b"GET", b"*"])?;
    let (pairs, _) = reply.list().as_chunks();
    Ok(pairs
        .iter()
        .map(|[name, value]| json!({ "name": name.text(), "value": value.text() }))
        .collect())
}

fn set(node_client: &mut NodeClient<'_>, words: &[String]) -> Result<Table, CliError> {
    const COLUMNS: &[Column] =
        &[("setting", "name", Text), ("was", "old", Text), ("is", "new", Text)];
    let (pairs, rest) = words.as_chunks();
    if let [name] = rest {
        return Err(CliError(format!("{} has no value: write NAME VALUE", printable(name))));
    }
    let rows = if node_client.is_admin() {
        let body: Value = pairs.iter().map(|[name, value]| (name, value.as_str())).collect();
        reports::list(node_client.page("PATCH", "/config", &body.to_string())?, "changed")
    } else {
        let before = of_redis(node_client)?;
        let command = ["CONFIG", "SET"].into_iter().chain(words.iter().map(String::as_str));
        node_client.redis(&command.map(str::as_bytes).collect::<Vec<_>>())?;
        let after = of_redis(node_client)?;
        let change = |[name, _]: &[String; 2]| {
            let name = name.to_ascii_lowercase();
            let [old, new] = [&before, &after]
                .map(|all| all.iter().find(|row| is_named(row, &name)).map(|row| &row["value"]));
            (old != new).then(|| json!({ "name": name, "old": old, "new": new }))
        };
        pairs.iter().filter_map(change).collect()
    };
    Ok(Table { columns: COLUMNS, rows, when_empty: "nothing has changed" })
}
