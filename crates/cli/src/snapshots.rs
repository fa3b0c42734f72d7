//! The `ringlane snapshot` subcommands, all of which except `save` work on files without a running
//! node.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use ringlane_snapshot::{SnapshotManifest, SnapshotOrigin};
use ringlane_sys::snapshot_directory::{self as directory, Generation};
use ringlane_types::ValueType;
use ringlane_types::time::{Deadline, Instant};

use super::CliError;
use super::client::NodeClient;
use super::node_commands::NodeArguments;
use super::transfer::{SourceArguments, importing};

pub(crate) mod exporting;
mod merging;
mod restoring;
mod sources;
mod verifying;

/// What can be done with snapshots.
#[derive(Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Take a snapshot on a running node, and wait until it is on disk.
    Save(NodeArguments),
    /// Replace the data of a stopped node with a backup, and set its old files aside.
    Restore(restoring::RestoreArguments),
    /// Merge several snapshots into one; the newest version of each key wins.
    Merge {
        /// The destination: the --snapshot-dir of a stopped node.
        directory: PathBuf,
        /// Snapshots, or snapshot directories, whose newest snapshot is used.
        #[arg(required = true)]
        sources: Vec<PathBuf>,
    },
    /// Create a snapshot from an RDB file, or from a running Redis or memcached.
    Import {
        /// The destination: the --snapshot-dir of a stopped node.
        directory: PathBuf,
        #[command(flatten)]
        source: Box<SourceArguments>,
    },
    /// Write the items and functions of snapshots as an RDB file for Redis or Valkey.
    Export {
        /// Snapshots, or snapshot directories, whose newest snapshot is used; one for each node.
        #[arg(required = true)]
        sources: Vec<PathBuf>,
        /// The file to write
        #[arg(long, value_name = "FILE")]
        rdb: PathBuf,
        /// The server that is to load the file
        #[arg(long, value_name = "SERVER", default_value = "redis-7.0")]
        format: exporting::RdbFormat,
        /// Replace an existing file even if it is not an earlier export
        #[arg(long)]
        force: bool,
        /// Exit with 1 if any data is left out
        #[arg(long)]
        strict: bool,
    },
    /// Read an RDB file in full; exit code 1 if it cannot be imported.
    #[command(hide = true)]
    TryRdb {
        /// The file.
        file: PathBuf,
    },
    /// List snapshots from their manifests, oldest first.
    Ls {
        /// A node's --snapshot-dir, or one snapshot in it.
        directory: PathBuf,
    },
    /// Read snapshots in full, and count their keys; exit code 1 if one is corrupt or may lack keys.
    Verify {
        /// A node's --snapshot-dir, or one snapshot in it.
        directory: PathBuf,
    },
    /// Read the newest snapshot, and count its records by database and type.
    Inspect {
        /// A node's --snapshot-dir, or one snapshot in it.
        directory: PathBuf,
    },
}

/// What a command prints.
pub(super) fn run(mut command: SnapshotCommand) -> Result<String, CliError> {
    if let SnapshotCommand::Save(node) = &mut command {
        node.complete()?;
    }
    match &command {
        SnapshotCommand::Save(node) => {
            NodeClient::save(node.port())?;
            Ok(if node.wants_json() { "{\"saved\":true}\n" } else { "saved\n" }.into())
        }
        SnapshotCommand::Restore(arguments) => restoring::restore(arguments),
        SnapshotCommand::Merge { directory, sources } => {
            newest(sources).and_then(|sources| merging::merge(directory, sources))
        }
        SnapshotCommand::Export { sources, rdb, format, force, strict } => newest(sources)
            .and_then(|sources| exporting::export(rdb, *format, *force, sources))
            .and_then(|(tally, report)| tally.conclude(report, *strict)),
        SnapshotCommand::Import { directory, source } => importing::import(directory, source),
        SnapshotCommand::TryRdb { file } => {
            super::transfer::rdb::check(file).map(|()| String::new())
        }
        SnapshotCommand::Ls { directory } => {
            find(directory).map(|all| all.iter().map(list).collect())
        }
        SnapshotCommand::Verify { directory } => {
            find(directory).and_then(|all| verifying::verify(&all))
        }
        SnapshotCommand::Inspect { directory } => {
            find(directory).and_then(|all| inspect(&all[all.len() - 1]))
        }
    }
    .map_err(CliError)
}

