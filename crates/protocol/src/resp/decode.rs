//! Decodes Redis commands, as RESP arrays or inline, into `Step`s.
//!
//! A command is decoded once it has arrived completely; only the long value of a write such as SET
//! is received separately (`long_values`). A command's categories and keys in the command table
//! select the module that decodes it:
//!
//! | commands | module |
//! | --- | --- |
//! | Pub/Sub | `channels` |
//! | transactions | `transaction` |
//! | scripting, and commands that scripts issue | `scripts` |
//! | on the whole values of several keys, such as RENAME | `whole_values` |
//! | on several collections | `program` |
//! | blocking | `waiting` |
//! | on several keys | `multi_key` |
//! | connection management | `connection` |
//! | about slots and nodes | `cluster` |
//! | about users | `acl`, which also rejects commands that a user may not run |
//! | without keys | `node` |
//! | on a key of any type | `keys` |
//! | on a string | `strings` |
//!
//! `fast_path` recognises the most common commands before this dispatch.

use std::sync::Arc;

use super::options::Refusal;
use super::{RespCommand, RespForm, RespQuery};
use crate::resp::flags;
use crate::{Context, ImmediateReply, ReplyContext, ReplyForm, Step};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::command::{Access, Categories};
use ringlane_types::key::{Database, KEY_BYTES_MAX};
use ringlane_types::request::{Operation, Request, Store};
use ringlane_types::users::User;

mod acl;
mod arrival;
mod backup;
mod channels;
mod client_flags;
mod cluster;
mod connection;
mod fast_path;
mod forwarding;
mod invocation;
mod keys;
mod line;
mod login;
mod long_values;
mod multi_key;
mod node;
mod port_role;
mod program;
mod raw_command;
mod removal;
mod scripts;
mod strings;
mod tracking;
mod transaction;
mod waiting;

pub use acl::dry_run;
pub use cluster::maintenance::MovingEndpoint;
pub use long_values::ValueOptions;
pub use port_role::PortRole;

use arrival::{Arrival, Scanned, Words};
use channels::only_for_subscribers;
use client_flags::ClientFlags;
pub use connection::ends_pause;
use invocation::{Invocation, KEY_LENGTH, error, unknown, unknown_subcommand, wrong_number};
use login::{UNAUTHENTICATED, check_unauthenticated};
use multi_key::KeysLeft;
pub use raw_command::{RawCommand, RawCommandWord};
pub use transaction::{Collected, Watched};
pub use waiting::with_timeout;

/// The beginning of the error of an EXEC that is itself refused.
pub const DISCARDED_BECAUSE: &str = "EXECABORT Transaction discarded because of: ";

/// The decoder of one connection.
#[derive(Debug, Default)]
pub struct RespDecoder {
    /// The database chosen by SELECT.
    database: Database,
    facts: Facts,
    /// What commands are accepted.
    mode: Mode,
    /// How much of the next command has arrived.
    arrival: Arrival,
    /// The remaining keys of a multi-key command.
    keys: Option<KeysLeft>,
    /// The command that was decoded last, if it was known.
    command: Option<RespCommand>,
    /// Optional client state, allocated on first use.
    about: Option<Box<About>>,
    /// The queued commands and watched keys since MULTI or WATCH.
    transaction: Option<Box<Collected>>,
}

/// A client's state bits, packed into one byte so that every connection can afford them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Facts(u8);

impl Facts {
    /// The client uses RESP3.
    const VERSION3: u8 = 1;
    /// The client has set flags that apply to all of its requests, or uses the Sentinel port.
    const CLIENT_FLAGS: u8 = 2;
    /// The last request is slow, so no other request executes in the same batch.
    const PAUSES: u8 = 4;
    /// The number of words after the long value that is being streamed.
    const WORDS_BEHIND: u8 = 7 << 3;
    /// The command that is being decoded belongs to a transaction or script.
    const NESTED: u8 = 64;
    /// The current or next command on several keys executes key by key, without a pause.
    const SPLIT: u8 = 128;

