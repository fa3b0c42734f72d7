//! JSON endpoints for the console and for scripts.
//!
//! `docs/reference/metrics.md` lists their fields. Most endpoints only reformat
//! the output of `stats`, `CLIENT LIST` or `ringlane check` under the same names, so a statistic
//! added there also appears here.

use std::sync::{Arc, Weak};

use serde_json::{Map, Value, json};

use super::Admin;
use crate::server::control::control_mesh::StatsRequest;
use ringlane_admin::http::{self, HttpRequest, HttpResponse, HttpStatus};
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::node_condition::Problem;
use ringlane_cluster_types::status::Health;
use ringlane_cluster_types::term::Term;
use ringlane_config::Config;
use ringlane_metrics::stats::health::NodeStatus;
use ringlane_metrics::stats::json::{self as stats_json, SCHEMA, TOPICS};
use ringlane_metrics::stats::{self, Snapshot, Topic, distribution, memory, rates};
use ringlane_protocol::resp::RespCommand;
use ringlane_ring::Ring;
use ringlane_types::key::Key;
use ringlane_types::users::User;

/// Number of ring positions whose owner `/cluster/distribution` reports, for drawing the ring.
const OWNER_SAMPLES: u32 = 720;
/// Number of keys, `key:0` and so on, that `/cluster/distribution` places as a sample.
const SAMPLE_KEYS: u32 = 10_000;
/// Fields that remain strings even if their value consists of digits.
const TEXT_FIELDS: [&str; 8] =
    ["key", "name", "user", "lib-name", "lib-ver", "zone", "node_id", "cluster_name"];

/// A page of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonPage {
    Whoami,
    Stats,
    Config,
    HotKeys,
    Memory,
    Rates,
    History,
    Clients,
    ClusterStatus,
    ClusterDistribution,
    ClusterRing,
}

impl JsonPage {
    /// The page at `path`, if there is one.
    pub(super) fn at(path: &[u8]) -> Option<Self> {
        Some(match path {
            b"/whoami" => JsonPage::Whoami,
            b"/stats" => JsonPage::Stats,
            b"/config" => JsonPage::Config,
            b"/hotkeys" => JsonPage::HotKeys,
            b"/memory" => JsonPage::Memory,
            b"/rates" => JsonPage::Rates,
            b"/history" => JsonPage::History,
            b"/clients" => JsonPage::Clients,
            b"/cluster/status" => JsonPage::ClusterStatus,
            b"/cluster/distribution" => JsonPage::ClusterDistribution,
            b"/cluster/ring" => JsonPage::ClusterRing,
            _ => return None,
        })
    }
}

/// The page `/cluster/distribution`, which is computed once for each ring.
#[derive(Default)]
pub(super) struct DistributionPage {
    view: Weak<View>,
    page: Value,
}

impl DistributionPage {
    fn of(&mut self, view: &Arc<View>, config: &Config) -> Value {
        if self.view.as_ptr() != Arc::as_ptr(view) {
            *self = Self { view: Arc::downgrade(view), page: shares(view.ring()) };
            if let Some(group) = view.roster().term().filter(|_| config.mode().leads_all_keys()) {
                place_on_leader(&mut self.page, view.ring(), &group.term);
            }
        }
        self.page.clone()
    }
}

impl Admin {
    /// Renders a page for a `user` who may run `stats` (`None` on a node without users).
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn report(
        &self,
        page: JsonPage,
        request: &HttpRequest<'_>,
        user: Option<&User>,
    ) -> Result<HttpResponse, HttpResponse> {
        Ok(json_response(match page {
            JsonPage::Stats => self.stats(request).await?,
            JsonPage::Whoami => self.whoami(user),
            JsonPage::Config => self.settings(),
            JsonPage::HotKeys => self.with_snapshot(StatsRequest::Totals, hot_keys).await?,
            JsonPage::Memory => self.with_snapshot(StatsRequest::Totals, memory::page).await?,
            JsonPage::Rates => self.with_snapshot(StatsRequest::Totals, rates::report).await?,
            JsonPage::History => self.history.borrow().page(self.node.clock.uptime()),
            JsonPage::Clients => self.clients(user).await?,
            JsonPage::ClusterStatus => self.with_snapshot(StatsRequest::Totals, members).await?,
            JsonPage::ClusterDistribution => {
                self.distribution.borrow_mut().of(&self.view()?, &self.node.config)
            }
            JsonPage::ClusterRing => {
                place(&*self.view()?, &wanted_key(request)?, &self.node.config)
            }
        }))
    }

