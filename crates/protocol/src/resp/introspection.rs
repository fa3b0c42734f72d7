//! COMMAND and its subcommands: renders the command table in the format that Redis clients expect.

use super::RespCommand;
use super::options::{Refusal, SYNTAX};
use crate::resp::flags;
use ringlane_types::call::Arguments;
use ringlane_types::command::Keyword;
use ringlane_types::command::{Access, Categories, Keys};
use ringlane_types::data::DataWriter;
use ringlane_types::glob::{PATTERN_BYTES_MAX, Pattern};
use ringlane_types::program::ProgramCall;
use ringlane_types::program::key_count;

/// Writes the reply to COMMAND, or to one of its subcommands, with these arguments.
pub(super) fn describe(command: RespCommand, names: Arguments<'_>, reply: &mut DataWriter<'_>) {
    let all = || RespCommand::ALL.iter().copied();
    let is_above = |command: &RespCommand| !command.is_subcommand();
    match command {
        RespCommand::CommandCount => reply.integer(all().filter(is_above).count() as i64),
        RespCommand::CommandInfo if !names.0.is_empty() => {
            reply.list(names.count());
            for name in names {
                match find(name) {
                    Some(command) => information(command, reply),
                    None => reply.null(),
                }
            }
        }
        RespCommand::CommandDocs => {
            let named: Vec<_> = match names.0.is_empty() {
                true => all().filter(is_above).collect(),
                false => names.filter_map(find).collect(),
            };
            reply.map(named.len());
            named.into_iter().for_each(|command| documentation(command, reply));
        }
        _ => {
            reply.list(all().filter(is_above).count());
            all().filter(is_above).for_each(|command| information(command, reply));
        }
    }
}

/// Writes the reply to `MODULE LIST`. The versions are the first with all commands that are here.
pub(super) fn modules(reply: &mut DataWriter<'_>) {
    const MODULES: [(&str, i64); 3] = [("ReJSON", 20600), ("bf", 20404), ("redis-cell", 1)];
    reply.list(MODULES.len());
    for (name, version) in MODULES {
        reply.map(4);
        [b"name", name.as_bytes(), b"ver"].into_iter().for_each(|it| reply.bytes(it));
        reply.integer(version);
        [&b"path"[..], b"", b"args"].into_iter().for_each(|it| reply.bytes(it));
        reply.list(0);
    }
}

/// The commands that `COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN value]` names.
pub(super) fn listed(mut words: Arguments<'_>) -> Result<Vec<RespCommand>, Refusal> {
    let mut commands = RespCommand::ALL.to_vec();
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let (filter, value) = match [(); 4].map(|()| words.next()) {
        [None, ..] => return Ok(commands),
        [Some(first), Some(filter), Some(value), None] if is(first, "FILTERBY") => (filter, value),
        _ => return Err(SYNTAX),
    };
    if is(filter, "MODULE") {
        commands.retain(|it| it.module().is_some_and(|name| is(value, name)));
    } else if is(filter, "ACLCAT") {
        commands.retain(|it| it.spec().command.categories.names().any(|name| is(value, name)));
    } else if is(filter, "PATTERN") {
        let pattern = Some(value).filter(|value| value.len() <= PATTERN_BYTES_MAX);
        let pattern = pattern.and_then(|value| Pattern::new(&value.to_ascii_uppercase()));
        let pattern = pattern.ok_or("ERR the pattern is too long")?;
        commands.retain(|it| pattern.matches(it.spec().command.name.as_bytes()));
    } else {
        return Err(SYNTAX);
    }
    Ok(commands)
}

