//! Finds out from a node's configuration file how a client command reaches that node.
//!
//! The file's credentials are for the file's own addresses only. A command that names an address
//! reads no file unless `--config` names one, so scripts do not depend on what is installed.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringlane_config::PORT;

use super::settings::Settings;
use super::{CliError, environment, file, resolve};

/// The configuration file of the Debian package.
pub(super) const PACKAGE_FILE: &str = "/etc/ringlane/ringlane.toml";
/// The files beside the configuration file, with `USER:PASSWORD` and with the node's CA.
const LOGIN_FILE: &str = "login";
const CA_FILE: &str = "ca.pem";
/// The addresses to use if neither a flag nor a file gives one.
pub(super) const CLIENT_DEFAULT: &str = "127.0.0.1:11211";
pub(super) const HEALTH_DEFAULT: &str = "127.0.0.1:9150";
/// Longest wait for a connection to a default address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(PORT == 11211, "the default of clients is that of the server");

/// The port that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortKind {
    Client,
    /// The admin port, for a health check.
    Health,
    /// The admin port, for a command that has no default address.
    Admin,
}

/// What a configuration file adds to a command's flags.
#[derive(Debug, Default)]
pub(super) struct LocalNode {
    /// `HOST:PORT` or the path of a unix socket, unless the command names one.
    pub address: Option<String>,
    /// The CAs to trust, if the port has TLS.
    pub ca: Option<PathBuf>,
    pub login_file: Option<PathBuf>,
    pub cluster_key_file: Option<PathBuf>,
}

impl PortKind {
    fn default_address(self) -> Option<&'static str> {
        match self {
            Self::Client => Some(CLIENT_DEFAULT),
            Self::Health => Some(HEALTH_DEFAULT),
            Self::Admin => None,
        }
    }

    /// The settings that determine the port's address.
    fn settings(self) -> &'static [&'static str] {
        match self {
            Self::Client => &["listen", "port", "unix-socket"],
            Self::Health | Self::Admin => &["admin"],
        }
    }
}

impl LocalNode {
    /// Reads the file of `--config`. Without that flag and a `named` address, it reads the file of
    /// `RINGLANE_CONFIG` or of the package.
    pub(super) fn find(
        config: Option<&Path>,
        kind: PortKind,
        named: Option<&str>,
    ) -> Result<Self, CliError> {
        let Some(path) = config else {
            return Ok(if named.is_some() { Self::default() } else { Self::find_unnamed(kind) });
        };
        let node = Self::read(path, kind, named)?;
        if node.address.is_none() && named.is_none() {
            let shown = path.display();
            return Err(CliError(format!("{shown} has no admin port: give --admin ADDR:PORT")));
        }
        Ok(node)
    }

    /// A file that the command line does not name must not break a command that works without it.
    fn find_unnamed(kind: PortKind) -> Self {
        let variables = environment::variable;
        let chosen = environment::config_file(&variables);
        let path = chosen.as_deref().unwrap_or(Path::new(PACKAGE_FILE));
        if chosen.is_none() && File::open(path).is_err() {
            return Self::default();
        }
        let ignore = |why: String| {
            eprintln!("ringlane: ignoring the configuration file: {why}");
            Self::default()
        };
        let node = Self::read(path, kind, None).unwrap_or_else(|error| ignore(error.0));
        let Some(address) = &node.address else { return node };
        let (shown, other) = (path.display(), kind.default_address().filter(|it| it != address));
        if let Some(name) = environment::variable_for_any(kind.settings(), &variables) {
            ignore(format!("{name} overrides the address in {shown}; --config forces its use"))
        } else if let Some(default) = other.filter(|it| chosen.is_none() && is_listening(it)) {
            ignore(format!("a server listens on {default}; --config {shown} selects {address}"))
        } else {
            if other.is_some() && chosen.is_none() {
                eprintln!("ringlane: using {address} from {shown}");
            } else if let Some(default) = other.filter(|it| is_listening(it)) {
                eprintln!(
                    "ringlane: using {address} from RINGLANE_CONFIG; RINGLANE_IGNORE=CONFIG selects {default}"
                );
            }
            node
        }
    }

    fn read(path: &Path, kind: PortKind, named: Option<&str>) -> Result<Self, CliError> {
        let (mut settings, mut files) = (Settings::default(), NodeFiles::default());
        // Other settings are not parsed: some name files that only the node may read.
        file::for_each_setting(path, |_, setting, text| {
            let file = || Some(locate(path, text));
            match setting.name {
                "listen" | "port" | "unix-socket" | "admin" | "tls" | "admin-tls" => {
                    return settings.set(setting, text);
                }
                "tls-ca" => files.client_ca = file(),
                "tls-cert" => files.certificate = text.split(',').next().map(|it| locate(path, it)),
                "cluster-key-file" => files.cluster_key = file(),
                _ => {}
            }
            Ok(())
        })?;
        let config = resolve::listeners(&settings)
            .map_err(|error| CliError(format!("{}: {error}", path.display())))?;
        let tls = config.tls.clone().unwrap_or_default();
        let (mut addresses, has_tls): (Vec<String>, _) = match kind {
            PortKind::Client => {
                let socket = config.unix_socket.iter().map(|it| locate(path, &it.path));
                let socket = socket.map(|it| Path::new(".").join(it).display().to_string());
                (config.main_addresses().map(reachable).chain(socket).collect(), tls.on_all_ports)
            }
            _ => (config.admin.into_iter().map(reachable).collect(), tls.on_admin_port),
        };
        addresses.sort_by_key(|it| Some(it.as_str()) != kind.default_address());
        let is_own = addresses.iter().any(|own| named.is_none_or(|named| named == own));
        let beside = |name| Some(path.with_file_name(name)).filter(|it| File::open(it).is_ok());
        let ca = beside(CA_FILE).or(files.client_ca).or(files.certificate);
        Ok(Self {
            address: addresses.into_iter().next().filter(|_| named.is_none()),
            ca: ca.filter(|_| has_tls),
            login_file: beside(LOGIN_FILE).filter(|_| is_own),
            cluster_key_file: files.cluster_key.filter(|_| is_own),
        })
    }
}

/// The files that a configuration file names.
#[derive(Default)]
struct NodeFiles {
    client_ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    cluster_key: Option<PathBuf>,
}

/// A relative path refers to the node's working directory, which is unknown. The directory of the
/// configuration file is tried first, then the current one.
fn locate(config: &Path, path: impl AsRef<Path>) -> PathBuf {
    let beside = config.parent().unwrap_or(config).join(&path);
    if beside.exists() { beside } else { path.as_ref().into() }
}

/// The address at which this host reaches a listener.
fn reachable(listener: SocketAddr) -> String {
    let ip: IpAddr = match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        _ => return listener.to_string(),
    };
    SocketAddr::new(ip, listener.port()).to_string()
}

fn is_listening(address: &str) -> bool {
    address.parse().is_ok_and(|it| TcpStream::connect_timeout(&it, PROBE_TIMEOUT).is_ok())
}
