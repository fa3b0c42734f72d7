//! Compares random commands with a tree that is changed in the obvious way.

use ringlane_seeded::prelude::*;
use ringlane_types::call::KeyCommand::{self, *};

use super::Bench;
use crate::document::{Document, Node};

/// Some share the bytes by which members are sorted.
const NAMES: [&str; 5] = ["a", "b", "long1", "long2", ",]"];

#[derive(Clone, Debug, PartialEq)]
enum Tree {
    Scalar(String),
    /// The entries of an array have empty names.
    Container {
        is_object: bool,
        entries: Vec<(&'static str, Tree)>,
    },
}

#[derive(Clone, Debug)]
enum Step {
    Name(&'static str),
    Index(usize),
    All,
    Descendants,
}

#[derive(Clone, Debug)]
enum Change {
    Set(Tree),
    Merge(Tree),
    Delete,
    Append(Tree),
    Prepend(Tree),
    Pop,
    Trim,
}

/// The positions of the entries on the way to a value.
type Place = Vec<usize>;

impl Tree {
    fn text(&self) -> String {
        let (is_object, entries) = match self {
            Self::Scalar(text) => return text.clone(),
            Self::Container { is_object, entries } => (*is_object, entries),
        };
        let entry = |(name, value): &(&str, Tree)| match is_object {
            true => format!("{name:?}:{}", value.text()),
            false => value.text(),
        };
        let entries = Vec::from_iter(entries.iter().map(entry)).join(",");
        if is_object { format!("{{{entries}}}") } else { format!("[{entries}]") }
    }

    /// The entries, if this is an object and that is `wanted`, or an array and that is not.
    fn entries(&mut self, wanted: Option<bool>) -> Option<&mut Vec<(&'static str, Tree)>> {
        match self {
            Self::Container { is_object, entries } if wanted != Some(!*is_object) => Some(entries),
            _ => None,
        }
    }

    fn at(&mut self, place: &[usize]) -> &mut Tree {
        place.iter().fold(self, |tree, at| &mut tree.entries(None).unwrap()[*at].1)
    }

    fn select(&mut self, place: Place, steps: &[Step], found: &mut Vec<Place>) {
        let Some((step, rest)) = steps.split_first() else { return found.push(place) };
        let entries = self.at(&place).entries(None).into_iter().flatten();
        for (at, name) in Vec::from_iter(entries.map(|it| it.0).enumerate()) {
            let inner = [&place[..], &[at]].concat();
            match *step {
                Step::Name(wanted) if name != wanted => {}
                Step::Index(index) if index != at || !name.is_empty() => {}
                Step::Descendants => {
                    self.select(inner.clone(), rest, found);
                    self.select(inner, steps, found);
                }
                _ => self.select(inner, rest, found),
            }
        }
    }

    fn merge(&mut self, patch: &Tree) {
        let Self::Container { is_object: true, entries: members } = patch else {
            return self.clone_from(patch);
        };
        if self.entries(Some(true)).is_none() {
            *self = Self::Container { is_object: true, entries: Vec::new() };
        }
        for (name, value) in members {
            match value.text().as_str() {
                "null" => self.entries(None).unwrap().retain(|it| it.0 != *name),
                _ => self.member(name).unwrap().merge(value),
            }
        }
    }

    /// The member of an object, which is added if it is missing.
    fn member(&mut self, name: &'static str) -> Option<&mut Tree> {
        let members = self.entries(Some(true))?;
        let at = members.iter().position(|it| it.0 == name).unwrap_or(members.len());
        members.extend((at == members.len()).then(|| (name, Self::Scalar("0".into()))));
        Some(&mut members[at].1)
    }

