//! Decodes Redis commands that address the node or a whole database, such as INFO, CONFIG, SCAN and
//! FLUSHDB.

use super::Decoded;
use super::invocation::Invocation;
use crate::AdminCommand;
use crate::Step;
use crate::resp::SentinelQuery;
use crate::resp::introspection;
use crate::resp::options::{Refusal, SYNTAX, integer, shown};
use crate::resp::{RespCommand, RespQuery, SaveQuery, Scan, SlowLogQuery, StallQuery};
use crate::watch::WatchFilter;
use ringlane_types::ValueType;
use ringlane_types::call::{self, Arguments};
use ringlane_types::data::DataWriter;
use ringlane_types::glob::{PATTERN_BYTES_MAX, PLACES_MAX, Pattern, is_too_deep};
use ringlane_types::key::{Database, Databases};

/// Writes the reply to ROLE: a primary without replicas.
fn write_role(reply: &mut DataWriter<'_>) {
    reply.list(3);
    reply.bytes(b"master");
    reply.integer(0);
    reply.list(0);
}

impl<'b> Invocation<'b, '_> {
    /// Passes a command without keys on to the node.
    pub(super) fn on_node(mut self) -> Decoded<'b> {
        use RespCommand::*;
        Ok(match self.command {
            DbSize => self.ask(RespQuery::ItemCount(self.database)),
            Keys => {
                let pattern = self.argument()?;
                if is_too_deep(pattern) {
                    return Ok(self.data(|reply| reply.list(0)));
                }
                self.ask(RespQuery::Keys(self.database, checked_pattern(pattern)?))
            }
            Scan => {
                let scan = read_scan(self.arguments)?;
                self.ask(RespQuery::Scan(self.database, scan))
            }
            Info => self.ask(RespQuery::Info(self.few_arguments()?)),
            LatencyHistogram => self.ask(RespQuery::Histograms(self.few_arguments()?)),
            Monitor => {
                WatchFilter::of_monitor(self.arguments).ok_or(SYNTAX)?;
                self.ask(RespQuery::Monitor(self.arguments))
            }
            MemoryStats => self.ask(RespQuery::MemoryStats),
            MemoryDoctor => self.ask(RespQuery::MemoryDoctor),
            MemoryMallocStats => {
                self.data(|it| it.bytes(b"Stats not supported for the current allocator"))
            }
            MemoryPurge => self.word("OK"),
            RandomKey => self.ask(RespQuery::RandomKey(self.database)),
            Wait => self.ask(read_replica_wait(self.arguments)?),
            WaitAof => self.ask(read_log_wait(self.arguments)?),
            Shutdown => self.ask(read_shutdown(self.arguments)?),
            ReplicaOf | SlaveOf | Lolwut => return self.about_server(),
            SentinelAddress | SentinelMasters | SentinelMaster | SentinelReplicas
            | SentinelSlaves | SentinelSentinels => self.about_sentinel(),
            Role => self.data(write_role),
            LatencyLatest | LatencyHistory | LatencyReset | LatencyDoctor => {
                return self.about_stalls();
            }
            ModuleList => self.data(introspection::modules),
            AclHelp | ClientHelp | ClusterHelp | CommandHelp | ConfigHelp | LatencyHelp
            | MemoryHelp | ModuleHelp | ObjectHelp | PubSubHelp | SlowLogHelp | ScriptHelp
            | FunctionHelp | SentinelHelp | XGroupHelp | XInfoHelp | CommandLogHelp
            | JsonDebugHelp => self.data(|reply| introspection::help(self.command, reply)),
            SlowLogGet => self.ask(RespQuery::SlowLog(read_slow_count(self.arguments)?)),
            SlowLogLen => self.ask(RespQuery::SlowLog(SlowLogQuery::Length)),
            SlowLogReset => self.ask(RespQuery::SlowLog(SlowLogQuery::Reset)),
            CommandLogGet | CommandLogLen | CommandLogReset => return self.about_command_log(),
            ConfigSet => self.ask(RespQuery::SetConfig(self.arguments)),
            ConfigRewrite => return Err("ERR this server never writes its configuration".into()),
            ConfigResetStat => self.admin(AdminCommand::Stats { argument: b"reset" }),
            ConfigGet => {
                let patterns = self.few_arguments()?;
                patterns.into_iter().try_for_each(|pattern| checked_pattern(pattern).map(drop))?;
                self.ask(RespQuery::Config(patterns))
            }
            Save | BgSave | BgRewriteAof | LastSave => {
                self.ask(read_save(self.command, self.arguments)?)
            }
            SwapDb => {
                let databases = self.swapped_databases()?;
                self.ask(RespQuery::SwapDatabases(databases))
            }
            FlushDb | FlushAll => return self.flush(),
            AclWhoAmI | AclCat | AclUsers | AclList | AclSetUser | AclDelUser | AclLog
            | AclGenPass | AclGetUser | AclDryRun | AclLoad | AclSave => {
                return self.about_users();
            }
            _ => return self.about_cluster(),
        })
    }

    /// `FLUSHDB|FLUSHALL [ASYNC|SYNC]`: memory is reclaimed in slices either way.
    fn flush(mut self) -> Decoded<'b> {
        let is_known =
            |word: &[u8]| word.eq_ignore_ascii_case(b"ASYNC") || word.eq_ignore_ascii_case(b"SYNC");
        if self.arguments.count() > 1 || !self.arguments.all(is_known) {
            return Err(SYNTAX);
        }
        let databases = match self.command {
            RespCommand::FlushDb => Databases::only(self.database),
            _ => Databases::ALL,
        };
        Ok(self.admin(AdminCommand::FlushAll { databases, at: self.context.now }))
    }

    /// `REPLICAOF NO ONE` and `LOLWUT`.
    fn about_server(mut self) -> Decoded<'b> {
        if self.command == RespCommand::Lolwut {
            let text = concat!("Ringlane ", env!("CARGO_PKG_VERSION"), ", Redis ver. 7.4.0\n");
            return Ok(self.data(|reply| reply.bytes(text.as_bytes())));
        }
        match self.argument()?.eq_ignore_ascii_case(b"NO")
            && self.argument()?.eq_ignore_ascii_case(b"ONE")
        {
            true => Ok(self.word("OK")),
            false => Err("ERR nodes replicate within a cluster: see --join".into()),
        }
    }

    /// `COMMANDLOG GET count type` and `COMMANDLOG LEN|RESET type`.
    fn about_command_log(mut self) -> Decoded<'b> {
        let query = match self.command {
            RespCommand::CommandLogGet => slow_entries(call::integer(self.argument()?))?,
            RespCommand::CommandLogLen => SlowLogQuery::Length,
            _ => SlowLogQuery::Reset,
        };
        match &self.argument()?.to_ascii_lowercase()[..] {
            b"slow" => Ok(self.ask(RespQuery::SlowLog(query))),
            // These logs would add a comparison to every request.
            b"large-request" | b"large-reply" => {
                Err("ERR this server logs no large requests or replies: use the type slow".into())
            }
            _ => {
                Err("ERR type should be one of the following: slow, large-request, large-reply"
                    .into())
            }
        }
    }

    /// `SENTINEL subcommand [name]`
    fn about_sentinel(mut self) -> Step<'b> {
        let name = self.arguments.next().unwrap_or_default();
        self.ask(RespQuery::Sentinel(match self.command {
            RespCommand::SentinelAddress => SentinelQuery::Address(name),
            RespCommand::SentinelMasters => SentinelQuery::Masters,
            RespCommand::SentinelMaster => SentinelQuery::Master(name),
            RespCommand::SentinelSentinels => SentinelQuery::Sentinels(name),
            _ => SentinelQuery::Replicas(name),
        }))
    }

    /// `LATENCY subcommand [event...]`
    fn about_stalls(mut self) -> Decoded<'b> {
        let query = match self.command {
            RespCommand::LatencyHistory => StallQuery::History(self.argument()?),
            RespCommand::LatencyReset => StallQuery::Reset(self.few_arguments()?),
            RespCommand::LatencyDoctor => StallQuery::Doctor,
            _ => StallQuery::Latest,
        };
        Ok(self.ask(RespQuery::Stalls(query)))
    }

    /// `SWAPDB number number`
    fn swapped_databases(&mut self) -> Result<[Database; 2], Refusal> {
        let mut number = |which| {
            let number = self.arguments.next().and_then(call::integer);
            number.ok_or_else(|| Refusal::Owned(format!("ERR invalid {which} DB index")))
        };
        let [first, second] = [number("first")?, number("second")?].map(|number| {
            u64::try_from(number).ok().and_then(|number| self.context.limits.database(number))
        });
        let (first, second) = first.zip(second).ok_or("ERR DB index is out of range")?;
        let pinned = self.context.limits.pinned;
        if first != second && (pinned.contains(first) || pinned.contains(second)) {
            return Err("ERR a pinned database cannot be swapped: see --pinned-databases".into());
        }
        Ok([first, second])
    }
}

