//! `ringlane man`: writes the manual pages, which are generated from the command line's definition.

use std::fs;
use std::path::Path;

use ringlane_config::values::printable;

use super::CliError;

/// Writes `ringlane.1`, and a page for each command, into `directory`.
pub(crate) fn write(command: clap::Command, directory: &Path) -> Result<(), CliError> {
    let written =
        fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| {
        let shown = printable(&directory.to_string_lossy());
        CliError(format!("cannot write to {shown} ({error}): give a writable directory"))
    })
}
