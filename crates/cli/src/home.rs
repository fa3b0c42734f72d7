//! Expands a leading `~` in a path, which a shell leaves alone in `--flag=~/data` and in a file.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};

/// Replaces a first component `~` by the home directory. A directory `~` in `base`, where relative
/// paths start, may hold data of an earlier release, so a path that exists there stays.
///
/// # Errors
/// The rest of a sentence that begins with the flag.
pub(crate) fn expand(path: &Path, base: &Path) -> Result<PathBuf, String> {
    let Ok(rest) = path.strip_prefix("~") else { return Ok(path.into()) };
    if base.join(path).exists() {
        return Ok(path.into());
    }
    let home = std::env::home_dir().filter(|it| it.is_absolute());
    let home =
        home.ok_or("begins with ~, but there is no home directory: give an absolute path")?;
    Ok(home.components().chain(rest.components()).collect())
}

/// Like [`expand`], for a path that has to be text.
pub(crate) fn expand_text(path: &str, base: &Path) -> Result<String, String> {
    let path = expand(path.as_ref(), base)?.into_os_string().into_string();
    path.or(Err("begins with ~, but the home directory is not UTF-8: give an absolute path".into()))
}

/// Parses a path on the command line.
pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand(&path, Path::new("")))
}

/// Gives that parser to every path among the arguments of `command` and its subcommands.
pub(crate) fn in_all_paths(command: clap::Command) -> clap::Command {
    let of_paths = ValueParser::path_buf().type_id();
    let command = command.mut_args(|it| match it.get_value_parser().type_id() == of_paths {
        true => it.value_parser(parser()),
        false => it,
    });
    command.mut_subcommands(in_all_paths)
}
