//! Lets a test make the disk under a real node's write-ahead log slow, full or failing. See
//! `steered_disk.c`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory by which it is steered.
pub struct SteeredDisk(pub PathBuf);

impl SteeredDisk {
    /// A sound one, in a directory that is created.
    pub fn new(directory: PathBuf) -> Self {
        fs::create_dir_all(&directory).expect("it is ours");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/steered_disk.c");
        let mut compiler = Command::new("cc");
        compiler
            .args(["-Wall", "-shared", "-fPIC", "-o"])
            .arg(directory.join("disk.so"))
            .arg(source);
        assert!(compiler.status().expect("Rust needs it to link").success());
        Self(directory)
    }

    /// The directory for `--log-dir`.
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// The command that runs a node on it.
    pub fn prefix(&self) -> [String; 3] {
        let here = self.0.display();
        ["env".into(), format!("LD_PRELOAD={here}/disk.so"), format!("STEERED_DISK={here}")]
    }

    /// Begins or ends a fault.
    pub fn steer(&self, fault: &str, is_on: bool) {
        let path = self.0.join(fault);
        if is_on { fs::write(path, "") } else { fs::remove_file(path) }.expect("it is writable");
    }

    /// The names of the segments, the oldest first.
    pub fn segments(&self) -> Vec<String> {
        let names = fs::read_dir(self.data()).expect("it was created").flatten();
        let mut names: Vec<_> =
            names.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| name.starts_with("log-0"));
        names.sort();
        names
    }

    /// Bytes of a segment that are synced.
    pub fn synced(&self, segment: &str) -> u64 {
        fs::metadata(self.0.join(format!("synced-{segment}"))).map_or(0, |note| note.len())
    }

    /// Takes from the log of a node that is gone what was not synced.
    pub fn lose_unsynced(&self) {
        for name in self.segments() {
            let segment = fs::OpenOptions::new().write(true).open(self.data().join(&name));
            segment.and_then(|it| it.set_len(self.synced(&name))).expect("it is writable");
        }
    }
}
