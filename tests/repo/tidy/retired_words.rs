//! Rejects retired words in identifiers and comments, so that the code keeps the field's terms.
//!
//! String literals are exempt, because clients and operators may depend on messages. The names of
//! tests are exempt too.

use super::Source;

/// The retired words, and the terms that replace them.
const RETIRED: [(&[&str], &str); 19] = [
    (&["answer", "answers", "answered", "answering", "unanswered"], "reply or response"),
    (&["perform", "performs", "performed", "performing"], "execute"),
    (&["tell", "tells", "told", "telling"], "notify or report"),
    (&["room", "roomy"], "capacity or space"),
    (&["asker", "askers"], "requester or client"),
    (&["figure", "figures"], "statistic"),
    (&["allowance", "allowances"], "reply limit"),
    (&["governor", "governors"], "cluster manager"),
    (&["provenance"], "recovery metadata"),
    (&["lasting"], "persistent or warm restart"),
    (&["lone"], "continuation"),
    (&["stranger", "strangers"], "unauthenticated client"),
    (&["census", "censuses"], "ack count"),
    (&["amendment", "amendments"], "delta"),
    (&["errand", "errands"], "internal client"),
    (&["vouch", "vouches", "vouched", "vouching"], "freshness watermark"),
    (&["founding", "refounding"], "bootstrap or full restart"),
    (&["keeper"], "snapshot writer"),
    (&["anew"], "again"),
];

/// The retired first words of function names.
const RETIRED_PREFIXES: [(&str, &str); 4] = [
    ("show_", "visit, format or monitor"),
    ("note_", "record or mark"),
    ("follow_", "poll, track or apply"),
    ("settle_", "commit, resolve or reconcile"),
];

/// Names that used a word of the glossary in another sense, and those that replace them.
const RETIRED_NAMES: [(&str, &str); 4] = [
    ("CoreGroup", "ThreadCores"),
    ("ReplicaStore", "Records"),
    ("ShardStore", "ShardRecords"),
    ("Forwarder", "TunnelDriver"),
];

/// Released names, which must stay, and names that Linux or Rust chose.
const EXEMPT: &str = "Census CensusMessage Errand OverAllowance SharedAnswer allowance asker \
    note_lost note_moved strangers_closed strangers_max told_zone \
    without_provenance without_provenance_mut";

/// Files that list former names, or speak of the CPU's frequency governor.
const EXEMPT_FILES: [&str; 4] = [
    "loadgen/src/host.rs",
    "tests/compat/public_paths.rs",
    "tests/repo/tidy/retired_words.rs",
    "tests/repo/tuning/host.rs",
];

pub(super) fn retired_words(source: &Source, breaches: &mut Vec<String>) {
    if EXEMPT_FILES.contains(&source.path.as_str()) {
        return;
    }
    let mut is_name_exempt = false;
    for (index, line) in without_literals(&source.text).lines().enumerate() {
        let (code, comment) = line.split_once("//").unwrap_or((line, ""));
        is_name_exempt |= code.contains("#[test]") || code.contains("#[deprecated");
        let is_exempt = code.contains("fn ") && std::mem::take(&mut is_name_exempt);
        let names = words(code).filter(|name| !EXEMPT.split(' ').any(|it| it == *name));
        // Text in backticks quotes a name or a message.
        let prose = comment.split('`').step_by(2).flat_map(words);
        for name in names.filter(|_| !is_exempt).chain(prose) {
            if let Some(term) = replacement(name) {
                breaches.push(format!("{}:{}: {name}: use {term}", source.path, index + 1));
            }
        }
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The term to use, if a part of `name` is retired.
fn replacement(name: &str) -> Option<&'static str> {
    let (mut snake, mut is_after_lower) = (String::new(), false);
    for c in name.chars() {
        if c.is_uppercase() && is_after_lower {
            snake.push('_');
        }
        is_after_lower = c.is_lowercase();
        snake.push(c.to_ascii_lowercase());
    }
    let retired = |part| RETIRED.iter().find(|(words, _)| words.contains(&part));
    let prefix = RETIRED_PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix));
    let whole = RETIRED_NAMES.iter().find(|(retired, _)| *retired == name);
    snake.split('_').find_map(retired).map(|it| it.1).or(prefix.or(whole).map(|it| it.1))
}

/// `text` without string and character literals, with every line in its place.
fn without_literals(mut text: &str) -> String {
    let mut kept = String::new();
    while let Some(start) = text.find(['"', '\'', '/']) {
        let (before, rest) = text.split_at(start);
        kept += before;
        let hashes = before.len() - before.trim_end_matches('#').len();
        let length = match rest.as_bytes() {
            [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
            [b'"', ..] if before.trim_end_matches('#').ends_with('r') => {
                let end = format!("\"{}", "#".repeat(hashes));
                rest[1..].find(&end).map_or(rest.len(), |at| at + 1 + end.len())
            }
            [b'"', ..] | [b'\'', b'\\', ..] | [b'\'', _, b'\'', ..] => {
                quoted_length(rest.as_bytes())
            }
            _ => 1,
        };
        let token = &rest[..length];
        kept.extend(token.chars().filter(|&c| token.starts_with('/') || c == '\n'));
        kept.push(' ');
        text = &rest[length..];
    }
    kept + text
}

/// The length of the literal that begins with its quote at the start of `bytes`.
fn quoted_length(bytes: &[u8]) -> usize {
    let mut at = 1;
    while at < bytes.len() && bytes[at] != bytes[0] {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    bytes.len().min(at + 1)
}

#[test]
fn retired_words_are_found_in_names_and_comments_only() {
    let count = |text: &str| {
        let mut breaches = Vec::new();
        retired_words(&Source { path: "src/lib.rs".into(), text: text.into() }, &mut breaches);
        breaches.len()
    };
    for text in ["struct LongAnswer;", "const NO_ROOM: u8;", "/// Tells it.", "a.note_use('\"');"] {
        assert_eq!(count(text), 1, "{text}");
    }
    for text in [
        "let performance = \"no \\\" answer\\\n room\";",
        "// Replies `too many answers`.",
        "let a = r#\"\" told\"#;",
        "#[test]\nfn it_answers() {}",
    ] {
        assert_eq!(count(text), 0, "{text}");
    }
    assert_eq!(count("fn f<'a>(a: &'a str) { g('\"'); perform(a / 2) }"), 1);
}
