//! The settings for reaching etcd.

use std::path::PathBuf;

/// How a node reaches etcd. The client validates these settings when it reads their files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// The client URLs; empty if the node does not use etcd.
    pub endpoints: Vec<String>,
    /// The prefix of all keys.
    pub prefix: String,
    /// The CAs that sign etcd's certificates.
    pub ca: Option<PathBuf>,
    /// The node's client certificate.
    pub cert: Option<PathBuf>,
    /// The private key, unless it is in the certificate's file.
    pub key: Option<PathBuf>,
    /// The file with the node's login.
    pub login_file: Option<PathBuf>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        let (endpoints, prefix) = (Vec::new(), "/cache".into());
        Self { endpoints, prefix, ca: None, cert: None, key: None, login_file: None }
    }
}