    /// Reports whether the node is healthy and, in a cluster, has at some point held all its
    /// assigned data. Later ring changes are ignored, since they affect all nodes at once.
    pub(super) fn ready(&self) -> HttpResponse {
        let has_data = self.node.config.cluster.is_none()
            || self.node.members().is_some_and(|view| view.is_filled);
        let (status, name) = match self.status().0 {
            NodeStatus::Ok if self.has_stuck_core() => (HttpStatus::Unavailable, "degraded"),
            NodeStatus::Ok if has_data => (HttpStatus::Ok, "ok"),
            NodeStatus::Ok => (HttpStatus::Unavailable, "copying"),
            other => (HttpStatus::Unavailable, other.name()),
        };
        HttpResponse { status, ..json_response(json!({ "status": name })) }
    }

    /// Whether some of this node's clients get no replies, although its control thread runs.
    pub(super) fn has_stuck_core(&self) -> bool {
        let Some((view, cluster)) = self.node.members().zip(self.node.config.cluster.as_ref())
        else {
            return false;
        };
        let own = view.members.iter().find(|it| *it.id == *cluster.node_id);
        own.is_some_and(|it| it.condition.has(Problem::StuckCore))
    }

    /// Renders all topics, or those in `?topics=`: listing connections costs more than the rest.
    async fn stats(&self, request: &HttpRequest<'_>) -> Result<Value, HttpResponse> {
        let mut topics = TOPICS.to_vec();
        if let Some(wanted) = request.parameter("topics") {
            let wanted = || wanted.split(|&byte| byte == b',');
            topics.retain(|(name, _)| wanted().any(|it| it == name.as_bytes()));
            if topics.len() != wanted().count() {
                let names = TOPICS.map(|(name, _)| name).join(",");
                return Err(bad_request(&format!("topics are some of {names}, each once")));
            }
        }
        let has_connections = topics.iter().any(|(_, topic)| *topic == Topic::Connections);
        let needs = if has_connections { StatsRequest::Connections } else { StatsRequest::Totals };
        let render = |snapshot: &Snapshot<'_>| {
            let mut page = stats_json::render(&topics, snapshot);
            page["hitRate"] = hit_rate(snapshot).into();
            page
        };
        self.with_snapshot(needs, render).await
    }

    fn whoami(&self, user: Option<&User>) -> Value {
        let config = &self.node.config;
        json!({
            "user": user.map(|user| String::from_utf8_lossy(&user.name)),
            "set_up": config.mode().set_up(),
            "node_id": config.cluster.as_ref().map(|cluster| &*cluster.node_id),
            "persistence": config.snapshots.is_some(),
            "databases": config.limits().databases,
            "version": env!("CARGO_PKG_VERSION"),
        })
    }

    /// Lists the clients. The list names users, so the `stats` permission is not enough.
    async fn clients(&self, user: Option<&User>) -> Result<Value, HttpResponse> {
        if let Some(user) = user {
            self.check_right(user, &RespCommand::ClientList.spec().command)?;
        }
        let reported = self.collect(StatsRequest::Clients).await?;
        let client = |line: &String| -> Map<_, _> {
            let fields = line.split(' ').filter_map(|field| field.split_once('='));
            fields.map(|(name, value)| (name.to_owned(), typed(name, value))).collect()
        };
        let clients: Vec<_> = reported.iter().flat_map(|core| &core.clients).map(client).collect();
        let connections: u64 = reported.iter().map(|core| core.stats.curr_connections).sum();
        Ok(json!({ "connections": connections, "clients": clients }))
    }

    fn view(&self) -> Result<Arc<View>, HttpResponse> {
        let view = self.cluster.get().and_then(|driver| driver.view());
        view.ok_or_else(|| HttpResponse::text(HttpStatus::Conflict, "this node has no cluster"))
    }
}

fn hot_keys(snapshot: &Snapshot<'_>) -> Value {
    let lists = [("hotkey:", "keys"), ("cluster:hotkey:", "cluster_keys")];
    nested(Topic::HotKeys, snapshot, &lists, None)
}

fn members(snapshot: &Snapshot<'_>) -> Value {
    let lists = [("member:", "members"), ("warning:", "warnings")];
    let mut page = nested(Topic::Cluster, snapshot, &lists, Some("id"));
    let (total, healthy) = match &snapshot.config.cluster {
        None => (1, 1),
        Some(_) => {
            let nodes = snapshot.cluster.map_or(&[][..], |view| &view.ring_nodes);
            (nodes.len(), nodes.iter().filter(|node| node.health == Health::Alive).count())
        }
    };
    (page["totalNodes"], page["healthyNodes"]) = (total.into(), healthy.into());
    page
}

/// The share of reads that found an item, from 0 to 1; 0 before the first read.
fn hit_rate(snapshot: &Snapshot<'_>) -> f64 {
    let counters = || snapshot.cores.iter().map(|core| &core.counters);
    let hits: u64 = counters().map(|it| it.get_hits).sum();
    let misses: u64 = counters().map(|it| it.get_misses).sum();
    hits as f64 / (hits + misses).max(1) as f64
}

