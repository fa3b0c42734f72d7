//! `ringlane snapshot restore`: finds a stopped node's directories, and replaces their data with a backup.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use ringlane_config::Config;
use ringlane_config::cluster::ClusterConfig;
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_snapshot::SnapshotManifest;
use ringlane_sys::log_directory;
use ringlane_sys::restoration::{self, DataDirectories};
use ringlane_sys::snapshot_directory::{self, Generation};

use super::verifying::{count_keys, later_log, log_warning, outdated_warning};
use crate::local_node::PACKAGE_FILE;
use crate::settings::Settings;
use crate::transfer::libraries;
use crate::{CliError, environment, file};

/// The backup, and the node that is to start from it.
#[derive(Debug, Args)]
pub(crate) struct RestoreArguments {
    /// A snapshot, or a directory of snapshots, whose newest is used.
    backup: PathBuf,
    /// The node's configuration file [default: RINGLANE_CONFIG, or /etc/ringlane/ringlane.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's --snapshot-dir
    #[arg(long, value_name = "DIR")]
    snapshot_dir: Option<PathBuf>,
    /// The node's --log-dir
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// The node's --memory-dir
    #[arg(long, value_name = "DIR")]
    memory_dir: Option<PathBuf>,
    /// The node whose backup this must be [default: the node-id of --config, or of the node's snapshots]
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,
    /// Accept the backup of a node that was not up to date with a leader, and lose the writes that it lacks
    #[arg(long)]
    allow_outdated: bool,
}

/// Runs the command, and returns its output.
pub(super) fn restore(arguments: &RestoreArguments) -> Result<String, String> {
    let settings = arguments.settings().map_err(|error| error.0)?;
    let directories = arguments.directories(&settings)?;
    let backup = newest(&arguments.backup)?;
    let manifest = backup.manifest()?;
    if backup.path != arguments.backup && later_log(&backup, &manifest).is_some() {
        return Err(format!(
            "{} also has a write-ahead log, which a restore does not copy: to keep its writes, start \
             and stop a standalone node with a copy of that directory as --log-dir, and restore the \
             copy; to give them up, name {}",
            arguments.backup.display(),
            backup.path.display()
        ));
    }
    let warning = log_warning(&backup);
    let owner = sole_owner(&manifest);
    let node = arguments.node_id.clone().or_else(|| node_id(&settings, &directories.snapshots));
    if let Some(owner) = owner {
        check_owner(&backup, owner, node.as_deref())?;
    }
    let keys = count_keys(&backup)?;
    let outdated = outdated_warning(&backup);
    if let Some(warning) = outdated.as_ref().filter(|_| !arguments.allow_outdated) {
        return Err(format!(
            "{warning}: restore another backup, or give --allow-outdated if none has later writes"
        ));
    }
    let libraries = libraries_beside(&backup)?;
    let restored = restoration::restore(&directories, &backup, libraries.as_deref())?;
    let mut text =
        format!("restored {} as {}: {keys}\n", backup.path.display(), restored.snapshot.display());
    text.extend(restored.sets.iter().map(|it| format!("the old files are in {}\n", it.display())));
    text.extend(
        owner.map(|it| format!("this is the backup of node {it}: each node needs its own\n")),
    );
    text.extend(warning.map(|it| it + "\n"));
    text.extend(outdated.map(|it| format!("warning: {it}\n")));
    Ok(text)
}

/// The node that has written a snapshot, if the other nodes of its cluster may have other keys.
fn sole_owner(manifest: &SnapshotManifest) -> Option<&str> {
    let checkpoint = Checkpoint::decode(&manifest.files[0].summary.recovery_metadata);
    let is_of_store = checkpoint.is_some_and(|it| !it.is_of_groups());
    Some(manifest.origin.node.as_str()).filter(|it| !it.is_empty() && !is_of_store)
}

/// Fails unless the `node` that is to start from a backup is known to be its `owner`.
fn check_owner(backup: &Generation, owner: &str, node: Option<&str>) -> Result<(), String> {
    let path = backup.path.display();
    match node {
        Some(node) if node == owner => Ok(()),
        Some(node) => Err(format!(
            "{path} has the keys of node {owner}, but this is node {node}: restore its own backup, \
             or give --node-id {owner} if it takes the place of that node"
        )),
        None => Err(format!(
            "{path} has the keys of node {owner}, and the id of this node is unknown: each node needs \
             its own backup, so give the id of this node, or of the one that it replaces, as --node-id"
        )),
    }
}

