//! The HTTP admin port: `/health`, `/metrics` for Prometheus, and each `stats` topic as text.
//!
//! [`reports`] has the JSON endpoints, [`console`] the web page that displays them, and
//! [`steering`] the cluster administration commands. [`http_port`] serves some of the pages to
//! clients of `--http-port`.
//!
//! The control executor serves the port through sockets of its own, so that a scrape never
//! delays a client, and queries the cores for their statistics (see [`super::control::control_mesh`]). The
//! number of connections, the size of a request and the time for each step are bounded.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::control::tasks;
use super::control::tasks::{TcpListener, TcpStream};
use futures_lite::future::or;
use log::Level;
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::cluster::driver::ClusterDriver;
use super::control::control_mesh::{ControlMesh, CoreReport, StatsRequest};
use super::control::tasks::{take_turns, within};
use super::node::Node;
use ringlane_admin::http::{self, HttpRequest, HttpResponse, HttpStatus, Method};
use ringlane_admin::steering::SteeringRequest;
use ringlane_config::Config;
use ringlane_config::descriptors::ADMIN_CONNECTIONS_MAX;
use ringlane_metrics::faults::Faults;
use ringlane_metrics::stats::health::{self, NodeStatus};
use ringlane_metrics::stats::history::History;
use ringlane_metrics::stats::{self, Snapshot, Topic, prometheus};
use ringlane_protocol::MemcachedCommand;
use ringlane_protocol::hosts::FOREIGN_HOST;
use ringlane_tls::Tls;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant as WallTime;

mod big_keys;
mod console;
mod flush;
mod history;
mod http_port;
mod internal_client;
mod keys;
mod login;
mod reports;
mod settings;
mod snapshot;
mod steering;
mod stream;

use big_keys::BigKeysPage;
use keys::KeyPage;
use login::Visitor;
use reports::{DistributionPage, JsonPage, json_response};
use stream::AdminStream;

/// Connections waiting to be accepted.
const BACKLOG: i32 = 64;
/// Timeout for a request's headers to arrive, and for a client to receive its response.
const PATIENCE: Duration = Duration::from_secs(10);
/// Pause after accepting has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// Opens the configured admin socket, if there is one.
///
/// # Errors
/// The address that cannot be listened on.
pub(super) fn open(config: &Config) -> Result<Option<Socket>, (String, io::Error)> {
    let Some(address) = config.admin else { return Ok(None) };
    let open = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket)
    };
    open().map(Some).map_err(|error| (address.to_string(), error))
}

/// Serves the pages to the HTTP port and to the `listener`, and samples the statistics, forever.
/// `cluster` is empty on a standalone node, and until it knows its own address.
pub(super) async fn serve(
    listener: Option<TcpListener>,
    node: Arc<Node>,
    mesh: Rc<ControlMesh>,
    cluster: Rc<OnceCell<Rc<ClusterDriver>>>,
) {
    let (served, last_command_at, history, distribution) = Default::default();
    let admin =
        Rc::new(Admin { node, mesh, cluster, served, last_command_at, history, distribution });
    let own_port = async {
        match listener {
            Some(listener) => or(admin.keep_history(), accept(listener, &admin)).await,
            None if admin.node.config.cluster.is_some() => admin.keep_history().await,
            None => std::future::pending().await,
        }
    };
    or(own_port, http_port::serve(&admin)).await;
}

