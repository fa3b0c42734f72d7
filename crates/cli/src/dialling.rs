//! Opens plain or TLS connections to a running node.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use clap::Args;
use ringlane_config::tls::CertificateFiles;
use ringlane_sys::secret_file;
use ringlane_tls::pem_files;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use zeroize::Zeroizing;

use super::CliError;
use super::local_node::{LocalNode, PortKind};

/// The reply timeout; a healthy node replies within milliseconds.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// Longest file with a login in bytes.
const LOGIN_BYTES_MAX: usize = 2048;

/// A connection.
pub(super) trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// `USER:PASSWORD`.
#[derive(Clone)]
pub(super) struct Login(pub(super) Zeroizing<Vec<u8>>);

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Login")
    }
}

/// What connecting takes besides an address.
#[derive(Args, Debug)]
pub(super) struct Dialling {
    /// The node's configuration file, which supplies its address, TLS and login [default without an
    /// address: $RINGLANE_CONFIG, or /etc/ringlane/ringlane.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Use TLS, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// PEM file with a client certificate, if the node requires one
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// PEM file with its private key [default: the certificate's file]
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// File with a line USER:PASSWORD, if the node requires a login
    #[arg(long, value_name = "FILE")]
    login_file: Option<PathBuf>,
    /// The login beside the configuration file.
    #[arg(skip)]
    node_login_file: Option<PathBuf>,
    /// The login in a URL.
    #[arg(skip)]
    url_login: Option<Login>,
}

impl Dialling {
    /// With the files that other flags have named.
    pub(super) fn of(
        tls_ca: Option<PathBuf>,
        tls_cert: Option<PathBuf>,
        tls_key: Option<PathBuf>,
        login_file: Option<PathBuf>,
    ) -> Self {
        Self {
            config: None,
            tls_ca,
            tls_cert,
            tls_key,
            login_file,
            node_login_file: None,
            url_login: None,
        }
    }

    /// With the login of a URL, if that has one.
    pub(super) fn with_login(self, url_login: Option<Login>) -> Self {
        Self { url_login, ..self }
    }

    /// Takes what the flags omit, including the `address`, from the node's configuration file.
    /// Returns the file of the cluster key, if that is known.
    pub(super) fn complete(
        &mut self,
        kind: PortKind,
        address: &mut Option<String>,
    ) -> Result<Option<PathBuf>, CliError> {
        let node = LocalNode::find(self.config.as_deref(), kind, address.as_deref())?;
        *address = address.take().or(node.address);
        self.tls_ca = self.tls_ca.take().or(node.ca);
        self.node_login_file = node.login_file;
        if self.tls_cert.is_some() && self.tls_ca.is_none() {
            return Err(CliError("--tls-cert needs TLS: give --tls-ca FILE".into()));
        }
        Ok(node.cluster_key_file)
    }

    /// The same for a command that asks the `admin` port if one is named, and otherwise a client port.
    pub(super) fn complete_either(
        &mut self,
        address: &mut Option<String>,
        admin: &mut Option<String>,
    ) -> Result<(), CliError> {
        match admin {
            Some(_) => self.complete(PortKind::Admin, admin),
            None => self.complete(PortKind::Client, address),
        }
        .map(drop)
    }

    /// Whether `error` may mean that the server misses or rejects the client's certificate. In TLS 1.3
    /// its alert follows the handshake, and a write can fail before the alert is read.
    pub(super) fn may_lack_certificate(&self, error: &io::Error) -> bool {
        let is_cut = matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        self.tls_ca.is_some() && (is_cut || error.to_string().contains("received fatal alert"))
    }

    /// `USER:PASSWORD`, if a login was given.
    pub(super) fn login(&self) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
        let (name, path) = match (&self.login_file, &self.node_login_file) {
            (Some(path), _) => ("--login-file", path),
            (None, Some(path)) => ("the login file", path),
            (None, None) => return Ok(self.url_login.clone().map(|it| it.0)),
        };
        // root may use the private login of the node's user.
        let is_private = || path.metadata().is_ok_and(|it| it.mode() & 0o077 == 0);
        let login = match self.login_file.is_none() && is_private() {
            true => secret_file::read_public(path, LOGIN_BYTES_MAX),
            false => secret_file::read(path, LOGIN_BYTES_MAX),
        };
        let unusable = |why| io::Error::other(format!("{name} {} {why}", path.display()));
        let login = login.map_err(unusable)?;
        let line = login.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        Ok(Some(line.to_vec().into()))
    }

    /// What logs in at an admin port, if a login was given.
    pub(super) fn authorization(&self) -> io::Result<Option<String>> {
        Ok(self.login()?.map(|login| format!("Basic {}", Base64::encode_string(&login))))
    }

    /// Connects to `HOST:PORT`, or to a unix socket, which is never encrypted. With TLS the node's certificate must
    /// be valid for that host. `patience` is for each read.
    pub(super) fn connect(&self, address: &str, patience: Duration) -> io::Result<Box<dyn Stream>> {
        if address.starts_with(['/', '.']) {
            let socket = UnixStream::connect(address)?;
            socket.set_read_timeout(Some(patience))?;
            socket.set_write_timeout(Some(PATIENCE))?;
            return Ok(Box::new(socket));
        }
        // `localhost` is often ::1 first, where a node does not listen by default.
        let mut socket = Err(io::Error::other("the name has no address"));
        for target in address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&target, PATIENCE));
        }
        let mut socket = socket?;
        socket.set_read_timeout(Some(patience))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        socket.set_nodelay(true)?;
        let Some(authorities) = &self.tls_ca else { return Ok(Box::new(socket)) };
        let config = self.tls_config(authorities).map_err(io::Error::other)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let tls = ClientConnection::new(Arc::new(config), name.map_err(io::Error::other)?);
        let mut tls = tls.map_err(io::Error::other)?;
        let failed = |error| io::Error::other(format!("the TLS handshake failed: {error}"));
        tls.complete_io(&mut socket).map_err(failed)?;
        Ok(Box::new(StreamOwned::new(tls, socket)))
    }

    fn tls_config(&self, authorities: &Path) -> Result<ClientConfig, String> {
        let authorities = pem_files::authorities(authorities)?;
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for them")
            .with_root_certificates(authorities);
        let Some(chain) = self.tls_cert.clone() else { return Ok(config.with_no_client_auth()) };
        let key = self.tls_key.clone().unwrap_or_else(|| chain.clone());
        let own = pem_files::certified_key(&CertificateFiles { chain, key })?;
        Ok(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))))
    }
}
