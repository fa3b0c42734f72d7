//! Libraries of functions, as a node keeps them beside its snapshots: a file with the payload of
//! FUNCTION DUMP.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringlane_types::call::Arguments;
use ringlane_types::dump::{dumped, restored};

/// The flags that distinguish a dump of libraries from a dump of a value.
const DUMP_FLAGS: u32 = u32::from_be_bytes(*b"libs");

/// The file in a directory of snapshots.
pub(crate) fn file(directory: &Path) -> PathBuf {
    directory.join("libraries")
}

/// The name in a library's first line, `#!lua name=NAME`.
pub(crate) fn name(code: &[u8]) -> String {
    let line = String::from_utf8_lossy(code.split(|it| *it == b'\n').next().unwrap_or_default());
    let mut options = line.split_whitespace().filter_map(|word| word.split_once('='));
    let name = options.find(|(option, _)| option.eq_ignore_ascii_case("name"));
    name.map_or("", |(_, name)| name.trim_matches(['"', '\''])).into()
}

/// The payload of FUNCTION RESTORE.
pub(crate) fn dump<'c>(libraries: impl IntoIterator<Item = &'c Vec<u8>>) -> Vec<u8> {
    let mut texts = Vec::new();
    libraries.into_iter().for_each(|code| Arguments::push(&mut texts, code));
    dumped(&texts, DUMP_FLAGS)
}

/// The name and the code of each library in a directory of snapshots.
pub(crate) fn read(directory: &Path) -> Result<Vec<(String, Vec<u8>)>, String> {
    let path = file(directory);
    match std::fs::read(&path).as_deref().map(restored) {
        Ok(Some((texts, DUMP_FLAGS))) => {
            Ok(Arguments(texts).map(|code| (name(code), code.into())).collect())
        }
        Ok(_) => Err(format!("{} is damaged: remove it", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}
