//! Decodes transactions: queues commands after MULTI, and submits them together on EXEC.
//!
//! Commands are queued as raw bytes and decoded when they execute, so a transaction needs no
//! separate representation of any command. As in Redis, an error that cannot be detected earlier
//! (an invalid number, for example) becomes one of EXEC's replies.

use super::arrival::word_count;
use super::invocation::{Invocation, KEY_LENGTH, wrong_number};
use super::{Before, Decoded, Facts, Mode, RespDecoder, is_key};
use crate::resp::flags;
use crate::resp::{RespCommand, TransactionCommand};
use crate::{Context, ImmediateReply, Limits, Step};
use ringlane_types::call::Arguments;
use ringlane_types::command::Access;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Database;
use ringlane_types::limit_errors;
use ringlane_types::transaction::WatchedState;

/// The first capacity of the queue of commands: enough for most transactions.
const FIRST_BYTES: usize = 256;
/// The buffers that a connection keeps between its transactions, without being charged for them.
const KEPT_BYTES: usize = 512;

/// A connection's transaction state: the queued commands and the watched keys.
#[derive(Debug, Default)]
pub struct Collected {
    /// The commands, each as an array.
    pub commands: Vec<u8>,
    /// The number of queued commands.
    pub count: u32,
    /// The keys that must not have changed.
    pub watched: Vec<Watched>,
    /// Bytes of the watched keys, including their bookkeeping.
    watched_bytes: usize,
    watches: Watches,
    /// The reason why no command will execute, if a command could not be queued.
    refusal: Option<&'static str>,
    /// Whether any queued command [may grow](RespCommand::may_grow).
    may_grow: bool,
    /// Whether any [may write](RespCommand::may_write).
    may_write: bool,
    /// The most recently queued command.
    last: Option<RespCommand>,
    /// The connection's mode before MULTI.
    mode_before: Mode,
    /// What undoing the step of EXEC restores. Decoding the queued commands replaces the decoder's own.
    before_exec: Option<Before>,
}

/// Where the watched keys are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Watches {
    /// In [`Collected::watched`], if there are any.
    #[default]
    Here,
    /// On the node to which the commands are forwarded.
    Remote,
    /// On a node that no longer sees their changes, so EXEC fails as after a conflict.
    Lost,
}

impl Watches {
    pub(super) const ALL: [Self; 3] = [Self::Here, Self::Remote, Self::Lost];
}

/// A watched key and its state at the time of WATCH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The key.
    pub key: Box<[u8]>,
    /// Its hash, which also names the database.
    pub hash: KeyHash,
    /// The key's state at the time of WATCH.
    pub seen: WatchedState,
}

const DISCARDED: &str = "EXECABORT Transaction discarded because of previous errors.";
const QUEUED: &[u8] = b"+QUEUED\r\n";
/// Redis' wording.
const NOT_WITHIN: &str = "ERR Command not allowed inside a transaction";
const TOO_LONG: &str = "OOM the transaction is too long, and is discarded";

impl RespCommand {
    /// Whether the command is allowed between MULTI and EXEC.
    fn is_collectable(self, version3: bool) -> bool {
        self.spec().command.access != Access::None
            || self.is_about_scripts()
            || self.has(flags::IN_MULTI)
            // In RESP2, a subscriber could not run the commands that follow.
            || version3 && self.subscribes_to().is_some()
    }
}

impl RespDecoder {
    /// Bytes held for the transaction's commands and watched keys.
    pub fn collected_bytes(&self) -> usize {
        let bytes = |collected: &Collected| match collected.commands.is_empty() {
            true => collected.watched_bytes,
            false => collected.commands.capacity() + collected.watched_bytes,
        };
        self.transaction.as_deref().map_or(0, bytes)
    }

    /// The number of queued commands; `None` outside MULTI.
    pub fn collected_count(&self) -> Option<u32> {
        let is_open = self.mode == Mode::Collecting;
        self.transaction.as_ref().filter(|_| is_open).map(|collected| collected.count)
    }

    /// Whether any command since MULTI [may grow](RespCommand::may_grow).
    pub fn collected_may_grow(&self) -> bool {
        self.transaction.as_ref().is_some_and(|collected| collected.may_grow)
    }