/// Renders a topic as an object. A name of the form `PREFIX ROW:FIELD` goes into the list that
/// `lists` maps the prefix to, with `ROW` stored in the field `label`, if given.
fn nested(
    topic: Topic,
    snapshot: &Snapshot<'_>,
    lists: &[(&str, &str)],
    label: Option<&str>,
) -> Value {
    let (mut page, mut rows) = (json!({}), vec![Vec::<(String, Value)>::new(); lists.len()]);
    stats::render(topic, snapshot, &mut |name, value| {
        let (name, value) = (name.to_string(), value.to_string());
        let cell = lists.iter().zip(&mut rows).find_map(|((prefix, _), rows)| {
            Some((rows, name.strip_prefix(prefix)?.rsplit_once(':')?))
        });
        let Some((rows, (row, field))) = cell else { return page[&name] = typed(&name, &value) };
        if rows.last().is_none_or(|(last, _)| last != row) {
            rows.push((row.into(), label.map_or(json!({}), |label| json!({ label: row }))));
        }
        rows.last_mut().expect("it has been added").1[field] = typed(field, &value);
    });
    for ((_, list), rows) in lists.iter().zip(rows) {
        page[list] = rows.into_iter().map(|(_, row)| row).collect();
    }
    page
}

fn typed(name: &str, value: &str) -> Value {
    let is_number = !TEXT_FIELDS.contains(&name)
        && stats_json::is_number(value.strip_prefix('-').unwrap_or(value));
    value.parse().ok().filter(|_| is_number).map_or_else(|| value.into(), Value::Number)
}

fn shares(ring: &Ring) -> Value {
    let mut sampled = vec![0_u32; ring.nodes().len()];
    for number in 0..SAMPLE_KEYS {
        let point = ring.point_of(format!("key:{number}").as_bytes());
        sampled[usize::from(ring.owner(point).0)] += 1;
    }
    let shares = ring.nodes().iter().zip(distribution::shares(ring)).zip(sampled);
    let nodes = shares.map(|((node, share), sampled)| {
        json!({
            "id": node.id,
            "weight": node.weight,
            "fair": share.fair,
            "keys": share.first,
            "copies": share.copies,
            "sampled": sampled,
        })
    });
    let owners = distribution::evenly_spaced(OWNER_SAMPLES).map(|point| ring.owner(point).0);
    json!({
        "epoch": ring.epoch(),
        "nodes": nodes.collect::<Value>(),
        "owners": owners.collect::<Value>(),
        "sampleSize": SAMPLE_KEYS,
    })
}

/// Corrects the ring's shares for a store, whose leader and followers have all keys.
fn place_on_leader(page: &mut Value, ring: &Ring, term: &Term) {
    let replicas = term.members.nodes();
    for (at, node) in ring.nodes().iter().enumerate() {
        let id = NodeKey::of(&node.id).into();
        let leads = id == term.leader;
        let row = &mut page["nodes"][at];
        row["keys"] = f64::from(leads).into();
        row["sampled"] = (u32::from(leads) * SAMPLE_KEYS).into();
        row["copies"] = (f64::from(replicas.contains(&id)) / replicas.len() as f64).into();
        if leads {
            page["owners"] = vec![at; OWNER_SAMPLES as usize].into();
        }
    }
}

fn place(view: &View, key: &[u8], config: &Config) -> Value {
    let ring = view.ring();
    let point = ring.point_of(Key::from(key).placed_as(config.pinned_databases));
    let ids: Value = match view.roster().term().filter(|_| config.mode().leads_all_keys()) {
        Some(group) => {
            let members = group.term.members.nodes().iter();
            let mut replicas =
                Vec::from_iter(members.flat_map(|it| view.roster().member((*it).into())));
            replicas.sort_by_key(|it| it.key != group.term.leader.into());
            replicas.iter().map(|it| &*it.id).collect()
        }
        None => ring.replicas(point).iter().map(|node| &*view.member(*node).id).collect(),
    };
    json!({ "epoch": ring.epoch(), "key": stats::url_encoded(key), "point": point.0, "replicas": ids })
}

/// Returns the `key` parameter.
///
/// # Errors
/// A 400 response if it is missing or empty.
pub(super) fn wanted_key(request: &HttpRequest<'_>) -> Result<Vec<u8>, HttpResponse> {
    let key = request.parameter("key").filter(|key| !key.is_empty());
    key.ok_or_else(|| bad_request("name a key: ?key=KEY, percent-encoded"))
}

/// A 400 with this reason.
pub(super) fn bad_request(why: &str) -> HttpResponse {
    HttpResponse::text(HttpStatus::BadRequest, why)
}

/// Returns a JSON response with `page` and the schema version.
pub(super) fn json_response(mut page: Value) -> HttpResponse {
    page["schema"] = SCHEMA.into();
    HttpResponse { status: HttpStatus::Ok, content_type: http::JSON, body: format!("{page}\n") }
}
