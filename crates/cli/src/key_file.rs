//! The file with the cluster's key (`--cluster-key-file`).

use std::path::{Path, PathBuf};
use std::str::FromStr;

use ringlane_cluster::keys::AuthKey;
use ringlane_sys::secret_file;

/// The key in a file, read during parsing so that an error names the setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFile {
    /// The file.
    pub path: PathBuf,
    /// Its key.
    pub key: AuthKey,
}

impl FromStr for KeyFile {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let secret = secret_file::read_key(Path::new(text))?;
        Ok(Self { path: text.into(), key: AuthKey::from_file_contents(&secret) })
    }
}
