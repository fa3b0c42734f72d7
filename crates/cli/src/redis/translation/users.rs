//! Translates Redis' password, its ACLs and its renamed commands into a users file.
//!
//! A user who cannot be translated is disabled, so nobody gains a permission.

use ringlane_config::values::printable;
use ringlane_protocol::compact::OPCODES;
use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::{MEMCACHED_COMMANDS, is_command};
use ringlane_sys::secret_file::as_text;
use ringlane_types::command::Categories;
use ringlane_types::users::{Rights, Users};

use super::Translator;
use super::Verdict::{Blocking, Differs, Irrelevant, Translated};
use crate::redis::conf::{lines, shown};

/// The name of the users file.
pub(crate) const FILE: &str = "users.acl";
const DEFAULT: &[u8] = b"default";

/// Who may connect.
pub(super) struct Access {
    /// `None` if there are only anonymous clients, who may do everything.
    pub users: Option<Users>,
    /// Whether the user `default` needs no password.
    pub is_open: bool,
}

/// A user's name and rules, with the directive that has led to them.
struct Definition {
    at: usize,
    name: Vec<u8>,
    rules: Vec<Vec<u8>>,
}

pub(super) fn translate(translator: &mut Translator<'_>) -> Result<Access, String> {
    renamed_commands(translator)?;
    let mut users = Users::open();
    let password = translator.given("requirepass");
    if let Some(at) = password {
        let rule = [b">", translator.directive(at).value()?].concat();
        translator.judge(at, Translated, "the password of the user default");
        if users.set(DEFAULT, [&rule[..]].into_iter(), is_command).is_err() {
            translator.judge(at, Blocking, "the password is too long");
            disable(&mut users, DEFAULT);
        }
    }
    let file = translator.given("aclfile");
    let definitions = definitions(translator, file, &mut users)?;
    let mut has_all_channels = false;
    if let Some(at) = translator.last("acl-pubsub-default") {
        has_all_channels =
            translator.choice(at, &["allchannels", "resetchannels"])? == "allchannels";
        translator.judge(at, Translated, "each user's rules have the result");
    }
    for definition in &definitions {
        define(translator, &mut users, definition, has_all_channels);
    }
    match password {
        Some(at) if definitions.iter().any(|it| it.name == DEFAULT) => {
            let text = "as in Redis, the rules of the user default replace this password";
            translator.judge(at, Differs, text);
        }
        Some(at) if file.is_some() => {
            let text = "Redis ignores this password beside `aclfile`, but Ringlane requires it";
            translator.judge(at, Differs, text);
        }
        _ => {}
    }
    let open = users.open_default();
    let is_open = open.is_some();
    if users.count() == 1 && open.is_some_and(|it| it.rights().are_unlimited()) {
        return Ok(Access { users: None, is_open });
    }
    let at = file.or(definitions.first().map(|it| it.at)).or(password);
    let at = at.expect("only these directives change the users");
    translator.set(at, "auth-file", FILE);
    if is_open {
        let text = "the user default has no password, but with users every client must log in: \
                    give it one, or turn it off";
        translator.judge(at, Blocking, text);
    }
    Ok(Access { users: Some(users), is_open })
}

fn renamed_commands(translator: &mut Translator<'_>) -> Result<(), String> {
    for at in translator.all("rename-command") {
        let directive = translator.directive(at);
        let [old, new] = &directive.values[..] else {
            return Err(directive.complaint("takes a command and its new name"));
        };
        // The new name serves as a password.
        let name = printable(&String::from_utf8_lossy(old).to_ascii_lowercase());
        if new.is_empty() && RespCommand::named(old).is_none() {
            translator.judge(at, Irrelevant, "Ringlane lacks the command that it removes");
        } else {
            let text = format!(
                "commands keep their names, so {name} would be open: deny it with `-{name}` in the \
                 `user` lines instead"
            );
            translator.judge(at, Blocking, &text);
        }
    }
    Ok(())
}

