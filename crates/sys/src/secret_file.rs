//! Reads files that hold secrets (keys, or users and their passwords) and checks their permissions.
//!
//! Read access to such a file is enough to act as a node or a user, and write access decides which
//! nodes and users are accepted. So the file is refused, as ssh refuses a private key, unless it
//! belongs to the node's user or to root and is closed to others. A file owned by root may be
//! group-readable, which gives access to a node without root privileges. A file on a read-only
//! mount is accepted unless others may write it: Kubernetes and Docker mount secrets so, with mode
//! 0444 or 0644, into one container.
//!
//! Only regular files are accepted: a pipe can block its reader forever.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::StatVfsMountFlags;
use zeroize::Zeroizing;

/// Shortest and longest key in bytes.
const KEY_BYTES: RangeInclusive<usize> = 16..=65_536;

/// Interval at which files are checked for changes.
pub const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// Detects that a file was written or replaced: its inode, length and change time.
pub type Stamp = (u64, u64, i64, i64);

/// The stamp of a file, if it exists.
pub fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

/// Reads at most `bytes_max + 1` bytes of a secret file. They are zeroed when dropped.
///
/// # Errors
/// Why the file cannot be used, as the end of a sentence that begins with its name.
pub fn read(path: &Path, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, String> {
    let (file, there) = open(path)?;
    let me = rustix::process::geteuid().as_raw();
    let is_mounted = there.mode() & 0o022 == 0
        && rustix::fs::fstatvfs(&file)
            .is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
    if let Some(exposed) = exposure(there.mode(), there.uid(), me).filter(|_| !is_mounted) {
        return Err(exposed.sentence(&path.display().to_string(), me));
    }
    contents(file, &there, bytes_max)
}

/// The key in a file that holds nothing else.
///
/// # Errors
/// As [`read`], or if it is too short or too long.
pub fn read_key(path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    let bytes = read(path, *KEY_BYTES.end())?;
    // A trailing newline comes from the editor and is not part of the secret.
    let key = bytes.trim_ascii();
    if !KEY_BYTES.contains(&key.len()) {
        let fix = "use 16 to 65536 bytes, for example from `openssl rand -hex 32`";
        return Err(format!("is not a key: {fix}"));
    }
    Ok(key.to_vec().into())
}

/// Like [`read`], for the public half of a secret: the file may be world-readable.
pub fn read_public(path: &Path, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, String> {
    let (file, there) = open(path)?;
    contents(file, &there, bytes_max)
}

/// The contents of a text file as any editor may have saved it, with LF as the line end and
/// without byte order marks. Concatenated files have one at the start of a line.
///
/// # Errors
/// If it is UTF-16 or binary.
pub fn as_text(bytes: &[u8]) -> Result<Zeroizing<Vec<u8>>, String> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err("is encoded as UTF-16: save it as UTF-8".into());
    }
    let mut text = Zeroizing::new(Vec::with_capacity(bytes.len() + 1));
    let mut rest = bytes;
    while !rest.is_empty() {
        rest = rest.strip_prefix("\u{feff}".as_bytes()).unwrap_or(rest);
        let end = rest.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(rest.len());
        text.extend_from_slice(&rest[..end]);
        rest = match &rest[end..] {
            [b'\r', b'\n', next @ ..] | [_, next @ ..] => {
                text.push(b'\n');
                next
            }
            [] => &[],
        };
    }
    match text.contains(&0) {
        true => Err("is binary or encoded as UTF-16: give a text file in UTF-8".into()),
        false => Ok(text),
    }
}

fn open(path: &Path) -> Result<(File, Metadata), String> {
    // Opening a pipe would block until it has a writer.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    let file = file.map_err(unreadable)?;
    // Use the open file's metadata: the path may name another file by now.
    let there = file.metadata().map_err(unreadable)?;
    if !there.is_file() {
        return Err("is not a regular file: give one".to_owned());
    }
    Ok((file, there))
}

fn contents(file: File, there: &Metadata, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, String> {
    // A buffer that grew would leave copies behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(bytes_max.min(there.len() as usize) + 1));
    file.take(bytes_max as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(bytes)
}

fn unreadable(error: io::Error) -> String {
    format!("cannot be read ({error}): give a readable file")
}

/// The accounts besides the node's own that can access a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exposure {
    /// The file's owner, who is neither the node's user nor root.
    Owner(u32),
    /// Others, by these permission bits.
    Mode(u32),
}

impl Exposure {
    fn sentence(self, path: &str, me: u32) -> String {
        match self {
            Self::Owner(owner) => {
                format!(
                    "belongs to user {owner}, who can read and change it: run `chown {me} {path}`"
                )
            }
            Self::Mode(mode) => {
                format!("is open to other users (mode {mode:o}): run `chmod 600 {path}`")
            }
        }
    }
}

/// Returns which other accounts can access a file with these permission bits and this owner, if the
/// node runs as user `me`.
fn exposure(mode: u32, owner: u32, me: u32) -> Option<Exposure> {
    const ROOT: u32 = 0;
    const GROUP_READS: u32 = 0o040;
    let others = match owner {
        owner if owner == me => 0o077,
        ROOT => 0o077 & !GROUP_READS,
        owner => return Some(Exposure::Owner(owner)),
    };
    (mode & others != 0).then_some(Exposure::Mode(mode & 0o777))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_open_to_nobody_but_its_owner() {
        for mode in [0o600, 0o400, 0o700, 0o100_600] {
            assert_eq!(exposure(mode, 1000, 1000), None, "{mode:o}");
        }
        for mode in [0o644, 0o640, 0o660, 0o606, 0o602, 0o620, 0o601, 0o100_644] {
            let expected = Some(Exposure::Mode(mode & 0o777));
            assert_eq!(exposure(mode, 1000, 1000), expected, "{mode:o}");
            assert_eq!(exposure(mode, 0, 0), expected, "{mode:o} of root's, to root");
        }
    }

    #[test]
    fn a_secret_of_roots_may_be_read_by_its_group_and_not_written() {
        assert_eq!(exposure(0o640, 0, 1000), None);
        assert_eq!(exposure(0o440, 0, 1000), None);
        for mode in [0o660, 0o644, 0o604] {
            assert_eq!(exposure(mode, 0, 1000), Some(Exposure::Mode(mode)), "{mode:o}");
        }
    }

    #[test]
    fn a_secret_of_somebody_elses_is_refused_whatever_its_mode() {
        assert_eq!(exposure(0o600, 1001, 1000), Some(Exposure::Owner(1001)));
        assert_eq!(exposure(0o600, 1001, 0), Some(Exposure::Owner(1001)));
    }

    #[test]
    fn text_reads_the_same_from_every_editor() {
        for saved in ["a\nb\n", "a\r\nb\r\n", "a\rb\r", "\u{feff}a\r\n\u{feff}b\n"] {
            assert_eq!(&as_text(saved.as_bytes()).expect(saved)[..], b"a\nb\n");
        }
        for saved in [&b"\xff\xfea\0"[..], b"a\0:\0b\0"] {
            assert!(as_text(saved).unwrap_err().contains("UTF-16"));
        }
    }
}
