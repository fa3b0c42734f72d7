//! `docs/commands.md` lists what the tables of commands hold. `RINGLANE_RENEW=1` writes it anew.

use std::fmt::Write;

use ringlane_protocol::MEMCACHED_COMMANDS;
use ringlane_protocol::compact::OPCODES;
use ringlane_protocol::resp::RespCommand;
use ringlane_types::command::{Access, CommandSpec, Gather};

const PAGE: &str = "docs/commands.md";

const HEAD: &str = "\
# Commands

Every command of every protocol, from the tables that the server itself uses. `tests/repo/commands_page.rs`
compares this page with them, and writes it anew with `RINGLANE_RENEW=1 cargo test --test repo commands_page`.

*Access* says what a command does to its keys, and so how it is replicated: a *read* is answered by a read
quorum, an *overwrite* goes to a write quorum as it is, a *write* is computed from what a quorum holds.
Where options can ask for more, the most that they can ask for stands behind it: `mg` is a read, and a
write with the flags that give a new deadline or create the item; storing is a write if it depends on a
CAS token.
*Categories* are what permissions are given for. A request of [HTTP](http.md) counts as a command of memcached.
";

fn access(spec: &CommandSpec) -> String {
    let name = |access| match access {
        Access::None => "",
        Access::Read => "read",
        Access::Write => "write",
        Access::Overwrite => "overwrite",
    };
    match spec.access == spec.access_max {
        true => name(spec.access).to_owned(),
        false => format!("{}, at most {}", name(spec.access), name(spec.access_max)),
    }
}

fn table<'s>(page: &mut String, title: &str, specs: impl Iterator<Item = &'s CommandSpec>) {
    let _ = writeln!(page, "\n## {title}\n");
    let _ = writeln!(page, "| command | does | access | answer for several keys | categories |");
    let _ = writeln!(page, "| --- | --- | --- | --- | --- |");
    for spec in specs {
        let name = spec.name.replace('|', " ");
        let usage = format!("{name} {}", spec.arguments).trim().replace('|', "\\|");
        let gather = match spec.gather {
            _ if !spec.keys.are_many() => "",
            Gather::Each => "one each",
            Gather::Sum => "their sum",
            Gather::List => "a list",
            Gather::All => "one for all",
        };
        let categories: Vec<_> = spec.categories.names().collect();
        let (summary, categories) = (spec.summary, categories.join(" "));
        let _ = writeln!(
            page,
            "| `{usage}` | {summary} | {} | {gather} | {categories} |",
            access(spec)
        );
    }
}

#[test]
fn the_page_of_commands_is_what_the_tables_say() {
    let mut page = HEAD.to_owned();
    table(&mut page, "memcached: text, meta and binary", MEMCACHED_COMMANDS.iter());
    table(&mut page, "The compact binary protocol", OPCODES.iter().map(|spec| &spec.command));
    let above = RespCommand::ALL.iter().filter(|command| !command.is_subcommand());
    let resp = above.flat_map(|&above| std::iter::once(above).chain(above.subcommands()));
    table(&mut page, "Redis' protocol", resp.map(|command| &command.spec().command));
    if std::env::var_os("RINGLANE_RENEW").is_some() {
        std::fs::write(PAGE, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(PAGE).unwrap_or_default();
    let differs = page.lines().zip(written.lines()).find(|(told, there)| told != there);
    assert_eq!(
        differs, None,
        "renew {PAGE}: RINGLANE_RENEW=1 cargo test --test repo commands_page"
    );
    assert_eq!(page.lines().count(), written.lines().count(), "renew {PAGE} as its head says");
}
