//! `ringlane monitor`: prints the events of memcached's `watch` command, as text lines or as JSON
//! objects.

use clap::Args;

use super::stats::object_of_words;
use super::{NodeArguments, Outcome};
use crate::client::text;
use ringlane_config::values::printable;

/// What is watched.
#[derive(Args, Debug)]
pub struct MonitorArguments {
    /// The kinds of events to print
    #[arg(
        value_name = "KIND",
        value_parser = ["fetchers", "mutations", "deletions", "evictions", "connevents"],
        default_values = ["fetchers", "mutations", "deletions", "evictions"]
    )]
    kinds: Vec<String>,
    /// Only keys that match this glob pattern (*, ?, [a-z])
    #[arg(long = "match", value_name = "PATTERN", value_parser = word)]
    pattern: Option<String>,
    /// Only this user's requests
    #[arg(long, value_name = "NAME", value_parser = word)]
    user: Option<String>,
    /// Exit after this many lines
    #[arg(long, value_name = "NUMBER", value_parser = super::count)]
    count: Option<usize>,
    #[command(flatten)]
    pub(super) node: NodeArguments,
}

/// What can stand in a line of the text protocol.
fn word(text: &str) -> Result<String, &'static str> {
    let is_word = !text.is_empty() && !text.contains(|c: char| c == ' ' || c.is_control());
    is_word.then(|| text.into()).ok_or("is not one word: in a pattern, ? stands for a space")
}

pub(super) fn run(arguments: &MonitorArguments) -> Outcome {
    let MonitorArguments { kinds, pattern, user, count, node } = arguments;
    node.require_client_port("monitor")?;
    let mut words = kinds.clone();
    words.extend(pattern.iter().map(|pattern| format!("match={pattern}")));
    words.extend(user.iter().map(|user| format!("user={user}")));
    let (mut outcome, mut printed) = (Ok(()), 0);
    let watched = text::watch(node.port(), &words.join(" "), |line| {
        outcome = node.print(&object_of_words(line), &printable(line));
        printed += 1;
        outcome.is_ok() && count.is_none_or(|count| printed < count)
    });
    watched.map_err(|error| node.port().complaint(&error))?;
    outcome
}
