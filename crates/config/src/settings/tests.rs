use std::collections::HashSet;

use super::*;

#[test]
fn no_two_rows_share_a_name() {
    let (mut flags, mut shorts, mut parameters) = (HashSet::new(), HashSet::new(), HashSet::new());
    for setting in Setting::all() {
        let name = setting.name;
        assert!(flags.insert(name) && setting.aliases.iter().all(|it| flags.insert(it)), "{name}");
        assert!(setting.short.is_none_or(|short| shorts.insert(short)), "{name}");
        assert!(setting.redis_names().iter().all(|it| parameters.insert(it)), "{name}");
        assert!(!setting.is_live() || parameters.insert(&setting.name), "{name}");
    }
}

#[test]
fn every_row_has_help_and_refers_only_to_rows_that_exist() {
    let mut lines = HashSet::new();
    for setting in Setting::all() {
        let name = setting.name;
        assert!(!setting.help.is_empty() && !setting.help.ends_with('.'), "{name}");
        let named = setting.help.split(['`', ' ']).filter_map(|word| word.strip_prefix("--"));
        for other in named.chain(setting.shorthand_for) {
            assert!(Setting::named(other).is_some(), "{name} refers to {other}");
        }
        match setting.report {
            Report::Line { name: line, .. } => assert!(lines.insert(line), "{name}"),
            Report::PartOf(line) => assert!(lines.contains(line), "{name}"),
            Report::Omitted => {}
        }
    }
}
