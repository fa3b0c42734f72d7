//! Detects import cycles between the modules of a crate, from their `use` lines and inline paths.
//!
//! Only sibling modules are compared, and each includes its submodules: an import in `text/line.rs`
//! counts as an import of `text`. A module and its own submodules may import each other. Tests may
//! import anything.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, without_comment};

/// The trees of the product.
const TREES: [&str; 4] = ["src/", "crates/", "client/", "loadgen/"];

/// The names of the modules around a module, from the crate's root, and its own.
type Module = Vec<String>;

/// What each module imports: paths, and the names that they have there.
type Imports = BTreeMap<Module, Vec<(Vec<String>, String)>>;

/// Reports every import that is part of a circle, or lies between two.
pub(super) fn circles(sources: &[Source], breaches: &mut Vec<String>) {
    let mut crates: BTreeMap<&str, Imports> = BTreeMap::new();
    for source in sources {
        let Some((root, file)) = source.path.split_once("src/") else { continue };
        let module = module_of(file);
        if TREES.iter().any(|tree| source.path.starts_with(tree)) && !source.is_test() {
            crates.entry(root).or_default().insert(module, imports(source.without_tests()));
        }
    }
    for (root, imports) in &crates {
        for ((parent, from), to) in tied(imports) {
            let capacity = [&[format!("{root}src")], &parent[..]].concat().join("/");
            let what = "import each other, or by way of others";
            breaches.push(format!("{capacity}:0: {from} and {to} {what}"));
        }
    }
}

/// The module that a file below `src` is.
fn module_of(file: &str) -> Module {
    let file = file.trim_end_matches(".rs");
    let file = file.strip_suffix("/mod").unwrap_or(file);
    let is_root = ["lib", "main"].contains(&file);
    if is_root { Vec::new() } else { file.split('/').map(str::to_owned).collect() }
}

/// Pairs of siblings below a parent, of which the first imports the second and neither is free of circles.
fn tied(imports: &Imports) -> BTreeSet<((Module, String), String)> {
    let mut pairs = BTreeSet::new();
    for (module, uses) in imports {
        for (path, _) in uses {
            let Some(other) = home(imports, module, path, 0) else { continue };
            let same = module.iter().zip(&other).take_while(|(one, other)| one == other).count();
            if let (Some(from), Some(to)) = (module.get(same), other.get(same)) {
                pairs.insert(((module[..same].to_vec(), from.clone()), to.clone()));
            }
        }
    }
    // Whoever imports nobody, or is imported by nobody, is in no circle.
    loop {
        let before = pairs.len();
        let from: BTreeSet<_> = pairs.iter().map(|(from, _)| from.clone()).collect();
        let to: BTreeSet<_> =
            pairs.iter().map(|((parent, _), to)| (parent.clone(), to.clone())).collect();
        pairs.retain(|(one, other)| {
            to.contains(one) && from.contains(&(one.0.clone(), other.clone()))
        });
        if pairs.len() == before {
            return pairs;
        }
    }
}

/// The module in which the last name of `path` is declared; `None` if that is in another crate.
fn home(imports: &Imports, module: &Module, path: &[String], depth: usize) -> Option<Module> {
    let (mut at, mut rest) = (module.clone(), path);
    match rest.first()?.as_str() {
        "crate" => (at, rest) = (Module::new(), &rest[1..]),
        "self" => rest = &rest[1..],
        "super" => {}
        child if imports.contains_key(&[&at[..], &[child.to_owned()]].concat()) => {}
        _ => return None,
    }
    while rest.first().is_some_and(|name| name == "super") {
        at.pop()?;
        rest = &rest[1..];
    }
    while let Some(name) = rest.first() {
        let below = [&at[..], std::slice::from_ref(name)].concat();
        if !imports.contains_key(&below) {
            break;
        }
        (at, rest) = (below, &rest[1..]);
    }
    // A name that is itself imported there is at home elsewhere.
    let name = rest.first();
    let further = imports.get(&at)?.iter().find(|(_, known)| Some(known) == name && depth < 8);
    match further {
        Some((path, _)) => home(imports, &at, path, depth + 1),
        None => Some(at),
    }
}

