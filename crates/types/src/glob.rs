//! Glob patterns for KEYS, SCAN, PSUBSCRIBE and CONFIG GET.
//!
//! Clients choose both the pattern and the text, so no combination may be slow. A pattern is
//! compiled once: the parts before its first `*` and after its last `*` have fixed positions in any
//! matching text, and the part between them is searched for in one pass. Matching takes one step
//! per byte of the text.

use memchr::memmem::Finder;

/// Longest pattern that clients may give, in bytes.
pub const PATTERN_BYTES_MAX: usize = 1024;
/// Maximum pattern positions between two neighbouring stars, unless they are all literal.
pub const PLACES_MAX: usize = 64;
/// Maximum sections between the stars of a pattern that has more positions than that in all.
const SECTIONS_MAX: usize = 32;

/// Whether the pattern exceeds Redis' nesting limit, and so matches nothing: more than 1,000 stars
/// are followed by a non-star. Only the first 8 KiB are checked.
pub fn is_too_deep(pattern: &[u8]) -> bool {
    const DEPTH_MAX: usize = 1000;
    let pattern = &pattern[..pattern.len().min(8 << 10)];
    let is_last_star =
        |&(at, _): &(usize, usize)| matches!(pattern[at..], [b'*', next, ..] if next != b'*');
    parts(pattern).filter(is_last_star).nth(DEPTH_MAX).is_some()
}

/// A glob pattern: `*` matches any bytes, `?` any one byte, `[a-c_]` one byte of a class, `[^a]`
/// one byte outside a class, and `\` escapes the next byte.
#[derive(Clone, Debug)]
pub struct Pattern {
    /// What comes before the first star.
    head: Box<[u8]>,
    /// What follows, if there is a star.
    rest: Option<Rest>,
}

/// The part of a pattern from its first star on.
#[derive(Clone, Debug)]
struct Rest {
    between: Between,
    /// The part after the last star.
    tail: Box<[u8]>,
    /// The number of bytes that `tail` matches.
    tail_places: usize,
}

/// What has to be found between the first star and the last one.
#[derive(Clone, Debug)]
enum Between {
    /// Nothing lies between the stars, or there is only one star.
    Nothing,
    /// A literal substring.
    Text(Box<Finder<'static>>),
    Places(Box<Places>),
    /// Sections without stars, each of which is searched for after the previous one.
    Sections(Box<[Between]>),
}

/// Up to 64 positions of a pattern, each of which matches one byte, as bit masks.
#[derive(Clone, Debug)]
struct Places {
    /// For each byte value, the positions that it matches.
    matching: [u64; 256],
    /// The positions that follow a star.
    behind_star: u64,
    /// The last position.
    last: u64,
}

impl Pattern {
    /// Compiles a pattern. Returns `None` if it has more than [`PLACES_MAX`] positions between two
    /// stars, unless they are all literal.
    pub fn new(pattern: &[u8]) -> Option<Self> {
        let stars: Vec<usize> = parts(pattern)
            .filter_map(|(at, length)| (pattern[at..at + length] == *b"*").then_some(at))
            .collect();
        let (Some(&first), Some(&last)) = (stars.first(), stars.last()) else {
            return Some(Self { head: pattern.into(), rest: None });
        };
        let tail = &pattern[last + 1..];
        let between = &pattern[last.min(first + 1)..last];
        let rest = Rest {
            between: Between::new(between).or_else(|| Between::in_sections(between))?,
            tail: tail.into(),
            tail_places: parts(tail).count(),
        };
        Some(Self { head: pattern[..first].into(), rest: Some(rest) })
    }

    /// Whether the pattern matches all of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let Some(behind_head) = behind(&self.head, text) else { return false };
        let Some(Rest { between, tail, tail_places }) = &self.rest else {
            return behind_head.is_empty();
        };
        let Some(middle_bytes) = behind_head.len().checked_sub(*tail_places) else { return false };
        let (middle, end) = behind_head.split_at(middle_bytes);
        behind(tail, end).is_some() && between.end_in(middle).is_some()
    }
}