    #[inline]
    fn has(self, fact: u8) -> bool {
        self.0 & fact != 0
    }

    fn words_behind(self) -> usize {
        usize::from((self.0 & Self::WORDS_BEHIND) >> Self::WORDS_BEHIND.trailing_zeros())
    }

    fn set_words_behind(&mut self, words: usize) {
        self.0 =
            self.0 & !Self::WORDS_BEHIND | (words as u8) << Self::WORDS_BEHIND.trailing_zeros();
        debug_assert_eq!(self.words_behind(), words);
    }

    fn set(&mut self, fact: u8, holds: bool) {
        self.0 = if holds { self.0 | fact } else { self.0 & !fact };
    }
}

/// A client's optional state, such as its name, user and tracking options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The node required a login at the client's start or last RESET. Stored here, as most such
    /// clients set more state.
    guarded: bool,
    /// RESET has taken away the access that the client had, by a login or on an open node.
    has_logged_out: bool,
    /// The client was logged in before its first byte.
    is_certified: bool,
    /// The authenticated user.
    user: Option<Arc<User>>,
    client_flags: ClientFlags,
    port_role: PortRole,
    /// The state that [`RespDecoder::undo_step`] restores; `None` during the step that has created this.
    before: Option<Before>,
    /// The key prefixes that the client tracks.
    prefixes: Vec<Box<[u8]>>,
    /// The id of the connection that receives the invalidations instead; 0 for none.
    redirect: i64,
    /// That connection was gone when an invalidation was due.
    is_redirect_broken: bool,
    /// The client has sent CLIENT NO-EVICT ON, and CLIENT CAPA REDIRECT. Both are only reported.
    is_no_evict: bool,
    can_redirect: bool,
    /// The endpoint type to send when the node leaves, if the client has enabled maintenance
    /// notifications.
    moving_endpoint: Option<MovingEndpoint>,
    written: super::WrittenKeys,
    /// The client has sent MONITOR.
    is_monitor: bool,
    /// The connection's name; empty if unset.
    pub name: Vec<u8>,
    /// The name of the client library.
    pub library: Vec<u8>,
    /// The version of the client library.
    pub library_version: Vec<u8>,
}

/// The decoder state before the last step, saved so that the step can be undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Before {
    facts: Facts,
    mode: Mode,
    keys: Option<KeysLeft>,
    client_flags: ClientFlags,
}

/// What commands a connection accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    /// All commands.
    #[default]
    Any,
    /// All commands; pushes may appear between replies.
    Pushes,
    /// Most commands, which are queued for EXEC.
    Collecting,
    /// Only subscription commands, because messages look like replies.
    Subscriptions,
    /// Only the commands allowed before authentication.
    Unauthenticated,
    /// No commands: the final reply has been issued.
    Closing,
}

type Decoded<'b> = Result<Step<'b>, Refusal>;

impl RespDecoder {
    /// The decoder of a client that has to log in.
    pub(crate) fn guarded() -> Self {
        let about = About { guarded: true, ..About::default() };
        Self { about: Some(Box::new(about)), mode: Mode::Unauthenticated, ..Self::default() }
    }