/// What a file imports, other than for its tests. An inline path has no name.
fn imports(text: &str) -> Vec<(Vec<String>, String)> {
    let (mut found, mut statement, mut is_for_tests) = (Vec::new(), String::new(), false);
    for line in text.lines().map(|line| without_comment(line).trim()) {
        let visible = line.strip_prefix("pub").map(|line| line.trim_start_matches("(super)"));
        let visible = visible.map(|line| line.trim_start_matches("(crate)").trim_start());
        let tree = visible.unwrap_or(line).strip_prefix("use ").filter(|_| !is_for_tests);
        let is_code = !is_for_tests && !line.contains("pub(in ");
        is_for_tests = line == "#[cfg(test)]";
        match tree {
            Some(tree) => statement = tree.to_owned(),
            None if !statement.is_empty() => statement.push_str(line),
            None if is_code => found.extend(inline_paths(line).map(|path| (path, String::new()))),
            None => {}
        }
        if let Some(tree) = statement.strip_suffix(';') {
            flatten(tree, &[], &mut found);
            statement.clear();
        }
    }
    found
}

/// The paths in a line of code that begin with `crate` or `super`.
fn inline_paths(line: &str) -> impl Iterator<Item = Vec<String>> {
    let words = line.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    let paths = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    paths.map(|path| path.split("::").map(str::to_owned).collect())
}

/// Adds each path of a tree such as `a::{b, c::{self, D as E}}`, with the name that it gets.
fn flatten(tree: &str, above: &[String], found: &mut Vec<(Vec<String>, String)>) {
    let (head, inner) = tree.split_once('{').unwrap_or((tree, ""));
    let (head, renamed) =
        head.split_once(" as ").map_or((head, None), |(head, as_)| (head, Some(as_)));
    let names = head.split("::").map(str::trim).filter(|name| !name.is_empty());
    let mut path: Vec<String> = above.iter().cloned().chain(names.map(str::to_owned)).collect();
    let Some(inner) = inner.trim_end().strip_suffix('}') else {
        path.pop_if(|name| *name == "self" && !above.is_empty());
        let name = renamed.map(str::trim).or(path.last().map(String::as_str)).unwrap_or_default();
        let name = name.to_owned();
        return found.push((path, name));
    };
    let (mut depth, mut start) = (0, 0);
    for (at, letter) in inner.char_indices().chain([(inner.len(), ',')]) {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = inner[start..at].trim();
                if !part.is_empty() {
                    flatten(part, &path, found);
                }
                start = at + 1;
            }
            _ => {}
        }
    }
}

#[test]
fn circles_are_found_wherever_they_hide() {
    let breaches = |files: &[(&str, &str)]| {
        let source = |(path, text): &(&str, &str)| Source {
            path: format!("crates/x/src/{path}"),
            text: (*text).into(),
        };
        let mut breaches = Vec::new();
        circles(&files.iter().map(source).collect::<Vec<_>>(), &mut breaches);
        breaches.len()
    };
    let (lib, a) = (("lib.rs", "mod a;\npub use a::{self, A as Z};"), ("a.rs", "use super::b::B;"));
    assert_eq!(breaches(&[lib, a, ("b.rs", "use std::a::A;\nuse crate::Limits;")]), 0);
    assert_eq!(breaches(&[lib, a, ("b.rs", "use crate::a::A;")]), 2);
    assert_eq!(breaches(&[lib, a, ("b.rs", "use crate::{\n    Limits, Z, // renamed\n};")]), 2);
    assert_eq!(breaches(&[lib, a, ("b.rs", ""), ("b/c.rs", "pub(super) use crate::a;")]), 2);
    assert_eq!(breaches(&[lib, a, ("b.rs", "use super::c::C;"), ("c/mod.rs", "use super::a;")]), 3);
    assert_eq!(breaches(&[lib, a, ("b.rs", "fn f() -> u8 { g(super::a::A) }")]), 2);
    // A whole and its parts, and tests.
    assert_eq!(breaches(&[lib, a, ("b.rs", "use c::C;"), ("b/c.rs", "use super::B;")]), 0);
    assert_eq!(breaches(&[lib, a, ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a::A;")]), 0);
    assert_eq!(breaches(&[lib, a, ("b.rs", ""), ("b/tests.rs", "use crate::a::A;")]), 0);
}