    /// Changes the matches from the last and innermost on, which leaves the places of the others valid.
    fn apply(&mut self, steps: &[Step], change: &Change) {
        let (steps, name) = match (steps, change) {
            ([parents @ .., Step::Name(name)], Change::Set(_) | Change::Merge(_)) => {
                (parents, Some(*name))
            }
            _ => (steps, None),
        };
        let mut places = Vec::new();
        self.select(Vec::new(), steps, &mut places);
        places.sort();
        places.dedup();
        for place in places.into_iter().rev() {
            let value = self.at(&place);
            let Some(value) =
                (if let Some(name) = name { value.member(name) } else { Some(value) })
            else {
                continue;
            };
            match (change, value.entries(Some(false))) {
                (Change::Set(new), _) => value.clone_from(new),
                (Change::Merge(patch), _) => value.merge(patch),
                (Change::Delete, _) => {
                    let (last, parent) = place.split_last().unwrap();
                    self.at(parent).entries(None).unwrap().remove(*last);
                }
                (_, None) => {}
                (Change::Append(new), Some(array)) => array.push(("", new.clone())),
                (Change::Prepend(new), Some(array)) => array.insert(0, ("", new.clone())),
                (Change::Pop, Some(array)) => _ = array.pop(),
                (Change::Trim, Some(array)) => {
                    *array = array.iter().skip(1).take(2).cloned().collect()
                }
            }
        }
    }
}

fn trees() -> impl Strategy<Value = Tree> {
    let scalar = prop::sample::select(&["1", "-2.50", "null", "true", r#""a,]\"}""#][..]);
    scalar.prop_map(|text| Tree::Scalar(text.into())).prop_recursive(4, 40, 5, |inner| {
        let entries = prop::collection::vec(inner, 0..=NAMES.len());
        (any::<bool>(), 0..NAMES.len(), entries).prop_map(|(is_object, first, values)| {
            let names = NAMES.iter().cycle().skip(first).map(|it| if is_object { *it } else { "" });
            Tree::Container { is_object, entries: names.zip(values).collect() }
        })
    })
}

fn commands() -> impl Strategy<Value = (Vec<Step>, Change)> {
    let step = prop_oneof![
        prop::sample::select(&NAMES[..]).prop_map(Step::Name),
        (0..3usize).prop_map(Step::Index),
        Just(Step::All),
        Just(Step::Descendants),
    ];
    let change = prop_oneof![
        trees().prop_map(Change::Set),
        trees().prop_map(Change::Merge),
        trees().prop_map(Change::Append),
        trees().prop_map(Change::Prepend),
        prop::sample::select(vec![Change::Delete, Change::Pop, Change::Trim]),
    ];
    (prop::collection::vec(step, 0..3), change)
}

fn words(steps: &[Step], change: &Change) -> (KeyCommand, Vec<String>) {
    let path = steps.iter().fold("$".to_owned(), |path, step| match step {
        Step::Name(name) => format!("{path}[{name:?}]"),
        Step::Index(index) => format!("{path}[{index}]"),
        Step::All => path + ".*",
        Step::Descendants => path + "..*",
    });
    match change {
        Change::Set(value) => (JsonSet, vec![path, value.text()]),
        Change::Merge(patch) => (JsonMerge, vec![path, patch.text()]),
        Change::Delete => (JsonDel, vec![path]),
        Change::Append(value) => (JsonArrAppend, vec![path, value.text()]),
        Change::Prepend(value) => (JsonArrInsert, vec![path, "0".into(), value.text()]),
        Change::Pop => (JsonArrPop, vec![path]),
        Change::Trim => (JsonArrTrim, vec![path, "1".into(), "2".into()]),
    }
}

/// The rows that hold the entries of a value, and of all in it.
fn rows_below<'d>(document: &Document<'d, [Vec<u8>]>, node: &Node<'d>) -> usize {
    let mut rows = 0;
    let count = |entry| {
        rows += usize::from(node.split().is_some()) + rows_below(document, &entry);
        Ok(())
    };
    document.visit(node, count).unwrap();
    rows
}

proptest! {
    #[test]
    fn commands_change_the_rows_as_they_would_a_tree(
        mut tree in trees(), commands in prop::collection::vec(commands(), 1..12),
    ) {
        let mut bench = Bench::of(&tree.text());
        for (steps, change) in commands {
            let nests = steps.iter().any(|it| matches!(it, Step::Descendants));
            // The order of merges into a value and into a part of it is unspecified.
            let is_skipped = nests && matches!(change, Change::Merge(_))
                || steps.is_empty() && matches!(change, Change::Delete);
            if is_skipped || tree.text().len() > 5000 {
                continue;
            }
            let (command, words) = words(&steps, &change);
            let reply = bench.ask(command, &Vec::from_iter(words.iter().map(String::as_str)));
            tree.apply(&steps, &change);
            prop_assert_eq!(bench.text(), tree.text(), "{:?} {:?}: {}", command, words, reply);
            let document = Document::open(&bench.rows[..]).unwrap();
            prop_assert_eq!(1 + rows_below(&document, &document.root), bench.rows.len());
        }
    }

    #[test]
    fn damaged_rows_cause_no_panic(
        tree in trees(), commands in prop::collection::vec(commands(), 1..8),
        damage in prop::collection::vec((any::<usize>(), any::<usize>(), prop::sample::select(&b"\0\x01\x02\x03\xff\"\\[]{},:"[..])), 1..5),
    ) {
        let mut bench = Bench::of(&tree.text());
        for (row, at, byte) in damage {
            let count = bench.rows.len();
            let row = &mut bench.rows[row % count];
            let at = at % (row.len() + 1);
            row.splice(at..row.len().min(at + 1 + usize::from(byte == 0) * 99), (byte > 0).then_some(byte));
        }
        for (steps, change) in commands {
            let (command, words) = words(&steps, &change);
            bench.ask(command, &Vec::from_iter(words.iter().map(String::as_str)));
            let before = bench.rows.clone();
            for command in [JsonGet, JsonResp, JsonObjKeys, JsonStrLen, JsonMemory] {
                bench.ask(command, &[&words[0]]);
            }
            prop_assert_eq!(&bench.rows, &before);
            bench.ask(JsonStrAppend, &[&words[0], "\"a\""]);
        }
    }
}
