//! Fences the coordinator's `legacy` module. The dispatcher may call all of it, and other folders only the listed hooks.

use super::Source;

const COORDINATOR: &str = "crates/coordinator/src/";

/// The paths that may call anything.
const UNFENCED: [&str; 5] = ["dispatch", "legacy", "lib.rs", "report.rs", "tests"];

/// The hooks that each folder calls in the middle of a step. The lists may only shrink.
const HOOKS: [(&str, &str); 4] = [
    ("commands", "is_undecided"),
    ("reads", "has_intents_on is_undecided redact"),
    (
        "quorum",
        "apply_decision await_recovery clear_message close_own commit_own delays drop_witness \
         end_write_back is_atomic is_undecided on_write_back_reply on_write_reply record_sighting \
         redact wake_recovery would_bury",
    ),
    (
        "transaction",
        "can_be_intent clear_entries continue_write_back has_atomic_commit has_intents_on is_atomic \
         is_full is_undecided open_own record_sighting track_transaction",
    ),
];

pub(super) fn fence(sources: &[Source], breaches: &mut Vec<String>) {
    let is_in = |source: &Source, folder: &str| {
        source.path.strip_prefix(COORDINATOR).is_some_and(|path| path.starts_with(folder))
    };
    let legacy = sources.iter().filter(|source| is_in(source, "legacy"));
    let methods = Vec::from_iter(legacy.flat_map(methods_of));
    let is_fenced =
        |source: &&Source| is_in(source, "") && !UNFENCED.iter().any(|path| is_in(source, path));
    for source in sources.iter().filter(is_fenced) {
        let hooks = HOOKS.iter().find(|(folder, _)| is_in(source, folder));
        let is_hook =
            |name| hooks.is_some_and(|(_, list)| list.split(' ').any(|hook| hook == name));
        let code = String::from_iter(source.code().flat_map(|(_, line)| line.split_whitespace()));
        for Method { name, call } in &methods {
            if code.contains(call.as_str()) && !is_hook(*name) {
                breaches.push(format!(
                    "{}:0: calls {name} of legacy: leave it to dispatch",
                    source.path
                ));
            }
        }
    }
}

/// A method that code outside `legacy` can reach.
struct Method<'s> {
    name: &'s str,
    /// The text of a call, without spaces.
    call: String,
}

fn methods_of(source: &Source) -> Vec<Method<'_>> {
    let mut methods = Vec::new();
    let mut receiver = None;
    for (_, line) in source.code() {
        if let Some(owner) = line.strip_prefix("impl ") {
            receiver = match owner.split(['<', ' ']).next() {
                Some("OptionalLegacy") => Some("legacy"),
                Some("Coordinator" | "Shared" | "Topology") => Some(""),
                _ => None,
            };
        } else if let Some(receiver) = receiver
            && line.starts_with("    pub")
            && let Some((_, signature)) = line.split_once(" fn ")
            && let Some(name) = signature.split(['<', '(']).next()
        {
            methods.push(Method { name, call: format!("{receiver}.{name}(") });
        }
    }
    methods
}

#[test]
fn a_call_that_is_no_hook_of_its_folder_is_found() {
    let source =
        |path, text: &str| Source { path: format!("{COORDINATOR}{path}"), text: text.into() };
    let breaches = |path| {
        let legacy =
            source("legacy/hooks.rs", "impl OptionalLegacy {\n    pub(crate) fn redact() {}");
        let mut breaches = Vec::new();
        fence(&[legacy, source(path, "self.legacy\n    .redact(key)")], &mut breaches);
        breaches.len()
    };
    assert_eq!(["groups/a.rs", "quorum/a.rs", "dispatch/a.rs"].map(breaches), [1, 0, 0]);
}
