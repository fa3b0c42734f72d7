//! Connects to the first database host that accepts, with or without TLS as `sslmode` says.
//!
//! As in libpq, each address of each host has its own time limit. Unlike there, an address that has
//! just exceeded it is tried last, because the sidecar opens many connections after a failover.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, yield_now};
use tokio_postgres::config::{self, LoadBalanceHosts, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::conninfo::{Environment, Parameters, find_password, read_password_file};
use crate::failure::{Failure, Kind};
use crate::primary::{Candidate, Standing, Tracker};
use crate::retry::{warn_rarely, within};
use crate::role::Role;
use crate::tls::{self, Verification};

/// The limit for connecting to one address and logging in, unless `connect_timeout` sets another.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an address that has not replied in time is tried last.
const SILENCE_KEPT: Duration = Duration::from_secs(60);
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";
const INVALID: &str = "database is not a valid URL, or a PG variable is invalid: use \
    postgresql://USER:PASSWORD@HOST:PORT/NAME with percent-encoding and supported parameters";

/// The database's hosts, with their logins and TLS settings.
pub struct Connector {
    hosts: Vec<Host>,
    tls: Option<MakeRustlsConnect>,
    pub role: Role,
    /// Whether connections must lead to the current primary, whatever `role` allows.
    pub tracks_primary: bool,
    pub primary: Tracker,
    /// The routes that have not replied within the last [`SILENCE_KEPT`], and when.
    silences: Mutex<Vec<(Route, Instant)>>,
}

struct Host {
    /// With the port, for messages.
    name: String,
    config: Config,
    /// The mode of a second attempt, if the handshake fails or `pg_hba.conf` refuses the first.
    fallback: Option<SslMode>,
    refuses_options: AtomicBool,
}

/// One way to connect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Route {
    host: usize,
    /// An address of the host's name; `None` for a Unix socket, or if `hostaddr` has one.
    address: Option<IpAddr>,
    mode: SslMode,
}

/// The settings of a [`Route`].
pub struct Endpoint {
    pub config: Config,
    pub tls: Option<MakeRustlsConnect>,
    /// The limit for connecting and logging in.
    pub timeout: Duration,
}

pub struct Connected {
    pub client: Client,
    pub socket: SocketTask,
    pub route: Route,
    /// `None` without [`Connector::tracks_primary`].
    pub candidate: Option<Candidate>,
}

impl Connected {
    /// Without a candidate, no other server is better.
    fn standing(&self) -> Standing {
        self.candidate.as_ref().map_or(Standing::Writable, |it| it.standing)
    }

    /// The better of two connections, or else the earlier one.
    fn or_earlier(self, earlier: Option<Self>) -> Self {
        earlier.filter(|it| it.standing() >= self.standing()).unwrap_or(self)
    }
}

/// The task of a client's socket. Dropping it closes the connection, even during a statement.
pub struct SocketTask(AbortHandle);

impl Drop for SocketTask {
    fn drop(&mut self) {
        let task = self.0.clone();
        let Ok(runtime) = Handle::try_current() else { return task.abort() };
        // In one turn, the task of an idle client says goodbye. Servers log a connection that ends
        // without that.
        runtime.spawn(async move {
            yield_now().await;
            task.abort();
        });
    }
}