impl Between {
    fn new(pattern: &[u8]) -> Option<Self> {
        if parts(pattern).all(|(at, _)| pattern[at] == b'*') {
            return Some(Self::Nothing);
        }
        let literal = |(at, length): (usize, usize)| {
            (!b"*?[".contains(&pattern[at])).then(|| pattern[at + length - 1])
        };
        if let Some(text) = parts(pattern).map(literal).collect::<Option<Vec<u8>>>() {
            return Some(Self::Text(Box::new(Finder::new(&text).into_owned())));
        }
        let mut places = Places { matching: [0; 256], behind_star: 1, last: 0 };
        let mut place = 1u64;
        for (at, length) in parts(pattern) {
            let part = &pattern[at..at + length];
            if part == b"*" {
                places.behind_star |= place;
                continue;
            }
            if place == 0 {
                return None;
            }
            places.add(part, place);
            places.last = place;
            place <<= 1;
        }
        Some(Self::Places(Box::new(places)))
    }

    fn in_sections(pattern: &[u8]) -> Option<Self> {
        let stars = parts(pattern).map(|(at, _)| at).filter(|at| pattern[*at] == b'*');
        let (mut sections, mut from) = (Vec::new(), 0);
        for end in stars.chain([pattern.len()]) {
            sections
                .push(Self::new(&pattern[from..end]).filter(|_| sections.len() < SECTIONS_MAX)?);
            from = end + 1;
        }
        Some(Self::Sections(sections.into()))
    }

    /// Where the first match of this part in `text` ends.
    fn end_in(&self, text: &[u8]) -> Option<usize> {
        match self {
            Self::Nothing => Some(0),
            Self::Text(finder) => Some(finder.find(text)? + finder.needle().len()),
            Self::Places(places) => places.end_in(text),
            Self::Sections(sections) => {
                sections.iter().try_fold(0, |at, section| Some(at + section.end_in(&text[at..])?))
            }
        }
    }
}

impl Places {
    /// Records the bytes that `part` matches at position `place`.
    fn add(&mut self, part: &[u8], place: u64) {
        match part {
            [b'?'] => self.matching.iter_mut().for_each(|places| *places |= place),
            [b'[', class @ ..] => {
                let mut set = [false; 256];
                let (_, negated) = ranges(class, |low, high| {
                    set[usize::from(low)..=usize::from(high)].fill(true);
                });
                for (places, found) in self.matching.iter_mut().zip(set) {
                    *places |= if found != negated { place } else { 0 };
                }
            }
            [b'\\', byte] | [byte] => self.matching[usize::from(*byte)] |= place,
            _ => unreachable!("no other part is longer than a byte"),
        }
    }

    /// Searches `text` with a bit-parallel NFA (shift-and).
    fn end_in(&self, text: &[u8]) -> Option<usize> {
        // The positions that may match the next byte.
        let mut next = 1u64;
        for (&byte, end) in text.iter().zip(1..) {
            let matched = next & self.matching[usize::from(byte)];
            if matched & self.last != 0 {
                return Some(end);
            }
            next = next & self.behind_star | matched << 1;
        }
        None
    }
}

/// Where the parts of a pattern begin, and their lengths. Each is a star or matches one byte.
fn parts(pattern: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let at = next;
        let length = match &pattern[at..] {
            [] => return None,
            [b'\\', _, ..] => 2,
            [b'[', class @ ..] => 1 + ranges(class, |_, _| ()).0,
            _ => 1,
        };
        next += length;
        Some((at, length))
    })
}

/// Matches a pattern without stars at the start of `text`, and returns the rest of `text`.
fn behind<'t>(mut pattern: &[u8], mut text: &'t [u8]) -> Option<&'t [u8]> {
    while !pattern.is_empty() {
        let (&byte, rest) = text.split_first()?;
        let length = one(pattern, byte)?;
        (pattern, text) = (&pattern[length..], rest);
    }
    Some(text)
}

/// The length of the pattern's first part if it matches `byte`.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', class @ ..] => {
            let mut found = false;
            let (length, negated) =
                ranges(class, |low, high| found |= (low..=high).contains(&byte));
            (found != negated).then_some(1 + length)
        }
        [same, ..] => (*same == byte).then_some(1),
    }
}