/// SAVE, LASTSAVE, BGREWRITEAOF, or BGSAVE with `[SCHEDULE]`.
fn read_save(command: RespCommand, mut words: Arguments<'_>) -> Result<RespQuery<'_>, Refusal> {
    Ok(RespQuery::Save(match (command, words.next(), words.next()) {
        (RespCommand::Save, ..) => SaveQuery::Wait,
        (RespCommand::LastSave, ..) => SaveQuery::Last,
        (RespCommand::BgRewriteAof, ..) => SaveQuery::Rewrite,
        (_, None, _) => SaveQuery::Begin,
        (_, Some(word), None) if word.eq_ignore_ascii_case(b"SCHEDULE") => SaveQuery::Schedule,
        _ => return Err(SYNTAX),
    }))
}

/// `replicas milliseconds`
fn read_replica_wait<'b>(mut words: Arguments<'_>) -> Result<RespQuery<'b>, Refusal> {
    let replicas = integer(words.next().ok_or(SYNTAX)?)?.clamp(0, u8::MAX.into()) as u8;
    Ok(RespQuery::AwaitReplicas { replicas, millis: read_timeout(words)? })
}

/// `local replicas milliseconds`
fn read_log_wait<'b>(mut words: Arguments<'_>) -> Result<RespQuery<'b>, Refusal> {
    let local = integer(words.next().ok_or(SYNTAX)?)?;
    if !(0..=1).contains(&local) {
        return Err("ERR value is out of range, value must between 0 and 1".into());
    }
    if integer(words.next().ok_or(SYNTAX)?)? < 0 {
        return Err("ERR value is out of range, must be positive".into());
    }
    Ok(RespQuery::AwaitLog { is_local: local == 1, millis: read_timeout(words)? })
}

