//! TLS settings: which ports are encrypted, their certificates, and client authentication.

use std::path::PathBuf;

/// The TLS settings of a node. The files are read at startup and whenever they change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// An additional port that serves all protocols over TLS.
    pub port: Option<u16>,
    /// Whether all other TCP ports for clients require TLS, too.
    pub on_all_ports: bool,
    /// Whether the admin port requires it.
    pub on_admin_port: bool,
    /// At least one. A client gets the first that is valid for the name it asks for, or else the first.
    pub certificates: Vec<CertificateFiles>,
    /// How certificates of clients are verified; `None` if none is asked for.
    pub client_auth: Option<ClientAuth>,
    /// The accepted versions of the protocol.
    pub versions: TlsVersions,
    /// File with a secret for session tickets, so that they outlive the process and are valid at all nodes
    /// that share it.
    pub ticket_key: Option<PathBuf>,
}

/// A certificate of the node, in PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by those of intermediate authorities.
    pub chain: PathBuf,
    /// Its private key; may be the same file.
    pub key: PathBuf,
}

/// Mutual TLS: how clients are authenticated by their certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAuth {
    /// PEM file with the authorities that issue them.
    pub authorities: PathBuf,
    /// PEM file with the authorities' revocation lists.
    pub revocations: Option<PathBuf>,
    /// Whether a client without a certificate is refused. One with an invalid certificate always is.
    pub is_required: bool,
    /// The field that names the user whom a certificate logs in, without a password.
    pub user: Option<UserField>,
}

/// Where a certificate names a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserField {
    /// The common name of its subject.
    CommonName,
    /// A DNS name or email address among its subject alternative names.
    AlternativeName,
}

/// Accepted versions of TLS. Older ones are deprecated by RFC 8996.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersions {
    /// 1.2 and 1.3.
    #[default]
    Both,
    /// 1.2.
    Only12,
    /// 1.3.
    Only13,
}

impl TlsConfig {
    /// Whether only holders of a certificate get in, at whichever TCP port for clients.
    pub fn authenticates_everybody(&self) -> bool {
        self.on_all_ports && self.client_auth.as_ref().is_some_and(|auth| auth.is_required)
    }

    /// The same for the admin port.
    pub fn authenticates_operators(&self) -> bool {
        self.on_admin_port && self.client_auth.as_ref().is_some_and(|auth| auth.is_required)
    }

    /// All files that these settings name.
    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.certificates.iter().flat_map(|files| [&files.chain, &files.key]);
        let authorities = self.client_auth.iter().map(|auth| &auth.authorities);
        let revocations = self.client_auth.iter().flat_map(|auth| &auth.revocations);
        own.chain(authorities).chain(revocations).chain(&self.ticket_key)
    }
}