/// The snapshots in or at `path`: at least one.
fn find(path: &Path) -> Result<Vec<Generation>, String> {
    let mut found = directory::generations(path)?;
    if found.is_empty() {
        found.extend(Generation::at(path.to_owned()));
    }
    if found.is_empty() {
        return Err(format!(
            "there is no snapshot in {}: give a node's --snapshot-dir",
            path.display()
        ));
    }
    Ok(found)
}

/// The newest snapshot in or at each path.
fn newest(paths: &[PathBuf]) -> Result<Vec<Generation>, String> {
    paths.iter().map(|path| find(path).map(|mut all| all.remove(all.len() - 1))).collect()
}

fn list(generation: &Generation) -> String {
    generation.manifest().map_or_else(|fault| fault + "\n", |manifest| line(generation, &manifest))
}

fn line(generation: &Generation, manifest: &SnapshotManifest) -> String {
    format!(
        "{}  {}  {} items  {} bytes  {}\n",
        generation.path.display(),
        date(manifest.ended),
        manifest.total(|file| file.summary.items),
        manifest.total(|file| file.bytes),
        match (manifest.origin == SnapshotOrigin::default(), manifest.is_final) {
            (true, _) => "imported or merged",
            (_, true) => "at shutdown",
            (_, false) => "while serving",
        },
    )
}

fn date(time: Instant) -> String {
    let time = jiff::Timestamp::from_second(time.as_secs() as i64);
    time.map_or_else(|_| "at an impossible time".into(), |time| time.to_string())
}

fn inspect(generation: &Generation) -> Result<String, String> {
    let manifest = generation.manifest()?;
    let (mut kinds, mut deletions, mut void) = (BTreeMap::new(), 0, 0);
    for (core, file) in manifest.files.iter().enumerate() {
        generation.read(
            &manifest,
            core,
            |_| true,
            |number, record| {
                let stored = record.key.database.index();
                match record.item {
                    _ if number < file.summary.flushed[stored] => void += 1,
                    None => deletions += 1,
                    // A cluster's tombstone.
                    Some(item) if item.deadline == Deadline::PAST => {}
                    Some(item) => {
                        let kind = (
                            manifest.files[0].summary.shown[stored].number(),
                            item.value_type as u8,
                        );
                        let [items, expiring, bytes] = kinds.entry(kind).or_insert([0; 3]);
                        *items += usize::from(item.is_last);
                        *expiring += usize::from(item.is_last && !item.deadline.is_never());
                        *bytes += record.content.len();
                    }
                }
            },
        )?;
    }
    let mut text = line(generation, &manifest);
    let (release, begun, cores) = (&manifest.release, date(manifest.begun), manifest.files.len());
    let _ = writeln!(
        text,
        "format {}, by ringlane {release} running since {}",
        manifest.format,
        date(manifest.boot)
    );
    let _ = writeln!(
        text,
        "begun {begun}; cores: {cores}; memory in use: {} bytes",
        manifest.total(|file| file.summary.memory_bytes)
    );
    let SnapshotOrigin { node, ring, hash_seed } = &manifest.origin;
    let node = match node.as_str() {
        "" => "no cluster".into(),
        _ => format!("node {} in ring {ring}", ringlane_config::values::printable(node)),
    };
    let _ = writeln!(text, "{node}; hash seed {hash_seed:016x}");
    let _ = writeln!(text, "while it was taken: {deletions} deletions, {void} records flushed");
    let _ = writeln!(text, "database  type         items    with a TTL  bytes of values");
    for ((database, kind), [items, expiring, bytes]) in kinds {
        let name = ValueType::from_bits(kind).name();
        let _ = writeln!(text, "{database:>8}  {name:<6}{items:>12}{expiring:>14}{bytes:>17}");
    }
    Ok(text)
}
