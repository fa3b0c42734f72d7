//! Holds the settings that have no field of their own in `Config`, such as `--listen` and `--port`.
//! The `cli` crate combines them with each other and with the host's properties to build a
//! `Config`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ringlane_types::users::Users;

use crate::AuthFile;
use crate::tls::UserField;

/// The given values of these settings. The command line combines them with each other and with
/// the facts of the host.
#[derive(Default)]
#[expect(missing_docs, reason = "each field is the setting of the same name")]
pub struct SettingInputs {
    pub listen: Option<Vec<ListenArgument>>,
    pub port: Option<u16>,
    pub unix_socket: Option<PathBuf>,
    pub unix_mode: Option<u32>,
    pub cores: Option<u32>,
    pub cpus: Option<Vec<usize>>,
    pub disable_evictions: bool,
    pub auth_file: Option<AuthFile>,
    pub requirepass: Option<OnlyPassword>,
    pub allow_anonymous: bool,
    pub tls_cert: Vec<PathBuf>,
    pub tls_key: Option<Vec<PathBuf>>,
    pub tls_ca: Option<PathBuf>,
    pub tls_crl: Option<PathBuf>,
    pub tls_client_auth: Option<ClientAuthMode>,
    pub tls_user: Option<UserField>,
    pub snapshot_dir: Option<PathBuf>,
    pub log_dir: Option<PathBuf>,
    pub memory_dir: Option<PathBuf>,
    pub memory_fd_store: bool,
    pub cluster_listen: Option<SocketAddr>,
    pub replicas: Option<u32>,
    pub write_quorum: Option<u32>,
    pub read_quorum: Option<u32>,
    pub stand_ins: bool,
    pub announce_host: Option<String>,
    pub strict_health: bool,
    pub restart_wait: Option<std::time::Duration>,
    pub verbose: u8,
}

/// An address to listen on, optionally with a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenArgument {
    /// The address.
    pub ip: IpAddr,
    /// Its port, if one was given.
    pub port: Option<u16>,
}

/// Whether clients present certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuthMode {
    /// The server asks for none.
    None,
    /// Clients may present one.
    Optional,
    /// Clients must present one.
    Required,
}

/// The user `default` with the hash of its password, or `None` if the password is unusable. The
/// parser accepts any text, because its error message would repeat the password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyPassword(pub Option<Users>);
