//! Turns a node's etcd settings into a client.

use ringlane_config::ClusterConfig;
use ringlane_config::etcd::EtcdConfig;
use ringlane_etcd::{Client, Options};

/// Returns a client if the node uses etcd. Its files are read, but nothing is sent.
///
/// # Errors
/// A sentence that names the unusable setting and the fix.
pub fn client(cluster: &ClusterConfig) -> Result<Option<Client>, String> {
    let EtcdConfig { endpoints, prefix, ca, cert, key, login_file } = cluster.etcd.clone();
    if cluster.etcd == EtcdConfig::default() {
        return Ok(None);
    } else if endpoints.is_empty() {
        return Err("the etcd settings have no effect without --etcd URL".into());
    }
    let options = Options { endpoints, prefix, ca, cert, key, login_file };
    Client::new(&options).map(Some).map_err(|error| error.to_string())
}