/// Calls `each` for every byte range of a class; `class` starts after the `[`. Returns the class's
/// length, and whether it is negated.
fn ranges(class: &[u8], mut each: impl FnMut(u8, u8)) -> (usize, bool) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    while at < class.len() && class[at] != b']' {
        let (low, high, length) = match class[at..] {
            [b'\\', escaped, ..] => (escaped, escaped, 2),
            [one, b'-', other, ..] if other != b']' => (one.min(other), one.max(other), 3),
            _ => (class[at], class[at], 1),
        };
        each(low, high);
        at += length;
    }
    // An unterminated class extends to the end of the pattern.
    ((at + 1).min(class.len()), negated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_too_deep_with_more_than_1000_stars_that_something_follows() {
        let is = |part: &str, times| is_too_deep(part.repeat(times).as_bytes());
        assert!(is("*?", 1001) && is("**a", 50_000));
        assert!(!is("*?", 1000) && !is("*", 5000) && !is("\\*a", 2000) && !is("[*]", 2000));
    }
    use ringlane_seeded::prelude::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Pattern::new(pattern).expect("it is short").matches(text)
    }

    /// The definition, tried in every way.
    fn is_match(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| is_match(rest, &text[at..])),
            (_, [byte, text @ ..]) => {
                one(pattern, *byte).is_some_and(|length| is_match(&pattern[length..], text))
            }
            _ => false,
        }
    }

    #[test]
    fn patterns_match_all_of_a_text() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("max*", "maxmemory", true),
            ("*mem*policy", "maxmemory-policy", true),
            ("maxmemory", "maxmemory-policy", false),
            ("?ave", "save", true),
            ("a*b*c", "axxbyyd", false),
            ("a*a", "a", false),
            ("", "a", false),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("user:[0-9]*", "user:17", true),
            ("*[0-9]?:*", "user:17:name", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("[*]", "*", true),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("a\\", "a\\", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn what_lies_between_stars_is_short_or_fixed() {
        let places = |count| [&b"*a*"[..], &b"?".repeat(count), b"*"].concat();
        assert!(Pattern::new(&places(PLACES_MAX)).is_some());
        assert!(Pattern::new(&places(PLACES_MAX + 1)).is_none());
        let (first, second) = ("a".repeat(70), "b".repeat(70));
        let pattern = Pattern::new(format!("*{first}\\[*{second}*").as_bytes()).unwrap();
        assert!(pattern.matches(format!("x{first}[y{second}z").as_bytes()));
        assert!(!pattern.matches(format!("x{second}y{first}[z").as_bytes()));
        for long in [b"a".repeat(1000), b"?".repeat(1000)] {
            let within = [b"*", &long[..], b"*"].concat();
            assert_eq!(Pattern::new(&within).is_some(), long[0] == b'a');
            let around = [&long[..], b"*?*", &long].concat();
            assert!(Pattern::new(&around).is_some_and(|around| around.matches(&[b'a'; 2001])));
        }
    }

    #[test]
    fn no_pattern_takes_long() {
        let class = [&b"*["[..], &[b'x'; 900], b"a]"].concat();
        let nearly = [&b"*"[..], &[b'a'; 1000]].concat();
        let text = vec![b'a'; 60_000];
        for pattern in [&b"*a".repeat(60)[..], b"*a*a*a*a*a*a*a*a*a?b", &class, &nearly] {
            // Step by step this would take minutes.
            let pattern = Pattern::new(&[pattern, b"b*"].concat()).expect("not too many places");
            (0..200).for_each(|_| assert!(!pattern.matches(&text)));
        }
    }

    proptest! {
        #[test]
        fn a_text_without_signs_matches_itself_and_stars_around(text in "[a-z0-9:]{0,20}") {
            prop_assert!(matches(text.as_bytes(), text.as_bytes()));
            let around = format!("*{text}*");
            let longer = format!("x{text}yz");
            prop_assert!(matches(around.as_bytes(), longer.as_bytes()));
        }

        #[test]
        fn every_pattern_does_what_its_definition_says(
            pattern in prop::collection::vec(prop::sample::select(b"**?[]^-\\aab".to_vec()), 0..12),
            text in "[ab]{0,10}",
        ) {
            let text = text.as_bytes();
            prop_assert_eq!(matches(&pattern, text), is_match(&pattern, text));
        }
    }
}