    /// Whether any command since MULTI [may write](RespCommand::may_write).
    pub fn collected_may_write(&self) -> bool {
        self.transaction.as_ref().is_some_and(|collected| collected.may_write)
    }

    /// The command that was queued for EXEC, if `reply`, from the latest step, is `QUEUED`.
    pub fn collected_by(&self, reply: ImmediateReply<'_>) -> Option<RespCommand> {
        self.transaction.as_ref()?.last.filter(|_| matches!(reply, ImmediateReply::Bytes(QUEUED)))
    }

    /// Whether `reply` is the reply to EXEC for a discarded transaction.
    pub fn is_discarded_by(reply: ImmediateReply<'_>) -> bool {
        matches!(reply, ImmediateReply::Bytes([b'-', text @ ..]) if text.starts_with(DISCARDED.as_bytes()))
    }

    /// The number of watched keys.
    pub fn watched_count(&self) -> usize {
        self.transaction.as_ref().map_or(0, |collected| collected.watched.len())
    }

    /// Drops the queued commands for lack of memory. The next command or EXEC gets an error.
    #[cold]
    pub fn drop_collected(&mut self) {
        if let Some(collected) = &mut self.transaction {
            collected.refuse(TOO_LONG);
        }
    }

    /// Ends the transaction that [`TransactionCommand::Execute`] asks for, and returns it.
    ///
    /// # Panics
    /// If there is none.
    pub fn take_collected(&mut self) -> Box<Collected> {
        assert_eq!(self.mode, Mode::Collecting, "EXEC is refused without MULTI");
        let mut collected = self.end_transaction().expect("begun by MULTI");
        collected.before_exec = self.about.as_ref().and_then(|about| about.before);
        collected
    }

    /// Reverses [`Self::take_collected`], so that the step of EXEC can be [undone](Self::undo_step).
    pub fn put_back(&mut self, collected: Box<Collected>) {
        self.about.iter_mut().for_each(|about| about.before = collected.before_exec);
        self.mode = Mode::Collecting;
        self.transaction = Some(collected);
    }

    /// Keeps the buffers of a transaction that has ended for the next one, if they are small.
    pub fn reuse_collected(&mut self, mut collected: Box<Collected>) {
        let mut commands = std::mem::take(&mut collected.commands);
        let mut watched = std::mem::take(&mut collected.watched);
        if commands.capacity() + size_of::<Watched>() * watched.capacity() <= KEPT_BYTES {
            commands.clear();
            watched.clear();
            *collected = Collected { commands, watched, ..Collected::default() };
            self.transaction = Some(collected);
        }
    }