impl Connector {
    /// `authorities` and `identity` are the PEM files that the sidecar's file names.
    pub fn new(
        url: &str,
        authorities: Option<&Path>,
        identity: Option<&Path>,
        environment: &Environment,
    ) -> Result<Self, String> {
        let mut parameters = Parameters::parse(url).ok_or(INVALID)?;
        if authorities.or(identity).is_some() {
            parameters.set_default("sslmode", "verify-full");
        }
        // If the sidecar's own settings ask for TLS, a failed handshake is an error.
        let fallback = (!parameters.contains("sslmode")).then_some(SslMode::Disable);
        parameters.inherit(environment);
        parameters.set_default("application_name", "ringlane-store");
        let role = Role::parse(parameters.remove("target_session_attrs").as_deref())?;
        let [root, certificate, key] =
            ["sslrootcert", "sslcert", "sslkey"].map(|it| parameters.remove(it).map(PathBuf::from));
        let is_system = root.as_deref() == Some(Path::new("system"));
        let mode = parameters.remove("sslmode");
        let mut modes = match mode.as_deref() {
            None if is_system => (SslMode::Require, None),
            Some("disable") => (SslMode::Disable, None),
            Some("allow") => (SslMode::Disable, Some(SslMode::Require)),
            None | Some("prefer") => (SslMode::Prefer, fallback),
            Some("require" | "verify-ca" | "verify-full") => (SslMode::Require, None),
            Some(_) => {
                let modes = "disable, allow, prefer, require, verify-ca or verify-full";
                return Err(format!("database: sslmode must be {modes}"));
            }
        };
        let file = authorities.or(root.as_deref().filter(|_| !is_system));
        let verification = match (mode.as_deref(), file) {
            (Some("verify-ca"), Some(file)) => Verification::Authority(file),
            (Some("verify-ca" | "verify-full"), _) => Verification::Full(file),
            // Unlike in libpq, these have always verified the server, and set-ups rely on it.
            (Some("require"), _) if fallback.is_none() => Verification::Full(file),
            _ if is_system || authorities.or(identity).is_some() => Verification::Full(file),
            (_, Some(file)) => Verification::Authority(file),
            (_, None) => Verification::None,
        };
        let identity = match identity {
            Some(path) => vec![path.to_owned()],
            None => certificate.into_iter().chain(key).collect(),
        };
        let is_plain = modes == (SslMode::Disable, None);
        let tls = match (!is_plain).then(|| tls::connector(verification, &identity)).transpose() {
            Ok(tls) => tls,
            Err(error) if modes.1.is_some() => {
                log::warn!("connections to the database are not encrypted: {error}");
                modes = (SslMode::Disable, None);
                None
            }
            Err(error) => return Err(format!("database: {error}")),
        };
        let hosts = hosts(parameters, modes, environment).ok_or(INVALID)?;
        let primary = Tracker::default();
        Ok(Self { hosts, tls, role, tracks_primary: false, primary, silences: Mutex::default() })
    }

