//! Checks that the code of each package names every dependency in its manifest.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::{Source, has_path};

pub(super) fn unused_dependencies(root: &Path, sources: &[Source], breaches: &mut Vec<String>) {
    let mut packages = BTreeMap::<_, Vec<_>>::new();
    for source in sources {
        let mut manifests = Path::new(&source.path).ancestors().map(|it| it.join("Cargo.toml"));
        let manifest = manifests.find(|it| root.join(it).exists()).expect("the root has one");
        packages.entry(manifest).or_default().push(source);
    }
    for (manifest, sources) in packages {
        let text = fs::read_to_string(root.join(&manifest)).expect("a manifest is readable");
        for (number, name) in unused(&text, &sources) {
            breaches.push(format!("{}:{number}: no code uses {name}", manifest.display()));
        }
    }
}

/// The dependencies in `manifest` that no path in `sources` names, with their line numbers.
fn unused<'m>(manifest: &'m str, sources: &[&Source]) -> Vec<(usize, &'m str)> {
    let is_used = |name: &str| {
        // The library of a package such as `md-5` has no separator in its name.
        let (library, joined) = (name.replace('-', "_"), name.replace('-', ""));
        let paths = [format!("{library}::"), format!("{joined}::"), format!("use {library} as")];
        let mut lines = sources.iter().flat_map(|source| source.code());
        lines.any(|(_, line)| paths.iter().any(|path| has_path(line, path)))
    };
    let (mut lists_dependencies, mut found) = (false, Vec::new());
    for (number, line) in (1..).zip(manifest.lines()) {
        if line.starts_with('[') {
            lists_dependencies = line.ends_with("dependencies]") && !line.starts_with("[workspace");
        } else if lists_dependencies && line.starts_with(char::is_alphabetic) {
            let name = line.split([' ', '.', '=']).next().unwrap_or(line);
            found.extend((!is_used(name)).then_some((number, name)));
        }
    }
    found
}

#[test]
fn a_dependency_that_only_a_comment_or_a_longer_name_mentions_is_found() {
    let manifest = "[package]\nname = 'a'\n[dependencies]\nmd-5 = '1'\nio.workspace = true\n\
                    [dev-dependencies]\nsome-crate = '1'\nother = '1'\n";
    let text = "use md5::Md5;\nuse some_crate::radio::Dial; // other::Thing".into();
    let source = Source { path: "src/a.rs".into(), text };
    assert_eq!(unused(manifest, &[&source]), [(5, "io"), (8, "other")]);
}