    /// Takes the next step from a transaction's commands.
    pub fn next_collected<'b>(&mut self, commands: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if commands.is_empty() {
            return Step::Incomplete;
        }
        let database = self.database;
        self.facts.set(Facts::NESTED, true);
        // The fast path leaves the permissions to its caller.
        let step = match self.limited_rights() {
            None => self.next(commands, context),
            Some(_) => self.next_slow(commands, context),
        };
        self.facts.set(Facts::NESTED, false);
        step.in_database(database)
    }

    /// The variant of `next_collected` for planning, before the transaction is known to execute.
    /// Skips commands that concern only the connection.
    pub fn next_planned<'b>(&mut self, commands: &'b [u8], context: &Context<'b>) -> Step<'b> {
        // Most commands have fewer than ten words and a short name, whose initial rules out these two.
        let is_other = matches!(commands, [b'*', _, b'\r', _, _, _, b'\r', _, initial, ..]
            if !initial.eq_ignore_ascii_case(&b'C'));
        if !is_other
            && self.keys.is_none()
            && commands.starts_with(b"*")
            && let Ok(Some((count, line))) = word_count(commands, Limits::WORDS_MOST)
            && let mut words = Arguments(&commands[line..])
            && let Some(name) = words.next()
            && (name.eq_ignore_ascii_case(b"CLIENT") || name.eq_ignore_ascii_case(b"COMMAND"))
        {
            words.by_ref().take(count - 1).for_each(drop);
            let consumed = commands.len() - words.0.len();
            return Step::Reply { consumed, reply: ImmediateReply::Silence, skip: 0 };
        }
        self.next_collected(commands, context)
    }

    /// Records that `command` has its reply; nested commands may have been decoded in the meantime.
    pub fn record_replied(&mut self, command: RespCommand) {
        self.command = Some(command);
    }

    /// Watches a key: EXEC aborts if the key changes.
    pub fn watch(&mut self, watched: Watched) {
        let collected = self.transaction.get_or_insert_default();
        if collected.refusal.is_some() {
            return;
        }
        collected.watched_bytes += watched.key.len() + size_of::<Watched>();
        collected.watched.push(watched);
    }

    /// Records that WATCH hit a limit that Redis lacks. A pipelined EXEC must not run unguarded.
    #[cold]
    pub fn record_unwatched(&mut self) {
        self.transaction.get_or_insert_default().refuse(DISCARDED);
    }

    /// Records that WATCH has been forwarded to another node.
    pub fn record_remote_watch(&mut self) {
        let collected = self.transaction.get_or_insert_default();
        collected.watches = collected.watches.max(Watches::Remote);
    }

    pub(crate) fn lose_watches(&mut self) {
        if self.watches() == Watches::Remote || self.watched_count() > 0 {
            self.transaction.get_or_insert_default().watches = Watches::Lost;
        }
    }

    pub(super) fn watches(&self) -> Watches {
        self.transaction.as_ref().map_or(Watches::Here, |collected| collected.watches)
    }

    /// Whether the next EXEC aborts with an error.
    pub(super) fn is_refused(&self) -> bool {
        self.transaction.as_ref().is_some_and(|collected| collected.refusal.is_some())
    }

    /// Ends MULTI. The watched keys stay if the client's own node has these `watches` of them.
    pub(super) fn keep_only_watches(&mut self, watches: Watches) {
        self.transaction = match (self.end_transaction(), watches) {
            (_, Watches::Here) => None,
            (Some(mut collected), Watches::Remote) => {
                collected.commands = Vec::new();
                collected.count = 0;
                collected.may_grow = false;
                collected.may_write = false;
                Some(collected)
            }
            // This node has refused the WATCH, and the client has had the error.
            (None, Watches::Remote) => None,
            (_, Watches::Lost) => Some(Box::new(Collected { watches, ..Collected::default() })),
        };
    }

    /// Chooses the database of all later requests.
    pub fn select(&mut self, database: Database) {
        self.database = database;
    }

    /// The connection's mode outside a transaction.
    pub(super) fn persistent_mode(&self) -> Mode {
        match (self.mode, &self.transaction) {
            (Mode::Collecting, Some(collected)) => collected.mode_before,
            (mode, _) => mode,
        }
    }

    pub(super) fn begin_transaction(&mut self) {
        let mode_before = std::mem::replace(&mut self.mode, Mode::Collecting);
        self.transaction.get_or_insert_default().mode_before = mode_before;
    }

    fn end_transaction(&mut self) -> Option<Box<Collected>> {
        self.mode = self.persistent_mode();
        self.transaction.take()
    }

    /// Records that a command between MULTI and EXEC was refused, so that EXEC aborts.
    pub fn record_refusal(&mut self) {
        if self.mode == Mode::Collecting
            && let Some(collected) = &mut self.transaction
        {
            collected.refuse(DISCARDED);
        }
    }

    /// Like `record_refusal`, for a command that its user may not run. EXEC still ends the transaction.
    #[cold]
    pub(super) fn record_denial(&mut self, command: RespCommand) {
        self.record_refusal();
        if command == RespCommand::Exec && self.mode == Mode::Collecting {
            self.end_transaction();
        }
    }

    /// Whether a command must be queued for EXEC.
    #[inline]
    pub(super) fn collects(&self, command: RespCommand) -> bool {
        self.mode == Mode::Collecting && !command.has(flags::NOT_QUEUED)
    }

    /// Queues a command of `count` words for EXEC.
    pub(super) fn collect<'b>(
        &mut self,
        command: RespCommand,
        count: usize,
        words: Arguments<'b>,
        consumed: usize,
        context: &Context<'b>,
    ) -> Decoded<'b> {
        let version3 = self.is_version3();
        let collected = self.transaction.as_mut().expect("begun by MULTI");
        if collected.refusal == Some(TOO_LONG) {
            return Err(TOO_LONG.into());
        }
        if !command.is_collectable(version3) {
            collected.refuse(DISCARDED);
            return Err(NOT_WITHIN.into());
        }
        if collected.refusal.is_none() {
            let bytes = collected.commands.len() + words.0.len();
            if bytes > context.limits.transaction_bytes_max {
                collected.refuse(TOO_LONG);
                return Err(TOO_LONG.into());
            }
            if collected.commands.capacity() == 0 {
                collected.commands = Vec::with_capacity(FIRST_BYTES);
            }
            collected.commands.push(b'*');
            collected.commands.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
            collected.commands.extend_from_slice(b"\r\n");
            collected.commands.extend_from_slice(words.0);
            collected.count += 1;
        }
        collected.may_grow |= command.may_grow();
        collected.may_write |= command.may_write();
        collected.last = Some(command);
        // The command is counted when it executes.
        self.command = None;
        Ok(Step::Reply { consumed, reply: ImmediateReply::Bytes(QUEUED), skip: 0 })
    }

    /// Handles a command of the category `transaction`.
    pub(super) fn transaction<'b>(&mut self, call: &Invocation<'b, '_>) -> Decoded<'b> {
        use RespCommand::*;
        let is_open = self.mode == Mode::Collecting;
        match call.command {
            Multi if is_open => {
                self.record_refusal();
                Err("ERR MULTI calls can not be nested".into())
            }
            Multi => {
                self.begin_transaction();
                Ok(call.word("OK"))
            }
            Exec if !is_open => Err("ERR EXEC without MULTI".into()),
            Exec => match self.transaction.as_ref().and_then(|collected| collected.refusal) {
                None if self.watches() == Watches::Lost => {
                    self.end_transaction();
                    let reply =
                        ImmediateReply::Bytes(if call.version3 { b"_\r\n" } else { b"*-1\r\n" });
                    Ok(Step::Reply { consumed: call.consumed, reply, skip: 0 })
                }
                None => Ok(call.transact(TransactionCommand::Execute)),
                Some(_) => {
                    self.end_transaction();
                    Err(DISCARDED.into())
                }
            },
            Discard if !is_open => Err("ERR DISCARD without MULTI".into()),
            Discard | Unwatch => {
                self.end_transaction();
                Ok(call.word("OK"))
            }
            Watch if is_open => Err("ERR WATCH inside MULTI is not allowed".into()),
            Watch if self.collected_bytes() > call.context.limits.transaction_bytes_max => {
                self.drop_collected();
                Err(TOO_LONG.into())
            }
            Watch if { call.arguments }.all(is_key) => {
                Ok(call.transact(TransactionCommand::Watch(call.arguments)))
            }
            Watch => {
                self.record_unwatched();
                Err(KEY_LENGTH)
            }
            other => unreachable!("{other:?} is not about transactions"),
        }
    }
}

impl Collected {
    fn refuse(&mut self, refusal: &'static str) {
        self.refusal = Some(refusal);
        self.commands = Vec::new();
        self.count = 0;
        // No command will execute, whether or not the watched keys change.
        self.watched = Vec::new();
        self.watched_bytes = 0;
    }
}

impl<'b> Invocation<'b, '_> {
    pub(super) fn transact(&self, command: TransactionCommand<'b>) -> Step<'b> {
        Step::Transaction { consumed: self.consumed, command, reply_context: self.reply_context() }
    }

    /// `MSETNX key value ...`
    pub(super) fn store_if_none(&self) -> Decoded<'b> {
        let pairs = self.arguments;
        if !pairs.count().is_multiple_of(2) {
            return Err(wrong_number(self.command));
        }
        if !{ pairs }.step_by(2).all(is_key) {
            return Err(KEY_LENGTH);
        }
        let limits = self.context.limits;
        // Checked up front for atomicity: a value refused later would leave the others stored.
        if !{ pairs }.skip(1).step_by(2).all(|value| limits.value_fits(value.len())) {
            return Err(limit_errors::LONG_VALUE.into());
        }
        Ok(self.transact(TransactionCommand::StoreIfNone(pairs)))
    }
}
