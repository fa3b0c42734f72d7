//! Words the refusal of a cluster node that finds the data of a standalone node, an import or a merge.
//!
//! Such data has no versions that other replicas could compare, and is not placed by the ring. Only a new
//! cluster with a leader adopts it. Every other cluster gets it as a client's writes, from a standalone
//! node that serves it.

use std::path::Path;

use ringlane_config::Config;
use ringlane_sys::snapshot_directory::DataLimits;

/// Where that node is to listen.
const PORT: u16 = 11311;

/// The commands that copy the data into the cluster. `flags` make a standalone node load it.
pub(crate) fn remedy(config: &Config, flags: &str, limits: DataLimits) -> String {
    let DataLimits { memory_bytes, item_bytes, databases } = limits;
    let mebibytes = memory_bytes.div_ceil(1 << 20);
    let port = PORT + u16::from(config.port == PORT);
    format!(
        "to distribute it, serve it with `ringlane --port {port} --memory {mebibytes}MiB \
         --max-item-size {item_bytes} --databases {databases}{flags}`, start this node with other, \
         empty directories, and run `ringlane warm --peer 127.0.0.1:{port} --address NODE --strict` with the \
         address of any node of the cluster"
    )
}

/// A space, a flag and its directory, as a shell reads them.
pub(crate) fn flag(name: &str, directory: &Path) -> String {
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.into());
    let text = directory.to_string_lossy();
    match text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it)) {
        true => format!(" {name} {text}"),
        false => format!(" {name} '{}'", text.replace('\'', r"'\''")),
    }
}
