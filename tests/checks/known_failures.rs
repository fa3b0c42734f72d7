//! Reads `known_failures.txt`, whose head describes its format.

use crate::explore::Failure;

const LIST: &str = include_str!("known_failures.txt");

/// The entries of one check.
pub struct KnownFailures(Vec<Entry>);

struct Entry {
    kind: &'static str,
    subjects: Vec<&'static str>,
    allows_other_subjects: bool,
    is_rare: bool,
}

impl KnownFailures {
    /// The entries below the heading `[check]`.
    pub fn of(check: &str) -> Self {
        Self::parse(LIST, check)
    }

    fn parse(list: &'static str, check: &str) -> Self {
        let heading = format!("[{check}]");
        let lines = list.lines().skip_while(|line| *line != heading).skip(1);
        let lines = lines.take_while(|line| !line.starts_with('['));
        let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
            let rare = line.strip_prefix("(rare) ");
            let line = rare.unwrap_or(line);
            let (kind, subjects) = line.split_once(": ").unwrap_or((line, "..."));
            Entry {
                kind,
                subjects: subjects.split(' ').filter(|it| *it != "...").collect(),
                allows_other_subjects: subjects.ends_with("..."),
                is_rare: rare.is_some(),
            }
        });
        Self(entries.collect())
    }

    /// Whether an entry allows this failure.
    pub fn contains(&self, failure: &Failure) -> bool {
        let mut entries = self.0.iter().filter(|entry| entry.kind == failure.kind);
        entries.any(|it| it.allows_other_subjects || it.subjects.contains(&&*failure.subject))
    }

    /// The kinds and subjects that are listed but not among `found`.
    pub fn not_among<'f>(&self, found: impl Iterator<Item = &'f Failure> + Clone) -> Vec<String> {
        let mut missing = Vec::new();
        for Entry { kind, subjects, .. } in self.0.iter().filter(|entry| !entry.is_rare) {
            let of_kind = found.clone().filter(|failure| failure.kind == *kind);
            if subjects.is_empty() && of_kind.clone().next().is_none() {
                missing.push((*kind).to_owned());
            }
            let unseen = subjects.iter().filter(|it| of_kind.clone().all(|f| f.subject != **it));
            missing.extend(unseen.map(|subject| format!("{kind}: {subject}")));
        }
        missing
    }
}

#[test]
fn an_entry_allows_only_what_it_names_and_must_still_fail() {
    let list = "[a]\n# why\ntorn\nslow: GET SET\nlost: DEL ...\n(rare) late\n[b]\nother\n";
    let known = KnownFailures::parse(list, "a");
    let failure = |kind: &str, subject: &str| Failure {
        kind: kind.into(),
        subject: subject.into(),
        detail: String::new(),
    };
    let found = [failure("slow", "GET"), failure("lost", "MOVE")];
    assert!(found.iter().chain([&failure("late", "")]).all(|it| known.contains(it)));
    assert!(!known.contains(&failure("slow", "DEL")) && !known.contains(&failure("other", "")));
    assert_eq!(known.not_among(found.iter()), ["torn", "slow: SET", "lost: DEL"]);
}