fn read_timeout(mut words: Arguments<'_>) -> Result<u64, Refusal> {
    let millis = integer(words.next().ok_or(SYNTAX)?)?;
    millis.try_into().map_err(|_| "ERR timeout is negative".into())
}

/// `[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`
fn read_shutdown<'b>(words: Arguments<'_>) -> Result<RespQuery<'b>, Refusal> {
    let mut saves = None;
    for word in words {
        match &word.to_ascii_uppercase()[..] {
            b"SAVE" if saves != Some(false) => saves = Some(true),
            b"NOSAVE" if saves != Some(true) => saves = Some(false),
            b"NOW" | b"FORCE" => {}
            b"ABORT" if words.count() == 1 => return Err("ERR No shutdown in progress.".into()),
            _ => return Err(SYNTAX),
        }
    }
    Ok(RespQuery::Shutdown { saves })
}

/// Parses the optional count of SLOWLOG GET.
fn read_slow_count(mut words: Arguments<'_>) -> Result<SlowLogQuery, Refusal> {
    /// As in Redis.
    const COUNT: i64 = 10;
    let count = words.next().map_or(Some(COUNT), call::integer);
    if words.next().is_some() {
        return Err(
            "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP."
                .into(),
        );
    }
    slow_entries(count)
}

/// The query for `count` entries of the slow log, or for all if that is -1.
fn slow_entries(count: Option<i64>) -> Result<SlowLogQuery, Refusal> {
    let count = count.filter(|count| *count >= -1);
    let count = count.ok_or("ERR count should be greater than or equal to -1")?;
    Ok(SlowLogQuery::Get(usize::try_from(count).unwrap_or(usize::MAX)))
}

/// Validates that a glob pattern is cheap enough to match against many keys.
fn checked_pattern(pattern: &[u8]) -> Result<&[u8], Refusal> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("ERR a pattern has at most {PATTERN_BYTES_MAX} bytes").into());
    }
    if Pattern::new(pattern).is_none() {
        let refusal = format!("ERR the pattern has more than {PLACES_MAX} bytes between its stars");
        return Err(refusal.into());
    }
    Ok(pattern)
}

/// `cursor [MATCH pattern] [COUNT number] [TYPE type]`
pub(super) fn read_scan(mut words: Arguments<'_>) -> Result<Scan<'_>, Refusal> {
    let cursor = std::str::from_utf8(words.next().ok_or(SYNTAX)?).ok();
    let cursor = cursor.and_then(|cursor| cursor.parse().ok()).ok_or("ERR invalid cursor")?;
    read_scan_options(cursor, words, |_, _| Err(SYNTAX))
}

/// Parses the options of SCAN. `other` receives any further option with its value.
pub(super) fn read_scan_options(
    cursor: u64,
    mut words: Arguments<'_>,
    mut other: impl FnMut(&[u8], &[u8]) -> Result<(), Refusal>,
) -> Result<Scan<'_>, Refusal> {
    /// As in Redis.
    const COUNT: u32 = 10;
    let mut scan = Scan { cursor, pattern: None, value_type: None, count: COUNT };
    while let Some(option) = words.next() {
        let value = words.next().ok_or(SYNTAX)?;
        match &option.to_ascii_uppercase()[..] {
            b"MATCH" => scan.pattern = Some(checked_pattern(value)?),
            b"COUNT" => {
                let count = integer(value)?;
                if count < 1 {
                    return Err(SYNTAX);
                }
                scan.count = u32::try_from(count).unwrap_or(u32::MAX);
            }
            b"TYPE" => {
                let named = |it: &ValueType| value.eq_ignore_ascii_case(it.name().as_bytes());
                let unknown = || format!("ERR unknown type name '{}'", shown(value));
                scan.value_type = Some(ValueType::ALL.into_iter().find(named).ok_or_else(unknown)?);
            }
            option => other(option, value)?,
        }
    }
    Ok(scan)
}
