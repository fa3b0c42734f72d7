//! Detects that the memory file of a warm restart is stale, through marker files in the snapshot
//! and log directories.
//!
//! Every server process writes a *mark* that identifies it there, even with warm restarts disabled.
//! So the next process can detect that another process has served since the memory file was last
//! used.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ringlane_config::Config;
use ringlane_snapshot::RunMark;

/// Reads the marks that earlier processes left in the directories that this process has locked.
pub(super) fn read(config: &Config) -> Vec<RunMark> {
    files(config).filter_map(|file| RunMark::decode(&fs::read(file).ok()?)).collect()
}

/// Whether the process `mark` stopped with a final snapshot, at which the log (if any) ends.
pub(super) fn is_all_saved_by(config: &Config, mark: RunMark) -> bool {
    files(config).last().is_some_and(|file| says_saved(&file, mark))
}

/// Whether the process `mark` stopped with a final snapshot, with or without a log.
pub(super) fn has_final_snapshot(config: &Config, mark: RunMark) -> bool {
    files(config).next().is_some_and(|file| says_saved(&file, mark))
}

fn says_saved(file: &Path, mark: RunMark) -> bool {
    fs::read(file).is_ok_and(|it| it == encode(mark, true))
}

/// Writes the marks: at startup, and again once the process `has_saved_all`. No sync is needed,
/// because a crash that loses the marks also loses the memory.
pub(super) fn write(config: &Config, mark: RunMark, has_saved_all: bool) {
    let bytes = encode(mark, has_saved_all);
    for file in files(config) {
        let opened = OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(&file);
        if let Err(error) = opened.and_then(|mut it| it.write_all(&bytes)) {
            log::warn!(kind = "start"; "cannot write to {} ({error}): remove any warm-restart memory left by an earlier process", file.display());
        }
    }
}

fn encode(mark: RunMark, has_saved_all: bool) -> Vec<u8> {
    [&mark.encode()[..], &[has_saved_all.into()]].concat()
}

fn files(config: &Config) -> impl Iterator<Item = PathBuf> {
    config.snapshots.iter().map(|it| it.directory.join("lock")).chain(log_file(config))
}

fn log_file(config: &Config) -> Option<PathBuf> {
    config.journal.as_ref().map(|it| it.directory.join("log-lock"))
}