/// The id of the node in its settings, or else in the newest of its `snapshots`.
fn node_id(settings: &Settings, snapshots: &Path) -> Option<String> {
    if settings.has("node-id") {
        let cluster = Some(ClusterConfig::new(([127, 0, 0, 1], 0).into()));
        let mut config = Config { cluster, ..Config::default() };
        settings.store(&mut config);
        return config.cluster.map(|it| it.node_id);
    }
    let newest = snapshot_directory::generations(snapshots).ok()?.pop()?;
    Some(newest.manifest().ok()?.origin.node).filter(|it| !it.is_empty())
}

/// The newest snapshot in or at `path`. The numbers begin again on a node that has lost its disk.
fn newest(path: &Path) -> Result<Generation, String> {
    let mut all = super::find(path)?;
    let last = all.pop().expect("there is at least one");
    let ended = last.manifest()?.ended;
    match all.iter().find(|it| it.manifest().is_ok_and(|it| it.ended > ended)) {
        None => Ok(last),
        Some(later) => Err(format!(
            "{} is newer than {}, although its number is lower: name the snapshot to restore",
            later.path.display(),
            last.path.display()
        )),
    }
}

/// Imports, merges and earlier releases have the function libraries only beside their snapshots.
fn libraries_beside(backup: &Generation) -> Result<Option<Vec<u8>>, String> {
    let has_file = |directory: &&Path| libraries::file(directory).exists();
    let place = backup.path.ancestors().take(2).find(has_file);
    let Some(place) = place.filter(|it| *it != backup.path) else { return Ok(None) };
    libraries::read(place)?;
    let path = libraries::file(place);
    fs::read(&path).map(Some).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

impl RestoreArguments {
    /// Flags take precedence over the `settings`.
    fn directories(&self, settings: &Settings) -> Result<DataDirectories, String> {
        let inputs = settings.inputs();
        let log = self.log_dir.clone().or(inputs.log_dir);
        let snapshots = match (self.snapshot_dir.clone().or(inputs.snapshot_dir), &log) {
            (Some(snapshots), _) => snapshots,
            (None, Some(log)) if has_only_log(log) => {
                let log = log.display();
                return Err(format!("the snapshots are not in {log}: give --snapshot-dir too"));
            }
            (None, Some(log)) => log.clone(),
            (None, None) => {
                return Err("no snapshot directory is set: give the node's --config, or its \
                            --snapshot-dir and --log-dir"
                    .into());
            }
        };
        let memory = self.memory_dir.clone().or(inputs.memory_dir);
        let snapshots = std::path::absolute(snapshots).map_err(|error| error.to_string())?;
        let log = log.map(std::path::absolute).transpose().map_err(|error| error.to_string())?;
        Ok(DataDirectories { snapshots, log, memory })
    }

    /// The directories and the node id in the environment, or else in the configuration file. As with an
    /// address, a command that names a directory reads neither, unless `--config` names a file.
    fn settings(&self) -> Result<Settings, CliError> {
        let is_named = [&self.snapshot_dir, &self.log_dir, &self.memory_dir] != [&None; 3];
        if is_named && self.config.is_none() {
            return Ok(Settings::default());
        }
        let path = self.config.clone();
        let path = path.or_else(|| environment::config_file(&|name| std::env::var_os(name)));
        let path = path.or_else(|| Some(PathBuf::from(PACKAGE_FILE)).filter(|it| it.exists()));
        let of_file = path.as_deref().map(directories_in).transpose()?.unwrap_or_default();
        let is_needed = |name: &str| name.ends_with("_DIR") || name == "RINGLANE_NODE_ID";
        let variables = |name: &str| std::env::var_os(name).filter(|_| is_needed(name));
        Ok(environment::read(&variables, &of_file, &mut Vec::new())?.or(of_file))
    }
}

/// Other settings are not parsed: some name files that only the node may read.
fn directories_in(path: &Path) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    let path = std::path::absolute(path).map_err(|error| CliError(error.to_string()))?;
    file::for_each_setting(&path, |base, setting, text| {
        let directory = base.join(text);
        match setting.name {
            "snapshot-dir" | "log-dir" if directory.is_relative() && !directory.exists() => {
                Err("is not in this working directory: run the command in that of the node".into())
            }
            "snapshot-dir" | "log-dir" | "memory-dir" | "node-id" => {
                settings.set_in(base, setting, text)
            }
            _ => Ok(()),
        }
    })?;
    Ok(settings)
}

/// Whether a node has kept its log in a directory, and its snapshots in another.
fn has_only_log(directory: &Path) -> bool {
    directory.join(log_directory::LOCK).exists()
        && !directory.join(snapshot_directory::LOCK).exists()
}
