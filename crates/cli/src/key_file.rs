//! Reads the cluster key, the secret that all nodes share, from its file (`--cluster-key-file`).

use std::path::Path;
use std::str::FromStr;

use ringlane_cluster_types::keys::AuthKey;
use ringlane_sys::secret_file;

/// The longest key file that a node accepts.
const KEY_BYTES_MAX: usize = 65_536;

/// The key in a file, read during parsing so that an error names the flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFile {
    /// The key.
    pub key: AuthKey,
}

impl FromStr for KeyFile {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self { key: read_key(Path::new(text))? })
    }
}

/// Reads the key in a file.
pub fn read_key(path: &Path) -> Result<AuthKey, String> {
    Ok(AuthKey::from_file_contents(&secret_file::read_key(path)?))
}

/// Reads the key in a node's own file. Its owner and mode are for the node to judge: root would
/// reject a file that it shares with the node's group.
pub fn read_key_of_node(path: &Path) -> Result<AuthKey, String> {
    let contents = secret_file::read_public(path, KEY_BYTES_MAX)?;
    Ok(AuthKey::from_file_contents(contents.trim_ascii()))
}
