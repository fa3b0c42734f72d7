//! Checks that the relative links of all Markdown files resolve.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use ringlane_harness::repository;

/// Every Markdown file below `directory`, except in build output and hidden directories.
fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let entry = entry.expect("a readable entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }
        if entry.file_type().expect("a file type").is_dir() {
            files.extend(markdown_files(&entry.path()));
        } else if name.ends_with(".md") {
            files.push(entry.path());
        }
    }
    files
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The anchors of a page's headings, as GitHub derives them.
fn anchors(text: &str) -> HashSet<String> {
    let mut anchors = HashSet::new();
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut heading = String::new();
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(part) | Event::Code(part) => heading.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                let mut slug = heading.to_lowercase().replace(' ', "-");
                slug.retain(|letter| letter.is_alphanumeric() || letter == '-' || letter == '_');
                let repeats = seen.entry(slug.clone()).or_default();
                anchors.insert(if *repeats == 0 { slug } else { format!("{slug}-{repeats}") });
                *repeats += 1;
            }
            _ => {}
        }
    }
    anchors
}

/// The relative links and images in `text` that lead nowhere when it is stored at `page`.
fn broken_links(page: &Path, text: &str) -> Vec<String> {
    let directory = page.parent().expect("a page is in a directory");
    let resolves = |link: &str| match link.split_once('#') {
        None => directory.join(link).exists(),
        Some(("", anchor)) => anchors(text).contains(anchor),
        Some((file, anchor)) => fs::read_to_string(directory.join(file))
            .is_ok_and(|target| anchors(&target).contains(anchor)),
    };
    Parser::new_ext(text, Options::ENABLE_TABLES)
        .filter_map(|event| match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                Some(dest_url.into_string())
            }
            _ => None,
        })
        .filter(|link| !link.contains("://") && !resolves(link))
        .collect()
}

#[test]
fn relative_links_and_anchors_resolve() {
    let pages = markdown_files(repository());
    assert!(pages.contains(&repository().join("docs/reference/commands.md")), "{pages:?}");
    let mut broken = Vec::new();
    for page in &pages {
        let name = page.strip_prefix(repository()).expect("a page of the repository").display();
        broken.extend(broken_links(page, &read(page)).iter().map(|link| format!("{name}: {link}")));
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn missing_files_and_anchors_are_reported() {
    let text = "# The `--memory` flag\n# Twice\n# Twice\n\
                [a](#the---memory-flag) [b](#twice-1) [c](README.md#ringlane) `[d](code.md)`\n\
                [e](#twice-2) [f](README.md#absent) [g](absent.md) ![h](absent.png)\n";
    assert_eq!(
        broken_links(&repository().join("page.md"), text),
        ["#twice-2", "README.md#absent", "absent.md", "absent.png"]
    );
}