    /// The limit for connecting to one address and logging in.
    pub fn timeout(&self) -> Duration {
        self.hosts[0].config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT)
    }

    /// Whether a read-only former primary would fit at start, while no other host replies.
    pub fn may_keep_former_primary(&self) -> bool {
        self.hosts.len() > 1 && !matches!(self.role, Role::ReadWrite)
    }

    pub fn endpoint(&self, route: Route) -> Endpoint {
        let mut config = self.hosts[route.host].config.clone();
        config.ssl_mode(route.mode);
        if let Some(address) = route.address {
            config.hostaddr(address);
        }
        Endpoint { config, tls: self.tls.clone(), timeout: self.timeout() }
    }

    /// `options` are added to the startup message, unless the host refuses them.
    pub async fn connect(&self, options: &str) -> Result<Connected, Failure> {
        let (connected, have_replied) = self.search(options).await?;
        if let Some(candidate) = &connected.candidate {
            let admitted = self.primary.admit(candidate, have_replied);
            admitted.inspect_err(|_| self.primary.reject(candidate))?;
            self.primary.adopt(candidate);
        }
        Ok(connected)
    }

    /// Finds the first server that fits, or with [`Self::tracks_primary`] the first of the best.
    /// Unless that accepts writes, also returns whether all other servers have shown their role.
    async fn search(&self, options: &str) -> Result<(Connected, bool), Failure> {
        let mut hosts = self.balanced((0..self.hosts.len()).collect()).into_iter();
        let mut routes = VecDeque::new();
        let mut postponed = VecDeque::new();
        let mut failures = Vec::new();
        let mut best = None::<Connected>;
        loop {
            let standing = best.as_ref().map_or(Standing::Standby, Connected::standing);
            let route = if standing == Standing::Writable {
                break;
            } else if let Some(route) = routes.pop_front() {
                if self.was_silent(route) {
                    postponed.push_back(route);
                    continue;
                }
                route
            } else if let Some(host) = hosts.next() {
                match within(self.timeout(), self.routes(host)).await {
                    Ok(found) => routes.extend(found),
                    Err(failure) => failures.push((host, failure)),
                }
                continue;
            } else if standing == Standing::Standby
                && let Some(route) = postponed.pop_front()
            {
                route
            } else {
                break;
            };
            match self.connect_by(route, options).await {
                Ok(found) => best = Some(found.or_earlier(best)),
                Err(failure) => failures.push((route.host, failure)),
            }
        }
        if let Some(best) = best {
            let have_replied = failures.iter().all(|(_, failure)| failure.is_of_role);
            return Ok((best, have_replied && postponed.is_empty()));
        }
        let named = failures.into_iter().map(|(host, failure)| match self.hosts.len() {
            1 => failure,
            _ => failure.of(&self.hosts[host].name),
        });
        let all = named.reduce(|earlier, failure| failure.of(format_args!("{earlier}; then")));
        Err(all.unwrap_or_else(|| Failure::new(Kind::Outage, "the host has no address")))
    }

    /// Asks all other addresses at once whether the server at `route` has a [rival](crate::primary).
    pub async fn find_rival(&self, route: Route, candidate: Option<Candidate>) {
        let Some(own) = candidate else { return };
        let hosts = (0..self.hosts.len()).map(|host| within(self.timeout(), self.routes(host)));
        let routes = join_all(hosts).await.into_iter().flatten().flatten();
        let others = routes.filter(|it| it.host != route.host || it.address != route.address);
        let rivals = join_all(others.map(|other| self.rival_at(other, &own))).await;
        self.primary.set_rival(&own, rivals.into_iter().flatten().next());
    }

    /// The name of the route's host, if its server is a rival of `own`.
    async fn rival_at(&self, route: Route, own: &Candidate) -> Option<String> {
        let other = self.connect_by(route, "").await.ok()?.candidate?;
        other.is_rival_of(own).then(|| self.hosts[route.host].name.clone())
    }

    /// Shuffles hosts or addresses, if `load_balance_hosts` asks for that. The search for the primary
    /// has a fixed order, or it would alternate between two servers that accept writes.
    fn balanced<T: std::hash::Hash + Ord>(&self, mut list: Vec<T>) -> Vec<T> {
        if self.tracks_primary {
            list.sort();
        } else if self.hosts[0].config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            let random = RandomState::new();
            list.sort_by_key(|it| random.hash_one(it));
        }
        list
    }

    /// The first route to each address of a host.
    async fn routes(&self, host: usize) -> Result<Vec<Route>, Failure> {
        let config = &self.hosts[host].config;
        let addresses = match &config.get_hosts()[0] {
            config::Host::Tcp(name) if config.get_hostaddrs().is_empty() => {
                let found = lookup_host((&name[..], config.get_ports()[0])).await?;
                self.balanced(found.map(|it| Some(it.ip())).collect())
            }
            _ => vec![None],
        };
        let mode = config.get_ssl_mode();
        Ok(addresses.into_iter().map(|address| Route { host, address, mode }).collect())
    }

    fn was_silent(&self, route: Route) -> bool {
        let mut silences = self.silences.lock().expect("no thread panics with the lock");
        silences.retain(|(_, at)| at.elapsed() < SILENCE_KEPT);
        silences.iter().any(|(silent, _)| *silent == route)
    }

    /// Connects to one address within the time limit, and checks the role of its server.
    async fn connect_by(&self, route: Route, options: &str) -> Result<Connected, Failure> {
        let began = Instant::now();
        let work = async {
            let (client, socket, route) = self.negotiate(route, options).await?;
            let candidate = self.examine(&client).await?;
            Ok(Connected { client, socket, route, candidate })
        };
        let result = within(self.timeout(), work).await;
        let mut silences = self.silences.lock().expect("no thread panics with the lock");
        silences.retain(|(silent, _)| *silent != route);
        if result.is_err() && began.elapsed() >= self.timeout() {
            silences.push((route, Instant::now()));
            let name = &self.hosts[route.host].name;
            warn_rarely!("the database host {name} has not replied within {:?}", self.timeout());
        }
        result
    }

    /// Fails as in an outage unless the server fits.
    async fn examine(&self, client: &Client) -> Result<Option<Candidate>, Failure> {
        if !self.tracks_primary {
            return self.role.check(client).await.map(|()| None);
        }
        let candidate = Candidate::read(client).await?;
        let fits = self.role.check(client).await;
        fits.map_err(|failure| {
            self.primary.reject(&candidate);
            if candidate.standing < Standing::Writable { failure.of_role() } else { failure }
        })?;
        Ok(Some(candidate))
    }

    /// Logs in, if necessary with the other TLS mode.
    async fn negotiate(
        &self,
        route: Route,
        options: &str,
    ) -> Result<(Client, SocketTask, Route), Failure> {
        let first = match self.log_in(route, options).await {
            Ok((client, socket)) => return Ok((client, socket, route)),
            Err(error) => error,
        };
        let fallback = self.hosts[route.host].fallback.filter(|_| may_depend_on_tls(&first));
        let first = Failure::from(first);
        let Some(mode) = fallback else { return Err(first) };
        let route = Route { mode, ..route };
        let second = self.log_in(route, options).await;
        let (client, socket) =
            second.map_err(|error| Failure::from(error).of(format_args!("{first}; then")))?;
        if mode == SslMode::Disable {
            warn_rarely!("a connection to the database is not encrypted: {first}");
        }
        Ok((client, socket, route))
    }

    async fn log_in(&self, route: Route, options: &str) -> Result<(Client, SocketTask), Error> {
        let host = &self.hosts[route.host];
        let config = self.endpoint(route).config;
        if !host.refuses_options.load(Relaxed) {
            let all = format!("{} {options}", config.get_options().unwrap_or_default());
            match self.attempt(config.clone().options(all)).await {
                Err(error) if may_depend_on_options(&error) => {}
                result => return result,
            }
        }
        self.attempt(&config).await.inspect(|_| host.refuses_options.store(true, Relaxed))
    }

    async fn attempt(&self, config: &Config) -> Result<(Client, SocketTask), Error> {
        if let Some(tls) = &self.tls {
            let (client, socket) = config.connect(tls.clone()).await?;
            return Ok((client, SocketTask(tokio::spawn(socket).abort_handle())));
        }
        let (client, socket) = config.connect(NoTls).await?;
        Ok((client, SocketTask(tokio::spawn(socket).abort_handle())))
    }
}

