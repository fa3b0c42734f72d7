//! Checks ACL permissions for Redis commands, and decodes the ACL subcommands.
//!
//! A command is checked as a whole, before any part of it is executed or queued in a transaction.
//! Only plain GET and SET bypass this check; the engine checks them, as it checks the requests of
//! other protocols.

use super::invocation::wrong_number;
use crate::resp::encode::denial_text;
use crate::resp::options::Refusal;
use std::sync::Arc;

use super::invocation::Invocation;
use super::{About, Decoded, RespDecoder};
use crate::resp::UsersFileQuery;
use crate::resp::flags;
use crate::resp::options::{integer, shown};
use crate::resp::{AclQuery, RESP_COMMANDS, RespCommand, RespForm, RespQuery, introspection};
use crate::{AdminCommand, ReplyContext, ReplyForm, Step};
use ringlane_types::call::{self, Arguments};
use ringlane_types::command::{Categories, Keys};
use ringlane_types::key::{Database, Databases};
use ringlane_types::program::ProgramCall;
use ringlane_types::users::{Denial, KeyUse, Rights, User};

impl RespDecoder {
    /// Creates the decoder of a client that is `user` without logging in.
    pub(crate) fn of_user(user: Arc<User>) -> Self {
        let about = About { user: Some(user), is_certified: true, ..About::default() };
        Self { about: Some(Box::new(about)), ..Self::default() }
    }

    /// The user's permissions; `None` if they are unrestricted.
    #[inline]
    pub fn limited_rights(&self) -> Option<&Rights> {
        self.about.as_ref()?.user.as_ref()?.limited_rights()
    }

    /// Returns the denial of a command with `count` words, if the user may not run it.
    #[cold]
    pub(super) fn denial<'b>(
        &self,
        command: RespCommand,
        (count, words): (usize, Arguments<'b>),
        consumed: usize,
    ) -> Option<Decoded<'b>> {
        let Refused { denial, name } =
            check(self.limited_rights()?, command, (count, words), self.database).err()?;
        let form = ReplyForm::Resp(RespForm::new(command, self.is_version3()));
        let reply_context = ReplyContext { key: name, ..ReplyContext::plain(form) };
        Some(Ok(Step::Admin { consumed, command: AdminCommand::Denied(denial), reply_context }))
    }
}

/// The reply of ACL DRYRUN: why a user with these rights may not execute `words`, if so.
///
/// # Errors
/// The command is unknown or has the wrong number of arguments.
pub fn dry_run(rights: &Rights, words: Arguments<'_>) -> Result<Option<String>, Refusal> {
    let mut rest = words;
    let name = rest.next().unwrap_or_default();
    let missing = |_| format!("ERR Command '{}' not found", shown(name));
    let (command, count) = (super::find(name, &mut rest).map_err(missing)?, words.count());
    if !command.spec().accepts(count) {
        return Err(wrong_number(command));
    }
    let denial = check(rights, command, (count, words), Database::FIRST).err();
    Ok(denial.map(|refused| denial_text(refused.denial, command)))
}

/// A missing permission, with the key or channel that it concerns, if there is a single one.
pub(super) struct Refused<'b> {
    denial: Denial,
    name: &'b [u8],
}

impl From<Denial> for Refused<'_> {
    fn from(denial: Denial) -> Self {
        Self { denial, name: b"" }
    }
}

fn check_each<'b>(
    mut names: impl Iterator<Item = &'b [u8]>,
    check: impl Fn(&[u8]) -> Result<(), Denial>,
) -> Result<(), Refused<'b>> {
    names.try_for_each(|name| check(name).map_err(|denial| Refused { denial, name }))
}

