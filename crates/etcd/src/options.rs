//! The options for reaching etcd, and the files that they name.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringlane_sys::secret_file::{self, Stamp};
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use ureq::http::Uri;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use zeroize::Zeroizing;

use crate::Error;

/// The default of `--etcd-prefix`.
pub const DEFAULT_PREFIX: &str = "/cache";
/// Longest PEM or login file in bytes.
const FILE_BYTES_MAX: usize = 4 << 20;
/// Most endpoints. A request may wait for each in turn.
const ENDPOINTS_MAX: usize = 16;

/// How to reach etcd. A program adds these flags with `#[command(flatten)]`.
#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
#[group(id = "etcd_options")]
pub struct Options {
    /// Comma-separated client URLs of etcd, such as `http://10.0.0.9:2379`
    #[arg(id = "etcd", long = "etcd", value_name = "URL", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Prefix of all keys in etcd, different for each cluster
    #[arg(id = "etcd_prefix", long = "etcd-prefix", value_name = "PATH", requires = "etcd")]
    #[arg(default_value = DEFAULT_PREFIX)]
    pub prefix: String,
    /// PEM file with the CAs that sign etcd's certificates; required for https
    #[arg(id = "etcd_ca", long = "etcd-ca", value_name = "FILE", requires = "etcd")]
    pub ca: Option<PathBuf>,
    /// PEM file with a client certificate for etcd
    #[arg(id = "etcd_cert", long = "etcd-cert", value_name = "FILE", requires = "etcd")]
    pub cert: Option<PathBuf>,
    /// PEM file with its private key [default: the certificate's file]
    #[arg(id = "etcd_key", long = "etcd-key", value_name = "FILE", requires = "etcd")]
    pub key: Option<PathBuf>,
    /// File with a line USER:PASSWORD for etcd
    #[arg(id = "etcd_login_file", long = "etcd-login-file", value_name = "FILE")]
    #[arg(requires = "etcd")]
    pub login_file: Option<PathBuf>,
}

/// A user's name and password.
pub(crate) struct Login {
    pub name: String,
    pub password: Zeroizing<String>,
}

impl Options {
    /// These endpoints with the default prefix, without TLS or a login.
    pub fn new(endpoints: Vec<String>) -> Self {
        let prefix = DEFAULT_PREFIX.into();
        Self { endpoints, prefix, ca: None, cert: None, key: None, login_file: None }
    }

    /// Validates the endpoints, and returns them without a trailing slash.
    pub(crate) fn urls(&self) -> Result<Vec<String>, Error> {
        if !(1..=ENDPOINTS_MAX).contains(&self.endpoints.len()) {
            return refuse(format!("--etcd takes 1 to {ENDPOINTS_MAX} URLs"));
        } else if self.prefix.contains(char::is_control) {
            return refuse("--etcd-prefix contains a control character: use a path like /cache");
        } else if self.cert.is_some() && self.ca.is_none() {
            return refuse("--etcd-cert needs TLS: give --etcd-ca FILE and https URLs");
        } else if self.key.is_some() && self.cert.is_none() {
            return refuse("--etcd-key needs its certificate: give --etcd-cert FILE");
        }
        // Checked first, because a password may contain the comma that separates the URLs.
        if self.endpoints.iter().any(|url| url.contains('@')) {
            return refuse("--etcd takes no login in a URL: give --etcd-login-file FILE");
        }
        self.endpoints.iter().map(|url| self.url(url.trim().trim_end_matches('/'))).collect()
    }

    fn url(&self, text: &str) -> Result<String, Error> {
        let is_bare = |uri: &Uri| uri.path_and_query().is_none_or(|rest| rest == "/");
        let has_address = |uri: &Uri| {
            let (host, all) = (uri.host().unwrap_or(""), uri.authority().map(|it| it.as_str()));
            !host.is_empty() && (uri.port_u16().is_some() || all == Some(host))
        };
        let uri = text.parse::<Uri>().ok().filter(is_bare).filter(has_address);
        match (uri.as_ref().and_then(Uri::scheme_str), &self.ca) {
            (Some("http"), None) | (Some("https"), Some(_)) => Ok(text.into()),
            (Some("https"), None) => refuse(format!("--etcd {text} needs --etcd-ca FILE")),
            (Some("http"), Some(_)) => {
                refuse(format!("--etcd {text} is not encrypted: use https, or omit --etcd-ca"))
            }
            _ => {
                refuse(format!("--etcd {text:?} is not a URL: use http://HOST:PORT or https://..."))
            }
        }
    }

