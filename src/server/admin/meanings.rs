//! What each line of `ringlane check` means, and the flags that change it, for `/config`.

/// A line for each setting: its name, its flags and one sentence, separated by `|`.
const MEANINGS: &str = include_str!("meanings.txt");

/// The flags, separated by spaces, and the meaning of the setting with this name.
pub(super) fn of(name: &str) -> Option<(&'static str, &'static str)> {
    MEANINGS
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(" | ")?.split_once(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// By its source, since no one configuration has all the lines.
    #[test]
    fn every_line_that_can_be_described_has_a_meaning_and_no_other() {
        let calls = include_str!("../../../crates/config/src/describe.rs").split("line(").skip(1);
        let names: Vec<_> = calls
            .filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next())
            .collect();
        for name in &names {
            assert!(of(name).is_some(), "{name} has no line in meanings.txt");
        }
        assert_eq!(names.len(), MEANINGS.lines().count());
    }
}