/// Writes the reply to `help`, the HELP subcommand of a command: two lines for each sibling
/// subcommand.
pub(super) fn help(help: RespCommand, reply: &mut DataWriter<'_>) {
    let words =
        |command: RespCommand| command.spec().command.name.split_once('|').expect("a subcommand");
    let (above, _) = words(help);
    let siblings = || RespCommand::named(above.as_bytes()).expect("it has a row").subcommands();
    reply.list(1 + 2 * siblings().count());
    reply.word(&format!("{above} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for sibling in siblings() {
        let spec = &sibling.spec().command;
        reply.word(format!("{} {}", words(sibling).1, spec.arguments).trim_end());
        reply.word(&format!("    {}", spec.summary));
    }
}

/// The keys of a command, as COMMAND GETKEYS returns them. Errors use Redis' wording.
pub(super) fn keys_of<'b>(words: Arguments<'b>) -> Result<Vec<&'b [u8]>, Refusal> {
    let mut rest = words;
    let command = rest.next().and_then(RespCommand::named);
    let mut command = command.ok_or("ERR Invalid command specified")?;
    if command.has(flags::SUBCOMMANDS) {
        command = rest.next().and_then(|word| command.subcommand(word)).unwrap_or(command);
    }
    let count = words.count();
    if !command.spec().accepts(count) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    if command.spec().command.keys == Keys::NONE {
        return Err("ERR The command has no key arguments".into());
    }
    Ok(keys_among(command, words, count).collect())
}

/// A key, and how a command uses it in Redis' terms.
pub(super) type FlaggedKey<'b> = (&'b [u8], &'static [&'static str]);

/// The keys of a command, as COMMAND GETKEYSANDFLAGS returns them.
pub(super) fn keys_with_flags(words: Arguments<'_>) -> Result<Vec<FlaggedKey<'_>>, Refusal> {
    use RespCommand::*;
    const READ: &[&str] = &["RO", "access"];
    let keys = keys_of(words)?;
    let command = { words }.next().and_then(RespCommand::named).expect("it has keys");
    let program = command.program(behind_name(words));
    let flags = |key: &[u8]| -> &'static [&'static str] {
        let is_target =
            |call: ProgramCall<'_>| call.target().is_some_and(|it| std::ptr::eq(it, key));
        match (command, program) {
            (Del | Unlink, _) => &["RM", "delete"],
            (LMove | BLMove | RPopLPush | BRPopLPush | SMove, Some(call)) if is_target(call) => {
                &["RW", "insert"]
            }
            (_, Some(call)) if is_target(call) => &["OW", "update"],
            (_, Some(call)) if call.kind.takes() => &["RW", "access", "delete"],
            (Set | SetEx | PSetEx | MSet, _) => &["OW", "update"],
            (_, None) if command.spec().command.access_max > Access::Read => {
                &["RW", "access", "update"]
            }
            _ => READ,
        }
    };
    Ok(keys.into_iter().map(|key| (key, flags(key))).collect())
}

/// The keys among the `count` words of a command.
pub(super) fn keys_among(
    command: RespCommand,
    words: Arguments<'_>,
    count: usize,
) -> impl Iterator<Item = &[u8]> {
    // Some programs have keys among their options.
    let program = command.program(behind_name(words));
    let keys = if program.is_some() { Keys::NONE } else { command.spec().command.keys };
    // A negative position of the last key counts from the end.
    let end = if keys.last < 0 { count as i64 + 1 } else { 1 } + i64::from(keys.last);
    let end = if keys.first == 0 { 0 } else { end as usize };
    let placed = words.take(end).skip(keys.first as usize).step_by(keys.step.max(1) as usize);
    let mut rest = words.take(count).skip(keys.counted as usize);
    let counted = if keys.counted == 0 { 0 } else { key_count(rest.next()) };
    placed.chain(rest.take(counted)).chain(program.into_iter().flat_map(|call| call.keys()))
}

/// The words of a command after its name.
pub(super) fn behind_name(mut words: Arguments<'_>) -> Arguments<'_> {
    words.next();
    words
}

/// The command or subcommand with this name: `client|kill`.
fn find(name: &[u8]) -> Option<RespCommand> {
    match name.iter().position(|&byte| byte == b'|') {
        Some(end) => RespCommand::named(&name[..end])?.subcommand(&name[end + 1..]),
        None => RespCommand::named(name),
    }
}

/// Writes the command's name in lower case, as Redis does.
pub(super) fn name(command: RespCommand, reply: &mut DataWriter<'_>) {
    reply.bytes(command.spec().command.name.to_lowercase().as_bytes());
}

/// Name, arity, flags, first key, last key, step, categories, tips, key specifications, subcommands.
fn information(command: RespCommand, reply: &mut DataWriter<'_>) {
    let row = command.spec();
    let spec = &row.command;
    let mut flags = Vec::new();
    match spec.access_max {
        Access::Read => flags.push("readonly"),
        Access::Write | Access::Overwrite => flags.push("write"),
        Access::None => {}
    }
    if command.may_grow() {
        flags.push("denyoom");
    }
    if spec.categories.contain(Categories::ADMIN) {
        flags.push("admin");
    }
    if spec.categories.contain(Categories::PUBSUB) {
        flags.push("pubsub");
    }
    if spec.categories.contain(Categories::FAST) {
        flags.push("fast");
    }
    if spec.keys.are_movable() {
        flags.push("movablekeys");
    }
    reply.list(10);
    name(command, reply);
    reply.integer(row.arity.into());
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.word(flag));
    for position in [spec.keys.first, spec.keys.last, spec.keys.step] {
        reply.integer(position.into());
    }
    reply.set(spec.categories.names().count());
    spec.categories.names().for_each(|name| reply.word(&format!("@{name}")));
    reply.list(0);
    key_specifications(command, reply);
    reply.list(command.subcommands().count());
    command.subcommands().for_each(|below| information(below, reply));
}

