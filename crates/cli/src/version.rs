//! The text of `ringlane --version`.

/// Hexadecimal digits of an abbreviated commit hash: git's fewest, and the most that are shown.
const DIGITS_MIN: usize = 7;
const DIGITS_SHOWN: usize = 12;

/// The version, followed by the commit if `commit_record` contains a hash.
pub fn text(commit_record: &str) -> String {
    let is_hash = |it: &&str| it.len() >= DIGITS_MIN && it.chars().all(|c| c.is_ascii_hexdigit());
    let hash = commit_record.split(|c: char| !c.is_ascii_alphanumeric()).find(is_hash);
    let commit = hash.map(|hash| format!(" ({hash:.DIGITS_SHOWN$})")).unwrap_or_default();
    format!("ringlane {}{commit}\n", env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_comes_from_a_hash_or_from_the_record_of_a_package() {
        let hash = "0123456789abcdef0123456789abcdef01234567";
        let packaged = format!(r#"{{"git": {{"sha1": "{hash}"}}, "path_in_vcs": ""}}"#);
        let version = concat!("ringlane ", env!("CARGO_PKG_VERSION"));
        assert_eq!(text(hash), format!("{version} (0123456789ab)\n"));
        assert_eq!(text(&packaged), text(hash));
        assert_eq!(text("180dc55"), format!("{version} (180dc55)\n"));
        assert_eq!(text(""), format!("{version}\n"));
    }
}