    fn is_guarded(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.guarded)
    }

    /// Whether the client has yet to log in.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        match (self.mode, &self.about) {
            (Mode::Unauthenticated, _) => true,
            // The client stays connected until it has read its replies, which may never happen.
            (Mode::Closing, Some(about)) => about.guarded && about.user.is_none(),
            _ => false,
        }
    }

    /// The database of the connection's requests.
    #[inline]
    pub fn database(&self) -> Database {
        self.database
    }

    /// Whether the client uses RESP3.
    #[inline]
    pub fn is_version3(&self) -> bool {
        self.facts.has(Facts::VERSION3)
    }

    /// The command that was decoded last, `None` for an unknown one.
    pub fn last_command(&self) -> Option<RespCommand> {
        self.command
    }

    /// Returns a copy of the client's state.
    pub fn about(&self) -> About {
        self.about.as_deref().cloned().unwrap_or_default()
    }

    /// Whether the array reply to the last command is incomplete. Nothing may be written between
    /// its elements.
    pub fn is_within_list(&self) -> bool {
        self.keys.is_some_and(|keys| keys.are_listed())
    }

    /// Resets the connection's state, for RESET. The client becomes what a new one would be now: the
    /// user of its certificate, unauthenticated if the node `requires_login`, or else the default
    /// user.
    pub fn reset(&mut self, requires_login: bool) {
        let has_logged_out = self.has_logged_out() || !self.is_unauthenticated();
        let port_role = self.port_role();
        let certified = self.about.take().filter(|about| about.is_certified);
        let fresh = match certified.and_then(|about| about.user) {
            Some(user) => Self::of_user(user),
            None if requires_login => {
                let mut fresh = Self::guarded();
                fresh.about.get_or_insert_default().has_logged_out = has_logged_out;
                fresh
            }
            None => Self::default(),
        };
        *self = Self { command: self.command, ..fresh };
        self.set_port_role(port_role);
    }

    /// Whether RESET has taken away the client's access, even if it has logged in since.
    pub fn has_logged_out(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.has_logged_out)
    }

    /// Whether the client is served without a login or a certificate.
    pub fn is_anonymous(&self) -> bool {
        self.about.as_ref().is_none_or(|about| !about.guarded && about.user.is_none())
    }

    /// Records whether the connection has any subscriptions.
    pub fn record_subscriptions(&mut self, any: bool) {
        self.mode = match (any, self.is_version3()) {
            _ if matches!(self.mode, Mode::Closing | Mode::Unauthenticated) => self.mode,
            (false, _) => Mode::Any,
            (true, true) => Mode::Pushes,
            (true, false) => Mode::Subscriptions,
        };
        if any {
            // A subscriber's steps may have to be undone, which needs `About::before`.
            self.about.get_or_insert_default();
        }
    }

    #[inline(always)]
    pub(crate) fn save_for_undo(&mut self) {
        if let Some(about) = &mut self.about {
            let (facts, mode, keys) = (self.facts, self.mode, self.keys);
            about.before = Some(Before { facts, mode, keys, client_flags: about.client_flags });
        }
    }

    /// Undoes the last step, which could not execute yet: the next call returns the same step.
    #[cold]
    pub fn undo_step(&mut self) {
        self.facts.set_words_behind(0);
        if let Some(about) = &mut self.about
            && let Some(before) = &about.before
        {
            (self.facts, self.mode, self.keys) = (before.facts, before.mode, before.keys);
            about.client_flags = before.client_flags;
        }
    }

    /// Takes the next step from `input`.
    #[inline]
    pub fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        self.next_plain(input, context, Step::request)
            .unwrap_or_else(|| self.next_other(input, context))
    }

    /// The general path, which handles any input.
    #[inline(never)]
    fn next_slow<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        self.save_for_undo();
        if self.facts.has(Facts::PAUSES) {
            self.facts.set(Facts::PAUSES, false);
            return Step::Reply { consumed: 1, reply: ImmediateReply::Silence, skip: 0 };
        }
        if self.has_options_of_value() {
            return self.drop_options(input, context);
        }
        if self.facts.has(Facts::CLIENT_FLAGS) {
            self.next_with_flags(input, context)
        } else {
            self.next_usual(input, context)
        }
    }

    fn next_usual<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if self.mode == Mode::Closing {
            return Step::Close;
        }
        if let Some(keys) = self.keys {
            return self.next_key(keys, input, 0, context);
        }
        if input.first().is_some_and(|&first| first != b'*') {
            return self.line(input, context);
        }
        // A command that is queued in a transaction must arrive whole, and a Sentinel port stores no value.
        let streams = !matches!(self.mode, Mode::Collecting | Mode::Unauthenticated)
            && self.port_role() != PortRole::Sentinel;
        if self.mode == Mode::Unauthenticated
            && let Err(refusal) = check_unauthenticated(input, context.limits)
        {
            return self.close_after(refusal, context);
        }
        let (words, first, end) = match self.arrival.scan(input, streams, context.limits) {
            Ok(Scanned::Incomplete) if !streams => return Step::Incomplete,
            Ok(Scanned::Incomplete) => {
                return self.begin_value(input, context).unwrap_or(Step::Incomplete);
            }
            Ok(Scanned::Whole { words, first, end }) => (words, first, end),
            Err(refusal) => return self.close_after(&refusal, context),
        };
        self.arrival = Arrival::default();
        self.command(words, Arguments(&input[first..end]), end, input, context)
    }

    /// Decodes a complete command, which occupies `end` bytes of `input`.
    fn command<'b>(
        &mut self,
        words: Words,
        mut arguments: Arguments<'b>,
        end: usize,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let all = arguments;
        let Some(name) = arguments.next() else {
            // An empty array or line is ignored.
            return Step::Reply { consumed: end, reply: ImmediateReply::Silence, skip: 0 };
        };
        let command = self.find_on_port(name, &mut arguments);
        self.command = command.as_ref().ok().copied();
        let denial = match command {
            Ok(command)
                if self.limited_rights().is_some() && command.spec().accepts(words.count) =>
            {
                self.denial(command, (words.count, all), end)
            }
            _ => None,
        };
        let outcome = match command {
            Err(refusal) => {
                self.record_refusal();
                Err(refusal)
            }
            Ok(command) if !command.spec().accepts(words.count) => {
                self.record_refusal();
                Err(wrong_number(command))
            }
            Ok(command) if self.mode == Mode::Unauthenticated && !command.has(flags::NO_AUTH) => {
                Err(match command {
                    RespCommand::Exec => format!("{DISCARDED_BECAUSE}{UNAUTHENTICATED}").into(),
                    _ => UNAUTHENTICATED.into(),
                })
            }
            Ok(command) if denial.is_some() => {
                self.record_denial(command);
                denial.expect("it is there")
            }
            Ok(command) if self.collects(command) => {
                self.collect(command, words.count, all, end, context)
            }
            Ok(command)
                if self.mode == Mode::Subscriptions && !command.has(flags::WHILE_SUBSCRIBED) =>
            {
                Err(only_for_subscribers(command))
            }
            Ok(command) => {
                self.decode(self.invocation(command, words, arguments, end, context), input)
            }
        };
        outcome.unwrap_or_else(|refusal| Step::Reply {
            consumed: end,
            reply: error(&refusal, context),
            skip: 0,
        })
    }

    /// Like [`find`], among the commands of the client's port.
    fn find_on_port(&self, name: &[u8], words: &mut Arguments<'_>) -> Result<RespCommand, Refusal> {
        let all = *words;
        find(name, words)
            .and_then(|it| if self.port_has(it) { Ok(it) } else { Err(unknown(name, all)) })
    }

    /// Decodes a command without keys. A transaction or script executes on a master.
    fn without_keys<'b>(&mut self, call: Invocation<'b, '_>) -> Decoded<'b> {
        let is_master = self.port_role() == PortRole::Master || self.facts.has(Facts::NESTED);
        match call.command {
            RespCommand::Role if !is_master => Ok(call.ask(RespQuery::Role)),
            RespCommand::FullSync | RespCommand::PartialSync | RespCommand::ReplConf => {
                self.about_backup(call)
            }
            _ => call.on_node(),
        }
    }

    /// Bundles a command with the connection's protocol version and database.
    #[inline(always)]
    fn invocation<'b, 'c>(
        &self,
        command: RespCommand,
        words: Words,
        arguments: Arguments<'b>,
        consumed: usize,
        context: &'c Context<'b>,
    ) -> Invocation<'b, 'c> {
        let (version3, database) = (self.is_version3(), self.database);
        Invocation { command, words, arguments, consumed, version3, database, context }
    }

    fn decode<'b>(&mut self, mut call: Invocation<'b, '_>, input: &'b [u8]) -> Decoded<'b> {
        let spec = &call.command.spec().command;
        call.check_modules()?;
        if spec.categories.contain(Categories::PUBSUB) {
            return self.channels(call, input);
        }
        if spec.categories.contain(Categories::BLOCKING) {
            return call.pop_or_wait();
        }
        if spec.categories.contain(Categories::TRANSACTION) {
            return self.transaction(&call);
        }
        if call.command.is_about_scripts() {
            return call.about_scripts();
        }
        if call.command == RespCommand::Rm {
            return self.remove(call, input);
        }
        if call.command == RespCommand::MSetNx {
            return call.store_if_none();
        }
        if let Some(kind) = call.command.whole_value_program() {
            return call.on_whole_values(kind);
        }
        if let Some(program) = call.command.program(call.arguments) {
            return call.run(program);
        }
        if spec.keys.are_many() && call.command.spec().function.is_none() {
            return self.first_key(&call, input);
        }
        if spec.categories.contain(Categories::CONNECTION) {
            return self.connection(call);
        }
        if spec.access == Access::None {
            return self.without_keys(call);
        }
        let key = call.argument()?;
        if !is_key(key) {
            return Err(KEY_LENGTH);
        }
        let operation = match call.command.spec().function {
            Some(function) => Operation::Call(Call::new(function, call.arguments)),
            None if spec.categories.contain(Categories::JSON) => {
                Operation::Call(Call::new(KeyCommand::JsonMemory, call.arguments))
            }
            None if spec.categories.contain(Categories::STREAM) => call.on_stream()?,
            None if spec.categories.contain(Categories::KEYSPACE) => call.on_key()?,
            None => call.on_string()?,
        };
        let form = RespForm::new(call.command, call.version3).of_call(call.arguments);
        if call.command == RespCommand::Dump {
            // The reply needs a hash of the whole value. One byte stays in the input for the pause
            // step.
            self.facts.set(Facts::PAUSES, true);
            call.consumed -= 1;
        }
        Ok(request(key, operation, form, call.consumed, call.context))
    }

    /// Replies with an error and then closes the connection, because the remaining input cannot be
    /// split into commands.
    #[cold]
    fn close_after<'b>(&mut self, refusal: &str, context: &Context<'b>) -> Step<'b> {
        self.mode = Mode::Closing;
        self.command = None;
        // Leaves the remaining input, so that the caller calls again and gets the close.
        Step::Reply { consumed: 1, reply: error(refusal, context), skip: 0 }
    }
}

