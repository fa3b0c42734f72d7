//! Libraries of functions, as a node keeps them beside its snapshots: a file with the payload of
//! FUNCTION DUMP.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::new_file::NewFile;
use crate::client::RedisReply;
use ringlane_sys::snapshot_directory::LIBRARIES;
use ringlane_types::call::Arguments;
use ringlane_types::dump::{dumped, restored};

/// The flags that distinguish a dump of libraries from a dump of a value.
const DUMP_FLAGS: u32 = u32::from_be_bytes(*b"libs");

/// The file in a directory of snapshots.
pub(crate) fn file(directory: &Path) -> PathBuf {
    directory.join(LIBRARIES)
}

/// The name in a library's first line, `#!lua name=NAME`.
pub(crate) fn name(code: &[u8]) -> String {
    let line = String::from_utf8_lossy(code.split(|it| *it == b'\n').next().unwrap_or_default());
    let mut options = line.split_whitespace().filter_map(|word| word.split_once('='));
    let name = options.find(|(option, _)| option.eq_ignore_ascii_case("name"));
    name.map_or("", |(_, name)| name.trim_matches(['"', '\''])).into()
}

/// The code of each library in the reply to FUNCTION LIST WITHCODE.
pub(super) fn listed_codes(reply: &RedisReply) -> impl Iterator<Item = &[u8]> {
    let pairs = reply.list().iter().flat_map(|library| library.list().as_chunks::<2>().0.iter());
    pairs.filter(|pair| pair[0].bytes() == b"library_code").map(|pair| pair[1].bytes())
}

/// The payload of FUNCTION RESTORE.
pub(crate) fn dump<'c>(libraries: impl IntoIterator<Item = &'c Vec<u8>>) -> Vec<u8> {
    let mut texts = Vec::new();
    libraries.into_iter().for_each(|code| Arguments::push(&mut texts, code));
    dumped(&texts, DUMP_FLAGS)
}

/// The code of each library in such a payload; `None` if it is damaged.
pub(crate) fn codes(payload: &[u8]) -> Option<Arguments<'_>> {
    restored(payload).filter(|(_, flags)| *flags == DUMP_FLAGS).map(|(texts, _)| Arguments(texts))
}

/// Adds libraries, by their names, to those of a directory if its new snapshot can `finish`.
pub(crate) fn add_with<T>(
    directory: &Path,
    added: BTreeMap<String, Vec<u8>>,
    finish: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    if added.is_empty() {
        return finish();
    }
    let all = BTreeMap::from_iter(read(directory)?.into_iter().chain(added));
    let unwritable = |error| format!("cannot write {}: {error}", file(directory).display());
    let mut new = NewFile::create(&file(directory)).map_err(unwritable)?;
    new.file.write_all(&dump(all.values())).map_err(unwritable)?;
    let finished = finish()?;
    new.commit().map_err(unwritable)?;
    Ok(finished)
}

/// The name and the code of each library in a directory of snapshots.
pub(crate) fn read(directory: &Path) -> Result<Vec<(String, Vec<u8>)>, String> {
    let path = file(directory);
    match std::fs::read(&path).as_deref().map(codes) {
        Ok(Some(codes)) => Ok(codes.map(|code| (name(code), code.into())).collect()),
        Ok(None) => Err(format!("{} is damaged: remove it", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}
