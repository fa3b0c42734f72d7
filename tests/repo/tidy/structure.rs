//! Checks the structure that `ARCHITECTURE.md` describes: which crate may know which, and how large crates and
//! folders may grow.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{Source, has_path};

/// A crate, and those that it must not depend on, even by way of others.
const UNKNOWN: [(&str, &[&str]); 8] = [
    ("io", &["cluster-types", "config", "metrics"]),
    ("config", &["cluster"]),
    ("metrics", &["cluster"]),
    ("admin", &["cluster"]),
    ("store", &["cluster", "scripts"]),
    ("cluster", &["coordinator", "replication"]),
    ("coordinator", &["replication", "engine"]),
    ("replication", &["engine"]),
];

/// A folder, and the modules of its crate that it must not name: a mode can be read without the others.
const UNNAMED: [(&str, &[&str]); 2] = [
    ("crates/coordinator/src/groups", &["quorum", "legacy"]),
    ("crates/coordinator/src/quorum", &["groups", "legacy"]),
];

/// The folders in which a decision by the mode is an exhaustive `match`, in place or in a method of `Mode`.
const MATCHING: [&str; 8] = [
    "crates/cluster",
    "crates/config/",
    "crates/coordinator/",
    "crates/core/",
    "crates/engine/",
    "crates/metrics/",
    "crates/replication/",
    "src/",
];

/// The lines of a crate without its tests.
const CRATE_LINES_MAX: usize = 25_000;
/// The modules side by side in a folder, without its tests.
const FOLDER_MODULES_MAX: usize = 25;

/// The Ringlane crates that each one names in its manifest, without their prefix.
type Dependencies = BTreeMap<String, Vec<String>>;

pub(super) fn layers(root: &Path, breaches: &mut Vec<String>) {
    let folders = fs::read_dir(root.join("crates")).expect("there are crates").flatten();
    let folders = folders.map(|entry| entry.path()).chain([root.join("client")]);
    let manifests = folders.map(|folder| fs::read_to_string(folder.join("Cargo.toml")).unwrap());
    let dependencies = Dependencies::from_iter(manifests.map(|text| read_manifest(&text)));
    for (name, unknown) in UNKNOWN {
        let known = reachable(name, &dependencies);
        for other in unknown.iter().filter(|other| known.contains(**other)) {
            breaches.push(format!("Cargo.toml:0: ringlane-{name} depends on ringlane-{other}"));
        }
    }
}

/// The name of a package, and its dependencies other than those of its tests.
fn read_manifest(text: &str) -> (String, Vec<String>) {
    let name = text.lines().find_map(|line| line.strip_prefix("name = \"ringlane-"));
    let section = text.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let names = section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.strip_prefix("ringlane-")?.split([' ', '.']).next());
    let name = name.expect("every crate has the prefix").trim_end_matches('"');
    (name.into(), names.map(String::from).collect())
}

fn reachable<'d>(name: &str, dependencies: &'d Dependencies) -> BTreeSet<&'d str> {
    let direct = dependencies[name].iter().map(String::as_str);
    direct.flat_map(|other| reachable(other, dependencies).into_iter().chain([other])).collect()
}

pub(super) fn modes(source: &Source, breaches: &mut Vec<String>) {
    let rule = UNNAMED.iter().find(|(folder, _)| source.path.starts_with(folder));
    let Some((_, modules)) = rule else { return };
    for (number, line) in source.code() {
        let is_named = |module: &&&str| has_path(line, &format!("crate::{module}"));
        for module in modules.iter().filter(is_named) {
            breaches.push(format!("{}:{number}: names the other mode {module}", source.path));
        }
    }
}

pub(super) fn mode_comparisons(source: &Source, breaches: &mut Vec<String>) {
    if source.is_test() || !MATCHING.iter().any(|folder| source.path.starts_with(folder)) {
        return;
    }
    let comparisons = ["== Mode::", "!= Mode::", "== Some(Mode::", "!= Some(Mode::"];
    for (number, line) in source.code() {
        if comparisons.iter().any(|comparison| line.contains(comparison)) {
            breaches.push(format!("{}:{number}: compares the mode: match it", source.path));
        }
    }
}

pub(super) fn sizes(sources: &[Source], breaches: &mut Vec<String>) {
    let mut lines = BTreeMap::<&str, usize>::new();
    let mut modules = BTreeMap::<&str, usize>::new();
    for source in sources.iter().filter(|source| source.is_product() && !source.is_test()) {
        let Some((package, _)) = source.path.split_once("src/") else { continue };
        *lines.entry(package).or_default() += source.without_tests().lines().count();
        let module = source.path.strip_suffix("/mod.rs").unwrap_or(&source.path);
        let (folder, name) = module.rsplit_once('/').expect("it lies in src");
        *modules.entry(folder).or_default() += usize::from(!["lib.rs", "main.rs"].contains(&name));
    }
    for (package, count) in lines.into_iter().filter(|(_, count)| *count > CRATE_LINES_MAX) {
        breaches.push(format!("{package}src:0: {count} lines: split the crate"));
    }
    for (folder, count) in modules.into_iter().filter(|(_, count)| *count > FOLDER_MODULES_MAX) {
        breaches.push(format!("{folder}:0: {count} modules side by side: group them"));
    }
}

#[test]
fn a_dependency_counts_by_way_of_others_unless_only_tests_have_it() {
    let dependencies = Dependencies::from_iter(
        [
            "name = \"ringlane-a\"\n[dependencies]\nringlane-b.workspace = true\n[dev-dependencies]\nringlane-d = 1",
            "name = \"ringlane-b\"\n[dependencies]\nringlane-c = { workspace = true }",
            "name = \"ringlane-c\"",
        ]
        .map(read_manifest),
    );
    assert_eq!(reachable("a", &dependencies), ["b", "c"].into());
}

#[test]
fn a_crowded_folder_and_a_long_crate_are_found() {
    let breaches = |modules: usize, text: String| {
        let source =
            |number| Source { path: format!("crates/x/src/m{number}.rs"), text: text.clone() };
        let mut breaches = Vec::new();
        sizes(&Vec::from_iter((0..modules).map(source)), &mut breaches);
        breaches.len()
    };
    assert_eq!(breaches(25, "\n".repeat(1000) + "#[cfg(test)]\nmod tests {\n}"), 0);
    assert_eq!(breaches(25, "\n".repeat(1001)), 1);
    assert_eq!(breaches(26, String::new()), 1);
}

#[test]
fn a_mod_file_counts_for_the_parent_of_its_folder() {
    let source = |number| Source { path: format!("src/m{number}/mod.rs"), text: String::new() };
    let mut breaches = Vec::new();
    sizes(&Vec::from_iter((0..26).map(source)), &mut breaches);
    assert_eq!(breaches, ["src:0: 26 modules side by side: group them"]);
}

#[test]
fn a_mode_that_names_another_is_found() {
    let text = "use crate::legacy::Intent;\nuse crate::state::Turn; // crate::quorum".into();
    let mut breaches = Vec::new();
    modes(&Source { path: "crates/coordinator/src/groups/a.rs".into(), text }, &mut breaches);
    assert_eq!(breaches.len(), 1);
}

#[test]
fn a_comparison_of_the_mode_is_found() {
    let text = "mode != Mode::Store\nlet mode = Mode::Cache;".into();
    let mut breaches = Vec::new();
    mode_comparisons(&Source { path: "src/a.rs".into(), text }, &mut breaches);
    assert_eq!(breaches.len(), 1);
}