/// The command called `name`; if that has subcommands, the one that the next word names.
fn find(name: &[u8], arguments: &mut Arguments<'_>) -> Result<RespCommand, Refusal> {
    let command = RespCommand::named(name).ok_or_else(|| unknown(name, *arguments))?;
    if !command.has(flags::SUBCOMMANDS) {
        return Ok(command);
    }
    let Some(word) = arguments.next() else { return Ok(command) };
    command.subcommand(word).ok_or_else(|| unknown_subcommand(command, word))
}

/// Whether a word can be a key.
#[inline]
fn is_key(word: &[u8]) -> bool {
    word.len() <= KEY_BYTES_MAX
}

/// A plain store. As in Redis, a refused store keeps the old value.
fn stored(value: &[u8]) -> Store<'_> {
    Store { refusal_removes: false, ..Store::set(value) }
}

#[inline(always)]
fn request<'b>(
    key: &'b [u8],
    operation: Operation<'b>,
    form: RespForm,
    consumed: usize,
    context: &Context<'b>,
) -> Step<'b> {
    let (request, reply_context) = with_reply(key, operation, form, context);
    Step::request(consumed, request, reply_context)
}

/// A request for a key of the first database, with its reply context.
#[inline(always)]
fn with_reply<'b>(
    key: &'b [u8],
    operation: Operation<'b>,
    form: RespForm,
    context: &Context<'b>,
) -> (Request<'b>, ReplyContext<'b>) {
    (context.request(key, operation), ReplyContext::plain(ReplyForm::Resp(form)))
}