    /// Changes when a TLS file does.
    pub(crate) fn tls_stamps(&self) -> [Option<Stamp>; 3] {
        [&self.ca, &self.cert, &self.key].map(|path| secret_file::stamp(path.as_ref()?))
    }

    /// Reads the TLS files.
    pub(crate) fn tls(&self) -> Result<TlsConfig, Error> {
        let config = TlsConfig::builder();
        let config = config.unversioned_rustls_crypto_provider(Arc::new(default_provider()));
        let Some(path) = &self.ca else { return Ok(config.build()) };
        let authorities = certificates("--etcd-ca", path)?;
        if RootCertStore::empty().add_parsable_certificates(authorities.clone()).1 > 0 {
            return Err(unusable("--etcd-ca", path, "holds a malformed certificate: remove it"));
        }
        let config = config.root_certs(RootCerts::new_with_certs(&converted(&authorities)));
        let own = self.cert.as_deref().map(|path| self.client_certificate(path)).transpose()?;
        Ok(config.client_cert(own).build())
    }

    fn client_certificate(&self, path: &Path) -> Result<ClientCert, Error> {
        let chain = certificates("--etcd-cert", path)?;
        let key_path = self.key.as_deref().unwrap_or(path);
        let about_key = |why: &str| unusable("--etcd-key", key_path, why);
        let pem = text(secret_file::read(key_path, FILE_BYTES_MAX)).map_err(|it| about_key(&it))?;
        let (Ok(checked), Ok(key)) =
            (PrivateKeyDer::from_pem_slice(&pem), PrivateKey::from_pem(&pem))
        else {
            return Err(about_key("holds no private key: give a PEM file without a passphrase"));
        };
        // ureq would panic on a key that does not fit.
        match CertifiedKey::from_der(chain.clone(), checked, &default_provider()) {
            Ok(_) => Ok(ClientCert::new_with_certs(&converted(&chain), key)),
            Err(error) => Err(about_key(&format!("does not fit {}: {error}", path.display()))),
        }
    }

    /// Reads the login, if there is one.
    pub(crate) fn login(&self) -> Result<Option<Login>, Error> {
        let Some(path) = &self.login_file else { return Ok(None) };
        let about_file = |why: &str| unusable("--etcd-login-file", path, why);
        let bytes = text(secret_file::read(path, FILE_BYTES_MAX)).map_err(|it| about_file(&it))?;
        let line = std::str::from_utf8(&bytes).ok().and_then(|text| text.lines().next());
        match line.and_then(|line| line.split_once(':')) {
            Some((name, password)) if !name.is_empty() => {
                Ok(Some(Login { name: name.into(), password: Zeroizing::new(password.into()) }))
            }
            _ => Err(about_file("does not begin with a line USER:PASSWORD")),
        }
    }
}

fn text(contents: Result<Zeroizing<Vec<u8>>, String>) -> Result<Zeroizing<Vec<u8>>, String> {
    match contents? {
        bytes if bytes.len() > FILE_BYTES_MAX => Err("is longer than 4 MiB".into()),
        bytes => secret_file::as_text(&bytes),
    }
}

fn certificates(flag: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = text(secret_file::read_public(path, FILE_BYTES_MAX));
    let pem = pem.map_err(|why| unusable(flag, path, &why))?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(all) if !all.is_empty() => Ok(all),
        _ => Err(unusable(flag, path, "holds no complete certificate: give a PEM file")),
    }
}

fn converted(certificates: &[CertificateDer<'_>]) -> Vec<Certificate<'static>> {
    certificates.iter().map(|der| Certificate::from_der(der).to_owned()).collect()
}

fn unusable(flag: &str, path: &Path, why: &str) -> Error {
    Error::Options(format!("{flag} {} {why}", path.display()))
}

fn refuse<T>(sentence: impl Into<String>) -> Result<T, Error> {
    Err(Error::Options(sentence.into()))
}