/// The users of the `user` lines, or of the ACL `file`.
fn definitions(
    translator: &mut Translator<'_>,
    file: Option<usize>,
    users: &mut Users,
) -> Result<Vec<Definition>, String> {
    let mut all = Vec::new();
    for at in translator.all("user") {
        let directive = translator.directive(at);
        let (name, rules) =
            directive.values.split_first().ok_or_else(|| directive.complaint("needs a name"))?;
        if file.is_some() {
            return Err(directive.complaint("cannot be used with `aclfile`: keep one of them"));
        }
        all.push(Definition { at, name: name.clone(), rules: rules.into() });
    }
    let Some(at) = file else { return Ok(all) };
    let path = translator.directory.join(translator.directive(at).text()?);
    translator.judge(at, Translated, "");
    let text = translator.machine.read(&path).and_then(|it| as_text(&it)).unwrap_or_else(|why| {
        translator.judge(at, Blocking, &format!("{} {why}", shown(&path)));
        disable(users, DEFAULT);
        Vec::new().into()
    });
    for (line, number) in lines(&text) {
        let words = line.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty());
        let words = Vec::from_iter(words.map(<[u8]>::to_vec));
        match &words[..] {
            [keyword, name, rules @ ..] if keyword == b"user" => {
                all.push(Definition { at, name: name.clone(), rules: rules.into() });
            }
            _ => return Err(format!("{}:{number}: write user NAME RULE...", shown(&path))),
        }
    }
    Ok(all)
}

fn define(
    translator: &mut Translator<'_>,
    users: &mut Users,
    definition: &Definition,
    has_all_channels: bool,
) {
    let Definition { at, name, rules } = definition;
    let user = format!("user {}", printable(&String::from_utf8_lossy(name)));
    let reset: &[&[u8]] = if has_all_channels { &[b"reset", b"allchannels"] } else { &[b"reset"] };
    let expanded = rules.iter().flat_map(|rule| match rule.eq_ignore_ascii_case(b"reset") {
        true => reset.to_vec(),
        false => vec![&rule[..]],
    });
    let outcome = match name.contains(&b':') {
        true => Err("a name cannot have a colon".into()),
        false => users.set(name, reset.iter().copied(), is_command),
    };
    let outcome = outcome.and_then(|()| users.set(name, expanded, is_command));
    match outcome.and_then(|()| close_other_protocols(users, name, rules)) {
        Ok(false) => translator.judge(*at, Translated, &user),
        Ok(true) => {
            let text = format!(
                "{user} is also denied the commands that only other protocols have, such as \
                 flush_all and stats, which would evade the denied names"
            );
            translator.judge(*at, Differs, &text);
        }
        Err(why) => {
            let why =
                why.replacen("ERR ", "", 1).replacen("Error in ACL SETUSER modifier", "rule", 1);
            translator.judge(*at, Blocking, &format!("{user} would be disabled ({why})"));
            disable(users, name);
        }
    }
    if users.named(name).is_some_and(|it| watches_without_monitor(it.rights())) {
        translator.set(*at, "disable-watch", "true");
        let text =
            format!("MONITOR is off for all, since {user} could use memcached's watch instead");
        translator.judge(*at, Differs, &text);
    }
}

/// The port also speaks protocols with other names for the same effects. If `rules` deny a command
/// by its name, this denies those others too, and returns whether there were any.
fn close_other_protocols(
    users: &mut Users,
    name: &[u8],
    rules: &[Vec<u8>],
) -> Result<bool, String> {
    let denied = rules.iter().filter_map(|rule| rule.strip_prefix(b"-"));
    let mut commands = denied.filter_map(|it| it.split(|&byte| byte == b'|').next());
    if !commands.any(|it| RespCommand::named(it).is_some()) {
        return Ok(false);
    }
    let Some((user, _)) = users.describe(name) else { return Ok(false) };
    let others = MEMCACHED_COMMANDS.iter().chain(OPCODES.iter().map(|it| &it.command));
    let open = others
        .filter(|it| RespCommand::named(it.name.as_bytes()).is_none())
        .filter(|it| !it.categories.contain(Categories::CONNECTION))
        .filter(|it| user.rights().check_command(it.name, it.categories).is_ok());
    let denials = Vec::from_iter(open.map(|it| format!("-{}", it.name)));
    let outcome = users.set(name, denials.iter().map(String::as_bytes), is_command);
    outcome.map_err(|_| "it denies too many single commands: deny categories instead")?;
    Ok(!denials.is_empty())
}

/// No rule can separate memcached's `watch` from Redis' WATCH, since they have one name.
fn watches_without_monitor(rights: &Rights) -> bool {
    let monitor = &RespCommand::Monitor.spec().command;
    let mut watch = MEMCACHED_COMMANDS.iter().filter(|it| it.name == "watch");
    rights.check_command(monitor.name, monitor.categories).is_err()
        && watch.any(|it| rights.check_command(it.name, it.categories).is_ok())
}

fn disable(users: &mut Users, name: &[u8]) {
    if users.describe(name).is_some() {
        let reset = users.set(name, [&b"reset"[..]].into_iter(), is_command);
        reset.expect("any user can be reset");
    }
}