async fn accept(listener: TcpListener, admin: &Rc<Admin>) {
    loop {
        take_turns().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                tasks::spawn(admin.clone().connection(stream)).detach();
            }
            Err(error) => {
                let node = &admin.node;
                node.log(
                    Level::Warn,
                    LogKind::AcceptAdmin,
                    0,
                    format_args!("pausing before accepting more admin connections: {error}"),
                );
                tasks::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

struct Admin {
    node: Arc<Node>,
    mesh: Rc<ControlMesh>,
    cluster: Rc<OnceCell<Rc<ClusterDriver>>>,
    /// Timestamp of the last command signed with the cluster key; prevents replays.
    last_command_at: Cell<WallTime>,
    /// Open connections in order of arrival; at most [`ADMIN_CONNECTIONS_MAX`].
    served: RefCell<Vec<Served>>,
    history: RefCell<History>,
    distribution: RefCell<DistributionPage>,
}

/// An open admin connection, as other tasks see it.
struct Served {
    /// A duplicate of the socket, through which another task can close the connection.
    socket: Rc<OwnedFd>,
    /// When the client last sent a whole request or received a whole response; partial ones do not
    /// count.
    since: Instant,
}

impl Admin {
    async fn connection(self: Rc<Self>, stream: TcpStream) {
        // A connection that could not be evicted later is not served.
        let Ok(socket) = stream.as_fd().try_clone_to_owned().map(Rc::new) else { return };
        self.admit(socket.clone());
        let _ = stream.get_ref().set_nodelay(true);
        let is_encrypted = self.node.config.tls.as_ref().is_some_and(|tls| tls.on_admin_port);
        let tls = self.node.tls.as_deref().filter(|_| is_encrypted).map(Tls::accept);
        let mut stream = AdminStream { socket: stream, tls, names: Vec::new() };
        self.requests(&mut stream, &socket).await;
        within(PATIENCE, stream.finish()).await;
        // Free the slot before the client sees the close, so that it can reconnect at once.
        self.served.borrow_mut().retain(|served| !Rc::ptr_eq(&served.socket, &socket));
        stream.close();
    }

    /// Admits a connection; beyond the limit, closes the one that has been idle for longest.
    fn admit(&self, socket: Rc<OwnedFd>) {
        let mut served = self.served.borrow_mut();
        if served.len() >= ADMIN_CONNECTIONS_MAX
            && let Some(idle) = (0..served.len()).min_by_key(|&place| served[place].since)
        {
            // The shutdown makes pending reads and writes return, which ends the task.
            let _ = SockRef::from(&*served.remove(idle).socket).shutdown(Shutdown::Both);
            self.mesh.notify();
        }
        served.push(Served { socket, since: Instant::now() });
        assert!(served.len() <= ADMIN_CONNECTIONS_MAX, "{} admin connections", served.len());
    }

    /// Completes when this connection is evicted, which can happen while it waits for password
    /// verification.
    async fn replaced(&self, socket: &Rc<OwnedFd>) -> Option<HttpResponse> {
        let is_it = |served: &Served| Rc::ptr_eq(&served.socket, socket);
        self.mesh.until(|| !self.served.borrow().iter().any(is_it)).await;
        None
    }

    /// Records that a connection made progress.
    fn record_progress(&self, socket: &Rc<OwnedFd>) {
        let mut all = self.served.borrow_mut();
        if let Some(served) = all.iter_mut().find(|served| Rc::ptr_eq(&served.socket, socket)) {
            served.since = Instant::now();
        }
    }

    /// Serves requests until the client or an error ends the connection.
    async fn requests(&self, stream: &mut AdminStream, socket: &Rc<OwnedFd>) {
        let mut input = Vec::new();
        let Ok(address) = stream.socket.get_ref().peer_addr().map(|peer| peer.ip()) else { return };
        let is_local = steering::is_local(stream.socket.get_ref());
        loop {
            let (bytes, used, keep_alive) = match read_request(stream, &mut input).await {
                Ok(None) => return,
                Ok(Some((request, body))) => {
                    self.record_progress(socket);
                    let visitor = Visitor { address, is_local, names: &stream.names, user: None };
                    let reply = async { Some(self.reply(&request, body, &visitor).await) };
                    let Some(reply) = or(reply, self.replaced(socket)).await else { return };
                    let keep_alive = request.keep_alive && !self.node.is_stopping();
                    let bytes = reply.bytes(request.method == Method::Head, keep_alive);
                    (bytes, request.head_bytes, keep_alive)
                }
                Err(status) => {
                    let reply = HttpResponse::text(status, "not a valid HTTP/1 request");
                    (reply.bytes(false, false), 0, false)
                }
            };
            if !send(stream, &bytes).await || !keep_alive {
                return;
            }
            self.record_progress(socket);
            input.drain(..used);
            // Yield, because this executor also runs gossip.
            take_turns().await;
        }
    }

    /// Checks the host and the preconditions of a request, and responds to it.
    async fn reply(
        &self,
        request: &HttpRequest<'_>,
        body: &[u8],
        visitor: &Visitor<'_>,
    ) -> HttpResponse {
        if !self.node.config.admin_hosts().allow(request.host) {
            return HttpResponse::text(HttpStatus::Forbidden, FOREIGN_HOST);
        }
        self.reply_to_known_host(request, body, visitor).await
    }

    async fn reply_to_known_host(
        &self,
        request: &HttpRequest<'_>,
        body: &[u8],
        visitor: &Visitor<'_>,
    ) -> HttpResponse {
        let Some(unmet) = request.unmet else { return self.route(request, body, visitor).await };
        if matches!(request.method, Method::Get | Method::Head) {
            let page = self.route(request, body, visitor).await;
            if page.status != HttpStatus::Ok {
                return page;
            } else if unmet == HttpStatus::NotModified {
                return HttpResponse { status: unmet, ..page };
            }
        }
        HttpResponse::text(unmet, "the pages of this port have no entity tags and take no parts")
    }

    async fn route(
        &self,
        request: &HttpRequest<'_>,
        body: &[u8],
        visitor: &Visitor<'_>,
    ) -> HttpResponse {
        if let Some(command) = SteeringRequest::parse(request.target) {
            return self.steer(request, &command, visitor).await;
        }
        if request.path() == b"/snapshot" {
            return self.snapshot(request, visitor).await.unwrap_or_else(|refusal| refusal);
        }
        if settings::is_change(request) {
            return self.change(request, body, visitor).await.unwrap_or_else(|refusal| refusal);
        }
        let Some(page) = Page::at(request.path()) else {
            let help = "no such page: use / in a browser, /health, /ready, /live, /safe-to-stop, /metrics, /latency, /slowlog, /memory, /bigkeys, /prefixes, /hotkeys, /rates, /config, /stats or /stats/TOPIC";
            return HttpResponse::text(HttpStatus::NotFound, help);
        };
        self.page(page, request, visitor).await.unwrap_or_else(|refusal| refusal)
    }

    async fn page(
        &self,
        page: Page,
        request: &HttpRequest<'_>,
        visitor: &Visitor<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        page.check_method(request.method)?;
        let user = || self.authorize(request, visitor, MemcachedCommand::Stats);
        match page {
            Page::Console(file) => Ok(file.response()),
            Page::Health(_) if self.node.config.later.strict_health => {
                Ok(self.health(HealthCheck::SafeToStop, user().await.is_ok()))
            }
            Page::Health(check) => Ok(self.health(check, user().await.is_ok())),
            Page::Live => Ok(json_response(NodeStatus::Ok.page())),
            Page::Ready => Ok(self.ready()),
            Page::Flush => self.flush(request, visitor).await,
            Page::Stats(page) => {
                user().await?;
                let aliases = aliases_of(request)?;
                let faults = &self.node.faults;
                self.with_snapshot(page.needs(), |it| page.render(it, faults, aliases)).await
            }
            Page::Json(page) => self.report(page, request, user().await?.as_deref()).await,
            Page::BigKeys(page) => self.big_keys(page, user().await?.as_deref()).await,
            Page::Keys(page) => {
                keys::check_sender(request)?;
                self.browse(page, request, user().await?.as_deref()).await
            }
        }
    }

    /// Describes the node and its cluster, with 200 if they pass the `check`. The status alone needs
    /// no password.
    fn health(&self, check: HealthCheck, in_detail: bool) -> HttpResponse {
        let (status, mut body) = self.status();
        let mut passes = status == NodeStatus::Ok;
        if passes
            && let (Some(view), Some(cluster)) = (self.node.members(), &self.node.config.cluster)
            && !cluster.is_router()
            && let Some((name, reason)) = health::stop_hazard(&view, cluster.replication)
        {
            body["status"] = name.into();
            body["reason"] = reason.into();
            passes = check == HealthCheck::Serving && view.is_filled && !self.has_stuck_core();
        } else if passes && self.node.provisional_writes() > 0 {
            body["status"] = "rebalancing".into();
            body["reason"] = "only this node has some writes with the consistency one".into();
            passes = check == HealthCheck::Serving;
        }
        if let (Some(view), Some(cluster)) = (self.node.members(), &self.node.settings().cluster)
            && let Some(summary) = view.summary(cluster.replication)
        {
            body["summary"] = summary.into();
        }
        let mut body =
            if in_detail { body } else { serde_json::json!({ "status": body["status"] }) };
        if let sets @ 1.. = self.node.stored.sets().len() {
            body["set_aside"] = sets.into();
        }
        body["timestamp"] = self.node.clock.now().as_millis().into();
        let status = if passes { HttpStatus::Ok } else { HttpStatus::Unavailable };
        HttpResponse { status, ..json_response(body) }
    }

    /// Returns this node's status, and a JSON body with the reasons.
    fn status(&self) -> (NodeStatus, serde_json::Value) {
        if let Some(percent) = self.node.snapshot_status().and_then(|it| it.loading_percent) {
            return health::loading(percent);
        }
        let members = self.node.members();
        // Until the cluster manager has reported a cluster, this node belongs to none.
        let mut members = members.as_deref().cloned().unwrap_or_default();
        // All nodes lack the same groups, so a load balancer would turn that into the loss of all keys.
        if members.epoch > 0
            && self.node.running_log().is_some_and(|it| it.status().has_served_group)
        {
            members.awaits = None;
        }
        let cluster =
            self.node.settings().cluster.as_ref().map(|cluster| (&members, cluster.replication));
        health::report(self.node.is_leaving(), cluster, self.node.clock.now())
    }

    /// Collects the reports of all cores.
    async fn collect(&self, request: StatsRequest) -> Result<Vec<CoreReport>, HttpResponse> {
        self.mesh.collect(request).await.map_err(|core| {
            let line = format!("core {core} did not report in time");
            HttpResponse::text(HttpStatus::Unavailable, &line)
        })
    }

    /// Collects the current statistics and passes them to `render`.
    async fn with_snapshot<T>(
        &self,
        request: StatsRequest,
        render: impl FnOnce(&Snapshot<'_>) -> T,
    ) -> Result<T, HttpResponse> {
        let node = &self.node;
        let reported = self.collect(request).await?;
        let (cores, connections): (Vec<_>, Vec<_>) =
            reported.into_iter().map(|reported| (*reported.stats, reported.connections)).unzip();
        let connections = connections.concat();
        Ok(node.with_stats(node.clock.now(), &node.process_stats(), &cores, &connections, render))
    }
}

/// What a health check asks. Both have the same body.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    /// `/health`: this node serves requests, and has caught up since its start. Load balancers use
    /// it, so the loss of another member must not fail it while a quorum is left.
    Serving,
    /// `/safe-to-stop`: in addition, all members are alive and have their data.
    SafeToStop,
}

/// An endpoint of the admin port.
#[derive(Clone, Copy)]
enum Page {
    /// A console file. It holds no data, so it is served before login.
    Console(&'static console::File),
    Health(HealthCheck),
    Ready,
    Live,
    Flush,
    Stats(StatsPage),
    Json(JsonPage),
    BigKeys(BigKeysPage),
    Keys(KeyPage),
}

impl Page {
    /// The page at `path`, if there is one.
    fn at(path: &[u8]) -> Option<Self> {
        match path {
            b"/health" => Some(Page::Health(HealthCheck::Serving)),
            b"/safe-to-stop" => Some(Page::Health(HealthCheck::SafeToStop)),
            b"/ready" => Some(Page::Ready),
            b"/live" => Some(Page::Live),
            b"/flush" => Some(Page::Flush),
            _ => (console::File::at(path).map(Page::Console))
                .or(StatsPage::at(path).map(Page::Stats))
                .or(JsonPage::at(path).map(Page::Json))
                .or(BigKeysPage::at(path).map(Page::BigKeys))
                .or(KeyPage::at(path).map(Page::Keys)),
        }
    }

    fn check_method(self, method: Method) -> Result<(), HttpResponse> {
        let allowed = match (self, method) {
            (Page::Flush, Method::Post) => return Ok(()),
            (Page::Flush, _) => "POST",
            (_, Method::Get | Method::Head) | (Page::Keys(KeyPage::One), Method::Delete) => {
                return Ok(());
            }
            (Page::Keys(KeyPage::One), _) => "GET, HEAD, DELETE",
            (Page::Json(JsonPage::Config), _) => "GET, HEAD, PATCH",
            _ => "GET, HEAD",
        };
        let help = format!("only these are allowed: {allowed}");
        Err(HttpResponse::text(HttpStatus::MethodNotAllowed(allowed), &help))
    }
}

/// A page that shows statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatsPage {
    /// `/metrics`
    Metrics,
    /// `/latency`
    Latency,
    /// `/slowlog`
    SlowLog,
    /// `/stats/cluster` and the like.
    Topic(Topic),
}

impl StatsPage {
    /// The page at `path`, if there is one.
    fn at(path: &[u8]) -> Option<Self> {
        match path {
            b"/metrics" => Some(StatsPage::Metrics),
            b"/latency" => Some(StatsPage::Latency),
            b"/slowlog" => Some(StatsPage::SlowLog),
            b"/stats/" => None,
            b"/stats/general" => Some(StatsPage::Topic(Topic::General)),
            _ => {
                let topic = Topic::parse(path.strip_prefix(b"/stats/")?)?;
                topic.is_shown().then_some(StatsPage::Topic(topic))
            }
        }
    }

    /// The statistics that this page needs from the cores.
    fn needs(self) -> StatsRequest {
        match self {
            StatsPage::Topic(Topic::Connections) => StatsRequest::Connections,
            _ => StatsRequest::Totals,
        }
    }

    fn render(
        self,
        snapshot: &Snapshot<'_>,
        faults: &Faults,
        aliases: prometheus::Aliases,
    ) -> HttpResponse {
        let (content_type, body) = match self {
            StatsPage::Metrics => (
                prometheus::CONTENT_TYPE,
                prometheus::render(snapshot, aliases) + &faults.prometheus(),
            ),
            StatsPage::Latency => return json_response(stats::latency::page(snapshot)),
            StatsPage::SlowLog => return json_response(stats::slow_log::page(snapshot)),
            StatsPage::Topic(topic) => (http::PLAIN_TEXT, stats::lines(topic, snapshot)),
        };
        HttpResponse { status: HttpStatus::Ok, content_type, body }
    }
}

/// Parses `?aliases=`: the exporters whose metric names the scraper wants.
fn aliases_of(request: &HttpRequest<'_>) -> Result<prometheus::Aliases, HttpResponse> {
    let Some(list) = request.parameter("aliases") else { return Ok(Default::default()) };
    let help = "aliases are memcached, redis, or both with a comma between them";
    prometheus::Aliases::parse(&list)
        .ok_or_else(|| HttpResponse::text(HttpStatus::BadRequest, help))
}

/// Reads until `input` holds complete headers, and the body if one is needed. Returns `Ok(None)` if
/// the client is gone or idle, and an error status for invalid headers.
async fn read_request<'b>(
    stream: &mut AdminStream,
    input: &'b mut Vec<u8>,
) -> Result<Option<(HttpRequest<'b>, &'b [u8])>, HttpStatus> {
    let deadline = Instant::now() + PATIENCE;
    while whole_request(input)?.is_none() {
        let left = deadline.saturating_duration_since(Instant::now());
        match within(left, stream.receive(input)).await {
            Some(Ok(true)) => {}
            Some(Ok(false) | Err(_)) => break,
            None if input.is_empty() => return Ok(None),
            None => return Err(HttpStatus::RequestTimeout),
        }
    }
    whole_request(input)
}

/// Parses the first request in `input`, with its body if one is needed; `None` if incomplete.
fn whole_request(input: &[u8]) -> Result<Option<(HttpRequest<'_>, &[u8])>, HttpStatus> {
    let Some(request) = http::parse(input)? else { return Ok(None) };
    let body = input[request.head_bytes..].get(..settings::body_bytes(&request).unwrap_or(0));
    Ok(body.map(|body| (request, body)))
}

/// Sends all bytes; false if the client does not receive them.
async fn send(stream: &mut AdminStream, bytes: &[u8]) -> bool {
    matches!(within(PATIENCE, stream.send(bytes)).await, Some(Ok(())))
}
