//! Reads the cluster key, the secret that all nodes share, from its file (`--cluster-key-file`).

use std::path::Path;
use std::str::FromStr;

use ringlane_cluster::keys::AuthKey;
use ringlane_sys::secret_file;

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
