//! Finds the commit that is being compiled, for `ringlane --version`.
//!
//! This is a macro because Cargo then rebuilds only the target that uses it when the commit
//! changes. A build script would also rebuild the package's library and tests.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to a `&str` that contains the hash of the calling package's commit, or is empty.
///
/// It is the first of these that exists: the variable `RINGLANE_BUILD_COMMIT`, the record that
/// `cargo package` puts into an archive, and git's `HEAD`.
#[proc_macro]
pub fn commit_record(_: TokenStream) -> TokenStream {
    let root = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let packaged = root.join(".cargo_vcs_info.json");
    let found = match packaged.is_file() {
        true => format!("include_str!({:?})", packaged.to_string_lossy()),
        false => checked_out(&root).unwrap_or_else(|| "\"\"".into()),
    };
    format!(
        "match option_env!(\"RINGLANE_BUILD_COMMIT\") {{
            Some(given) if !given.is_empty() => given,
            _ => {found},
        }}"
    )
    .parse()
    .expect("a valid expression")
}

/// An expression for `HEAD` that includes the files which change with it, so that Cargo watches them.
fn checked_out(root: &Path) -> Option<String> {
    // Sources that were unpacked inside another repository must not get its commit.
    if !root.join(".git").exists() {
        return None;
    }
    let Some(commit) = git(root, &["rev-parse", "--verify", "HEAD"]) else {
        // Cargo watches the variable, so a later build finds a git that was missing from the path.
        return Some("{ const _: Option<&str> = option_env!(\"PATH\"); \"\" }".into());
    };
    let branch = git(root, &["symbolic-ref", "--quiet", "HEAD"]);
    let watched: String = ["HEAD", "logs/HEAD"]
        .into_iter()
        .chain(branch.as_deref())
        .filter_map(|name| git(root, &["rev-parse", "--git-path", name]))
        .map(|path| root.join(path))
        .filter(|path| path.is_file())
        .map(|path| format!("const _: &[u8] = include_bytes!({:?});", path.to_string_lossy()))
        .collect();
    Some(format!("{{ {watched} {commit:?} }}"))
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(root).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}
