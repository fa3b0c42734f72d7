//! Reads and writes one release's directory in `tests/data/compat`: the test inputs, the files that
//! the release wrote, and its recorded behaviour ("facts"), which later releases must keep.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ringlane_harness::repository;

/// Statements about a server, one line each. A later release may add facts but must keep all.
pub type Facts = BTreeSet<String>;

/// Longer files are committed as LZ4 blocks, with this suffix. Most of a memory file is zeroes.
const PLAIN_BYTES_MAX: usize = 16 << 10;
const PACKED: &str = ".packed";

/// The commits of the releases 0.1.0, 0.2.0 and 0.3.0.
pub const RELEASED: [&str; 3] = ["180dc55", "28ad6141", "b0aa4f13"];

pub struct Release {
    pub name: String,
    directory: PathBuf,
}

impl Release {
    pub fn named(name: &str) -> Self {
        Self { name: name.into(), directory: repository().join("tests/data/compat").join(name) }
    }

    /// The release whose records the ignored tests write, from its `input` directory.
    pub fn to_record() -> Option<Self> {
        std::env::var("RINGLANE_RECORD").ok().map(|name| Self::named(&name))
    }

    /// All builds, apart from those of which only some stored data is recorded.
    pub fn all() -> Vec<Self> {
        let mut directories = entries(&repository().join("tests/data/compat"));
        directories.retain(|path| path.join("interfaces").is_dir());
        let all: Vec<_> = directories.iter().map(|path| Self::named(file_name(path))).collect();
        assert!(RELEASED.iter().all(|name| all.iter().any(|release| release.name == *name)));
        all
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn text(&self, name: &str) -> String {
        let path = self.path(name);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// The lines of a file in `input`, without comments.
    pub fn input(&self, name: &str) -> Vec<String> {
        let text = self.text(&format!("input/{name}"));
        text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).map(Into::into).collect()
    }

    pub fn facts(&self, name: &str) -> Facts {
        let facts: Facts = self.text(name).lines().map(Into::into).collect();
        assert!(!facts.is_empty(), "{}/{name} is empty", self.name);
        facts
    }

    pub fn write_facts(&self, name: &str, facts: &Facts) {
        let text: String = facts.iter().flat_map(|fact| [fact, "\n"]).collect();
        write_new(&self.path(name), text.as_bytes());
    }

    /// Fails with every fact of the file `name` that is not among `current`.
    #[track_caller]
    pub fn assert_kept(&self, name: &str, current: &Facts) {
        assert_subset(&format!("{}/{name}", self.name), &self.facts(name), current);
    }

    /// Stores the files below `source` as the fixture `name`.
    pub fn pack(&self, name: &str, source: &Path) {
        for path in files(source) {
            let target = self.path(name).join(path.strip_prefix(source).unwrap());
            let bytes = fs::read(&path).unwrap();
            if bytes.len() <= PLAIN_BYTES_MAX {
                write_new(&target, &bytes);
            } else {
                let packed = lz4_flex::block::compress_prepend_size(&bytes);
                write_new(Path::new(&format!("{}{PACKED}", target.display())), &packed);
            }
        }
    }

    /// Copies the fixture `name` into `target`, with the modes that a server gives its files.
    pub fn unpack(&self, name: &str, target: &Path) {
        let source = self.path(name);
        for path in files(&source) {
            let relative = path.strip_prefix(&source).unwrap().to_str().unwrap();
            let bytes = fs::read(&path).unwrap();
            match relative.strip_suffix(PACKED) {
                None => write_new(&target.join(relative), &bytes),
                Some(relative) => {
                    let bytes = lz4_flex::block::decompress_size_prepended(&bytes).unwrap();
                    write_new(&target.join(relative), &bytes);
                }
            }
        }
    }
}

/// Fails with every fact of `recorded` that is not among `current`. For a fact of the form
/// `subject => value` the message includes the current value.
#[track_caller]
pub fn assert_subset(what: &str, recorded: &Facts, current: &Facts) {
    let describe = |fact: &String| {
        let subject = fact.split_inclusive(" => ").next().unwrap_or(fact);
        match current.iter().find(|it| subject != fact && it.starts_with(subject)) {
            Some(changed) => format!("  was: {fact}\n  now: {changed}\n"),
            None => format!("  missing: {fact}\n"),
        }
    };
    let lost: String = recorded.difference(current).map(describe).collect();
    assert!(lost.is_empty(), "incompatible with {what}:\n{lost}");
}

/// Creates a private file. An existing file is an error, so a record is never overwritten.
pub fn write_new(path: &Path, bytes: &[u8]) {
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap()).unwrap();
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

/// All files below a directory, sorted.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries(directory).into_iter().flat_map(below).collect()
}

pub fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).expect("a UTF-8 name")
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory);
    let entries = entries.unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