pub(super) fn check<'b>(
    rights: &Rights,
    command: RespCommand,
    (count, words): (usize, Arguments<'b>),
    database: Database,
) -> Result<(), Refused<'b>> {
    use RespCommand::{
        ClientTracking, PSubscribe, Publish, SPublish, SSubscribe, Select, Subscribe,
    };
    use RespCommand::{PubSubChannels, PubSubShardChannels, SwapDb};
    if command.has(flags::NO_AUTH) {
        return Ok(());
    }
    let spec = &command.spec().command;
    rights.check_command(spec.name, spec.categories)?;
    let (wanted, mut arguments) = (KeyUse::of(spec.categories), words.skip(1));
    if spec.keys != Keys::NONE {
        rights.check_databases(Databases::only(database))?;
        if let Some(call) = command.program(introspection::behind_name(words)) {
            return check_program(rights, call);
        }
        let keys = introspection::keys_among(command, words, count);
        return check_each(keys, |key| rights.check_key(key, wanted));
    }
    let channel = |name: &[u8]| rights.check_channel(name);
    Ok(match command {
        Publish | SPublish => return check_each(arguments.take(1), channel),
        Subscribe | SSubscribe => return check_each(arguments, channel),
        PSubscribe => return check_each(arguments, |it| rights.check_channel_pattern(it)),
        RespCommand::PubSubNumSub | RespCommand::PubSubShardNumSub => {
            return check_each(arguments.skip(1), channel);
        }
        PubSubChannels | PubSubShardChannels => rights.check_channel_pattern(b"*"),
        Select => {
            let number = arguments.next().and_then(call::integer);
            let chosen = number.and_then(|number| Database::new(number.try_into().ok()?));
            chosen.map_or(Ok(()), |chosen| rights.check_databases(Databases::only(chosen)))
        }
        RespCommand::Rm => {
            rights.check_databases(Databases::only(database))?;
            let keys = super::removal::found_keys(introspection::behind_name(words));
            return check_each(keys.unwrap_or_default(), |key| rights.check_key(key, wanted));
        }
        // BCAST invalidations reveal the changed keys of every database.
        ClientTracking if !arguments.any(|word| word.eq_ignore_ascii_case(b"BCAST")) => Ok(()),
        RespCommand::Monitor => {
            rights.check_databases(Databases::ALL).and(rights.check_all_keys(KeyUse::Read))
        }
        ClientTracking | SwapDb => {
            rights.check_databases(Databases::ALL).and(rights.check_all_keys(wanted))
        }
        _ if spec.categories.contain(Categories::KEYSPACE) => {
            rights.check_databases(Databases::only(database)).and(rights.check_all_keys(wanted))
        }
        _ => Ok(()),
    }?)
}

fn check_program<'b>(rights: &Rights, call: ProgramCall<'b>) -> Result<(), Refused<'b>> {
    // The keys that patterns expand to are unknown until the program runs.
    if call.patterns().next().is_some() {
        rights.check_all_keys(KeyUse::Read)?;
    }
    let wanted = if call.kind.takes() { KeyUse::Write } else { KeyUse::Read };
    check_each(call.sources(), |key| rights.check_key(key, wanted))?;
    check_each(call.target().into_iter(), |key| rights.check_key(key, KeyUse::Write))
}

impl<'b> Invocation<'b, '_> {
    /// `ACL subcommand ...`
    pub(super) fn about_users(self) -> Decoded<'b> {
        use RespCommand::*;
        /// As in Redis.
        const LOG_ENTRIES: usize = 10;
        const PASSWORD_BITS: &str = "ERR ACL GENPASS argument must be the number of bits for the \
            output password, a positive number up to 4096";
        let all = self.few_arguments()?;
        let mut rest = all;
        Ok(self.ask(RespQuery::Acl(match (self.command, rest.next()) {
            (AclCat, category) => return self.list_category(category),
            (AclLoad, _) => return Ok(self.ask(RespQuery::UsersFile(UsersFileQuery::Load))),
            (AclSave, _) => return Ok(self.ask(RespQuery::UsersFile(UsersFileQuery::Save))),
            (AclWhoAmI, _) => AclQuery::WhoAmI,
            (AclGenPass, _) if rest.next().is_some() => return Err(wrong_number(self.command)),
            (AclGenPass, bits) => match bits.map_or(Ok(256), integer)? {
                bits @ 1..=4096 => AclQuery::Password(bits as usize),
                _ => return Err(PASSWORD_BITS.into()),
            },
            (AclGetUser, Some(name)) => AclQuery::Get(name),
            (AclDryRun, Some(name)) => AclQuery::DryRun(name, rest),
            (AclUsers, _) => AclQuery::Names,
            (AclList, _) => AclQuery::Rules,
            (AclSetUser, Some(name)) => AclQuery::Set(name, rest),
            (AclDelUser, _) => AclQuery::Delete(all),
            (AclLog, None) => AclQuery::Log(LOG_ENTRIES),
            (AclLog, Some(word)) if word.eq_ignore_ascii_case(b"RESET") => AclQuery::ResetLog,
            (AclLog, Some(count)) => AclQuery::Log(integer(count)?.max(0) as usize),
            (other, _) => unreachable!("{other:?} is not about users"),
        })))
    }

    /// The commands of a category, or all categories.
    fn list_category(&self, name: Option<&[u8]>) -> Decoded<'b> {
        let names: Vec<&str> = match name.map(|name| Categories::named(name).ok_or(name)) {
            None => Categories::NAMES.iter().map(|(_, name)| *name).collect(),
            Some(Err(name)) => return Err(format!("ERR Unknown category '{}'", shown(name)).into()),
            Some(Ok(category)) => {
                let specs = RESP_COMMANDS.iter().map(|spec| &spec.command);
                specs.filter(|spec| spec.categories.contain(category)).map(|it| it.name).collect()
            }
        };
        Ok(self.data(|reply| {
            reply.list(names.len());
            names.iter().for_each(|name| reply.bytes(name.to_lowercase().as_bytes()));
        }))
    }
}