/// Writes where a command's keys are, for cluster clients.
fn key_specifications(command: RespCommand, reply: &mut DataWriter<'_>) {
    let (keys, access) = (command.spec().command.keys, command.spec().command.access_max);
    let step = if command == RespCommand::MSetEx { 2 } else { 1 };
    let range =
        |last, step, limit| ("range", [("lastkey", last), ("keystep", step), ("limit", limit)]);
    // The keyword or else the index at which the search begins, and how the keys are found.
    let mut all = Vec::new();
    if keys.first > 0 {
        let last = if keys.last < 0 { keys.last } else { keys.last - keys.first };
        all.push((None, keys.first, range(last, keys.step, 0)));
    }
    // Clients route by the name of a shard channel, or by a cursor, as by a key.
    match command {
        RespCommand::SPublish | RespCommand::ClusterScan => all.push((None, 1, range(0, 1, 0))),
        RespCommand::SSubscribe | RespCommand::SUnsubscribe => all.push((None, 1, range(-1, 1, 0))),
        _ => {}
    }
    if keys.counted > 0 {
        all.push((
            None,
            keys.counted,
            ("keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", step)]),
        ));
    }
    match keys.keyword {
        Some(Keyword::Streams) => all.push((Some("STREAMS"), 1, range(-1, 1, 2))),
        Some(Keyword::Store) => {
            all.extend(["STORE", "STOREDIST"].map(|it| (Some(it), 2, range(0, 1, 0))))
        }
        None => {}
    }
    let words = |reply: &mut DataWriter<'_>, words: &[&str]| {
        words.iter().for_each(|it| reply.bytes(it.as_bytes()))
    };
    reply.list(all.len());
    for (keyword, index, (kind, fields)) in all {
        reply.map(3);
        reply.bytes(b"flags");
        reply.set(1);
        reply.word(match access {
            _ if keys == Keys::NONE => "not_key",
            Access::Write | Access::Overwrite => "RW",
            Access::Read | Access::None => "RO",
        });
        reply.bytes(b"begin_search");
        reply.map(2);
        words(reply, &["type", if keyword.is_some() { "keyword" } else { "index" }, "spec"]);
        reply.map(1 + usize::from(keyword.is_some()));
        match keyword {
            Some(keyword) => words(reply, &["keyword", keyword, "startfrom"]),
            None => reply.bytes(b"index"),
        }
        reply.integer(index.into());
        reply.bytes(b"find_keys");
        reply.map(2);
        words(reply, &["type", kind, "spec"]);
        reply.map(fields.len());
        for (name, number) in fields {
            reply.bytes(name.as_bytes());
            reply.integer(number.into());
        }
    }
}

fn documentation(command: RespCommand, reply: &mut DataWriter<'_>) {
    let row = command.spec();
    name(command, reply);
    reply.map(2 + usize::from(command.has(flags::SUBCOMMANDS)));
    reply.bytes(b"summary");
    reply.bytes(row.command.summary.as_bytes());
    reply.bytes(b"since");
    reply.bytes(row.command.since.as_bytes());
    if command.has(flags::SUBCOMMANDS) {
        reply.bytes(b"subcommands");
        reply.map(command.subcommands().count());
        command.subcommands().for_each(|below| documentation(below, reply));
    }
}
