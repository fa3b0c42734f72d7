//! The `/config` endpoint: returns the current settings, and changes them on `PATCH`.
//!
//! A change needs the permission for CONFIG SET. A node without users accepts changes only from its
//! own machine, since its admin port may be open to more people than its client ports are. No node
//! accepts changes from a web page.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::Admin;
use super::login::Visitor;
use super::reports::{bad_request, json_response};
use crate::server::control::control_mesh::StatsRequest;
use crate::server::control::tasks;
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus, Method};
use ringlane_config::describe;
use ringlane_config::live::{self, Assignment, SettingChange};
use ringlane_config::values::printable;
use ringlane_core::node::live_changes::{ChangeTicket, ChangedSettings};
use ringlane_protocol::resp::RespCommand;

/// Longest body of a change in bytes; a longer one is refused unread.
const BODY_BYTES_MAX: usize = 8 << 10;

/// Whether a request asks for a change.
pub(super) fn is_change(request: &HttpRequest<'_>) -> bool {
    request.method == Method::Patch && request.path() == b"/config"
}

/// The length of the body, if the request is a change whose body is read.
pub(super) fn body_bytes(request: &HttpRequest<'_>) -> Option<usize> {
    request.body_bytes.filter(|&bytes| bytes <= BODY_BYTES_MAX && is_change(request))
}

impl Admin {
    /// Returns the lines of `ringlane check`, each with the values of its runtime settings.
    pub(super) fn settings(&self) -> Value {
        let config = self.node.settings();
        let row = |line: describe::ReportLine| {
            let flags: Vec<_> = line.settings.iter().map(|it| format!("--{}", it.name)).collect();
            let live = line.settings.iter().filter(|it| it.is_live());
            let values: Map<_, _> =
                live.map(|it| (it.name.into(), it.value(&config).into())).collect();
            json!({
                "name": line.name,
                "value": line.value,
                "flags": flags,
                "meaning": line.meaning.replace('`', "") + ".",
                "live": !values.is_empty(),
                "live_values": values,
            })
        };
        json!({ "settings": describe::lines(&config).into_iter().map(row).collect::<Value>() })
    }

    /// Changes settings, and reports which ones have changed.
    ///
    /// # Errors
    /// The error response. No setting has changed then, unless it says that another node lacks the change.
    pub(super) async fn change(
        &self,
        request: &HttpRequest<'_>,
        body: &[u8],
        visitor: &Visitor<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        let forbidden = |why| Err(HttpResponse::text(HttpStatus::Forbidden, why));
        if request.has_origin {
            return forbidden("settings are not taken from web pages");
        }
        let by = match self.identify(request, visitor).await? {
            Some(user) => {
                self.check_right(&user, &RespCommand::ConfigSet.spec().command)?;
                format!("PATCH /config of user {}", user.name.escape_ascii())
            }
            None if visitor.is_local => "PATCH /config".into(),
            None => {
                return forbidden("without --auth-file, settings are taken from this machine only");
            }
        };
        let mut wanted = read(body).map_err(|why| bad_request(&why))?;
        let agreed = self.agree_on_quorums(&wanted, &by).await?;
        wanted.retain(|(name, _)| !live::is_agreed(name));
        let ChangedSettings { mut changes, ticket } =
            self.node.change_settings(&wanted, &by).map_err(|why| bad_request(&why))?;
        if let Some(ticket) = ticket {
            self.await_other_nodes(&ticket).await?;
        }
        changes.extend(agreed);
        // A core that has replied has applied the settings. A late core will apply them too.
        let _ = self.collect(StatsRequest::Totals).await;
        let row =
            |SettingChange { name, old, new }| json!({ "name": name, "old": old, "new": new });
        Ok(json_response(json!({ "changed": changes.into_iter().map(row).collect::<Value>() })))
    }

    async fn await_other_nodes(&self, ticket: &ChangeTicket) -> Result<(), HttpResponse> {
        loop {
            match self.node.outcome_of(ticket) {
                Some(outcome) => {
                    return outcome.map_err(|why| HttpResponse::text(HttpStatus::Conflict, &why));
                }
                None => tasks::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Validates `wanted`, then gets the cluster to agree on any new quorums. Quorums change first,
    /// because only that step can fail after validation.
    async fn agree_on_quorums(
        &self,
        wanted: &[Assignment],
        by: &str,
    ) -> Result<Vec<SettingChange>, HttpResponse> {
        let old = self.node.settings();
        let new = self.node.check_settings(wanted).map_err(|why| bad_request(&why))?;
        let mut changes = live::differences(&old, &new);
        changes.retain(|change| live::is_agreed(change.name));
        if let Some(cluster) = new.cluster.as_ref().filter(|_| !changes.is_empty()) {
            let conflict = |why: &str| HttpResponse::text(HttpStatus::Conflict, why);
            let driver =
                self.cluster.get().ok_or_else(|| conflict("this node has no cluster yet"))?;
            log::info!(kind = "settings"; "{by} asks the members for other quorums");
            driver.agree_on(cluster.replication).await.map_err(|why| conflict(&why))?;
        }
        Ok(changes)
    }
}

fn read(body: &[u8]) -> Result<Vec<Assignment>, String> {
    let object: Map<String, Value> = serde_json::from_slice(body).map_err(|_| {
        r#"send a JSON object such as {"memory": "2GiB"}, of at most 8KiB and with its Content-Length"#
    })?;
    let assignment = |(name, value): (String, Value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(number) => Ok((name, number.to_string())),
        Value::Null => Ok((name, "none".into())),
        _ => Err(format!("{} needs a string or a number", printable(&name))),
    };
    object.into_iter().map(assignment).collect()
}