fn may_depend_on_tls(error: &Error) -> bool {
    match error.code() {
        // PgBouncer reports every refusal as a protocol violation.
        Some(code) => code.code().starts_with("28") || *code == SqlState::PROTOCOL_VIOLATION,
        // The driver shows the kind of an error only in its message.
        None => error.to_string().contains("TLS"),
    }
}

/// Poolers have no common code for that, so this excludes PostgreSQL's own refusals: of the login,
/// of the database, for lack of resources, and while it starts or stops.
fn may_depend_on_options(error: &Error) -> bool {
    error.code().is_some_and(|it| !matches!(it.code().get(..2), Some("28" | "3D" | "53" | "57")))
}

/// Splits the lists of hosts and ports, since the password and the use of TLS depend on the host.
fn hosts(
    mut shared: Parameters,
    modes: (SslMode, Option<SslMode>),
    environment: &Environment,
) -> Option<Vec<Host>> {
    let passwords = shared.remove("passfile").and_then(|path| read_password_file(&path));
    if let Some(count) = shared.remove("keepalives_count") {
        // The driver has another name for it.
        shared.set_default("keepalives_retries", &count);
    }
    let lists = ["host", "hostaddr", "port"].map(|key| shared.remove(key).unwrap_or_default());
    let lists = lists.each_ref().map(|list| list.split(',').collect::<Vec<_>>());
    let count = lists[0].len().max(lists[1].len());
    if lists.iter().any(|list| ![1, count].contains(&list.len())) {
        return None;
    }
    let host = |at: usize| {
        let [name, address, port] = lists.each_ref().map(|list| list[at % list.len()]);
        let name = [name, address].into_iter().find(|it| !it.is_empty());
        let name = name.unwrap_or(SOCKET_DIRECTORY);
        let port = if port.is_empty() { "5432" } else { port };
        let mut parameters = shared.clone();
        for (key, value) in [("host", name), ("hostaddr", address), ("port", port)] {
            parameters.set_default(key, value);
        }
        let mut config = parameters.into_driver_config()?;
        let user = config.get_user().or(environment.get("USER").map(String::as_str)).unwrap_or("");
        let listed = if name == SOCKET_DIRECTORY { "localhost" } else { name };
        let wanted = [listed, port, config.get_dbname().unwrap_or(user), user];
        if config.get_password().is_none()
            && let Some(password) = passwords.as_ref().and_then(|it| find_password(it, wanted))
        {
            config.password(password);
        }
        let is_unix = name.starts_with('/') && address.is_empty();
        let (mode, fallback) = if is_unix { (SslMode::Disable, None) } else { modes };
        config.ssl_mode(mode);
        let name = format!("{name}:{port}");
        Some(Host { name, config, fallback, refuses_options: AtomicBool::new(false) })
    };
    (0..count).map(host).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pgport_applies_unless_the_url_has_a_port() {
        let environment = Environment::from([("PGPORT".to_owned(), "7".to_owned())]);
        for (address, port) in [("", 7_u16), ("db", 7), ("db:8", 8)] {
            let url = format!("postgresql://{address}?sslmode=disable");
            let connector = Connector::new(&url, None, None, &environment).unwrap();
            assert_eq!(connector.hosts[0].config.get_ports(), [port], "{url}");
        }
    }
}
