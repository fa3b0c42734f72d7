//! Decodes memcached's administrative text commands, such as `stats`, `flush_all`, `lru_crawler`
//! and `shutdown`.
//!
//! Arguments are validated here as far as possible without the node's state. The result is an
//! [`AdminCommand`], whose [`AdminReply`] is encoded as the line that memcached would send.

use super::line::{Line, Tokens};
use super::{TextError, TextForm, refuse, refuse_unless, reply, silence, unknown};
use crate::admin_command::{AdminCommand, AdminReply, MemcachedKnob, SLAB_CLASSES_MAX};
use crate::numbers::{strict_i32, strict_u32};
use crate::{Context, MemcachedCommand, Output, ReplyContext, ReplyForm, Step};
use ringlane_types::key::Databases;
use ringlane_types::time::{Deadline, Instant};

/// The reply to `version`. The text repeats [`VERSION`](crate::VERSION), because constants cannot
/// be concatenated.
const VERSION_LINE: &[u8] = b"VERSION 1.6.45\r\n";

/// Smallest and largest `cache_memlimit`, in MiB.
const MEMORY_LIMIT_RANGE: std::ops::RangeInclusive<u32> = 8..=1_000_000_000;

/// Longest `lru_crawler sleep`, in microseconds.
const CRAWLER_SLEEP_MICROS_MAX: u32 = 1_000_000;

/// Maximum percentage that the HOT and WARM lists may use together.
const LIST_PERCENT_MAX: u64 = 80;

/// Shortest and longest `slabs automove window`, in seconds.
const AUTOMOVE_WINDOW_RANGE: std::ops::RangeInclusive<u32> = 3..=1800;

/// Decodes a line whose first token is not a command on keys. Unlike the others, these commands are
/// also recognised after leading spaces.
pub(super) fn decode<'b>(line: Line<'b>, context: &Context<'b>) -> Step<'b> {
    let mut tokens = Tokens::new(line.text);
    use MemcachedCommand::*;
    let Some(command) = MemcachedCommand::named(tokens.next().unwrap_or(b"")) else {
        return unknown(tokens, line);
    };
    let noreply = tokens.end_in_noreply();
    let outcome = match command {
        Version => return reply(line, VERSION_LINE),
        Quit => return Step::Close,
        Stats => return stats(tokens, line),
        Watch => {
            return node(command, AdminCommand::Watch { names: tokens.rest() }, false, line);
        }
        FlushAll => flush_all(tokens, noreply, context.now),
        Verbosity => verbosity(tokens),
        Consistency => consistency(tokens),
        CacheMemlimit => memory_limit(tokens),
        Shutdown => {
            let mode_is_known = matches!(tokens.rest(), b"" | b"graceful");
            Ok(AdminCommand::Shutdown { mode_is_known })
        }
        Lru => lru(tokens),
        LruCrawler => lru_crawler(tokens),
        Slabs => slabs(tokens),
        RefreshCerts => Ok(AdminCommand::ReloadCertificates),
        _ => return unknown(tokens, line),
    };
    match outcome {
        Ok(admin) => node(command, admin, noreply, line),
        Err(Refusal::Error(error)) => refuse_unless(noreply, line, error),
        Err(Refusal::Line(_)) if noreply => silence(line),
        Err(Refusal::Line(text)) => reply(line, text),
    }
}

/// Why an administration command is not executed.
enum Refusal {
    /// A general error.
    Error(TextError),
    /// A reply specific to this command.
    Line(&'static [u8]),
}

impl From<TextError> for Refusal {
    fn from(error: TextError) -> Self {
        Refusal::Error(error)
    }
}

type Outcome<'b> = Result<AdminCommand<'b>, Refusal>;

fn node<'b>(
    name: MemcachedCommand,
    command: AdminCommand<'b>,
    noreply: bool,
    line: Line<'b>,
) -> Step<'b> {
    let form = ReplyForm::Text(TextForm::line(name, noreply));
    Step::Admin {
        consumed: line.bytes,
        command,
        reply_context: ReplyContext { form, key: b"", tail: b"" },
    }
}

/// `stats [<argument>]`. `noreply` has no effect.
fn stats<'b>(tokens: Tokens<'b>, line: Line<'b>) -> Step<'b> {
    let argument = tokens.rest();
    let mut arguments = tokens;
    if arguments.next() != Some(b"cachedump") {
        return node(MemcachedCommand::Stats, AdminCommand::Stats { argument }, false, line);
    }
    let (Some(class), Some(limit)) = (arguments.next(), arguments.next()) else {
        return reply(line, b"CLIENT_ERROR bad command line\r\n");
    };
    match (strict_u32(class), strict_u32(limit)) {
        (Some(class), Some(_)) if class >= SLAB_CLASSES_MAX => {
            reply(line, b"CLIENT_ERROR Illegal slab id\r\n")
        }
        (Some(class), Some(limit)) => {
            node(MemcachedCommand::Stats, AdminCommand::CacheDump { class, limit }, false, line)
        }
        _ => refuse(line, TextError::CommandLine),
    }
}

/// `flush_all [<delay>] [noreply]`.
fn flush_all<'b>(mut tokens: Tokens<'b>, noreply: bool, now: Instant) -> Outcome<'b> {
    let delay = match tokens.next() {
        None => 0,
        Some(b"noreply") if noreply && tokens.rest().is_empty() => 0,
        Some(delay) => strict_i32(delay).ok_or(TextError::Exptime)?,
    };
    let at = if delay <= 0 {
        now
    } else {
        Instant::from_millis(Deadline::from_exptime(delay.into(), now).as_millis())
    };
    Ok(AdminCommand::FlushAll { databases: Databases::FIRST, at })
}

/// `consistency one|quorum|all|stale|default [noreply]`.
fn consistency<'b>(mut tokens: Tokens<'b>) -> Outcome<'b> {
    let chosen = tokens.next().and_then(ringlane_types::request::Consistency::named);
    let usage = Refusal::Line(b"CLIENT_ERROR use one, quorum, all, stale or default\r\n");
    chosen.map(AdminCommand::SetConsistency).ok_or(usage)
}

/// `verbosity <level> [noreply]`.
fn verbosity<'b>(mut tokens: Tokens<'b>) -> Outcome<'b> {
    let level = tokens.next().and_then(strict_u32).ok_or(TextError::CommandLine)?;
    Ok(AdminCommand::Verbosity(level.min(2)))
}

/// `cache_memlimit <MiB> [noreply]`.
fn memory_limit<'b>(mut tokens: Tokens<'b>) -> Outcome<'b> {
    let mebibytes = tokens.next().and_then(strict_u32).ok_or(TextError::Unknown)?;
    if mebibytes < *MEMORY_LIMIT_RANGE.start() {
        Err(Refusal::Line(b"MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m\r\n"))
    } else if mebibytes > *MEMORY_LIMIT_RANGE.end() {
        Err(Refusal::Line(b"MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes\r\n"))
    } else {
        Ok(AdminCommand::MemoryLimit { mebibytes: mebibytes.into() })
    }
}

/// `lru mode|temp_ttl|tune ...`.
fn lru<'b>(mut tokens: Tokens<'b>) -> Outcome<'b> {
    let unknown = TextError::Unknown;
    let knob = match (tokens.next(), tokens.next()) {
        (Some(b"mode"), Some(b"flat")) => MemcachedKnob::Segmented(false),
        (Some(b"mode"), Some(b"segmented")) => MemcachedKnob::Segmented(true),
        (Some(b"temp_ttl"), Some(seconds)) => {
            let seconds = strict_i32(seconds).ok_or(unknown)?;
            MemcachedKnob::TemporaryTtl(u32::try_from(seconds).ok())
        }
        (Some(b"tune"), Some(hot)) => {
            let hot_percent = strict_u32(hot).ok_or(unknown)?;
            let warm_percent = tokens.next().and_then(strict_u32).ok_or(unknown)?;
            let hot_age = tokens.next().and_then(decimal).ok_or(unknown)?;
            let warm_age = tokens.next().and_then(decimal).ok_or(unknown)?;
            if u64::from(hot_percent) + u64::from(warm_percent) > LIST_PERCENT_MAX {
                return Err(Refusal::Line(b"ERROR hot and warm pcts must not exceed 80\r\n"));
            }
            if hot_age <= 0.0 || warm_age <= 0.0 {
                let line = b"ERROR hot/warm age factors must be greater than 0\r\n";
                return Err(Refusal::Line(line));
            }
            MemcachedKnob::ListShares {
                hot_percent,
                warm_percent,
                hot_age_hundredths: (hot_age * 100.0).round() as u32,
                warm_age_hundredths: (warm_age * 100.0).round() as u32,
            }
        }
        _ => return Err(unknown.into()),
    };
    Ok(AdminCommand::SetKnob(knob))
}

/// `lru_crawler enable|disable|crawl|tocrawl|sleep|metadump|mgdump ...`.
fn lru_crawler<'b>(tokens: Tokens<'b>) -> Outcome<'b> {
    let command = if let Some([word]) = tokens.exactly() {
        match word {
            b"enable" => AdminCommand::SetKnob(MemcachedKnob::Crawler(true)),
            b"disable" => AdminCommand::SetKnob(MemcachedKnob::Crawler(false)),
            _ => return Err(TextError::Unknown.into()),
        }
    } else if let Some([word, argument]) = tokens.exactly() {
        match word {
            b"crawl" => AdminCommand::Crawl { classes: argument },
            b"metadump" => AdminCommand::Dump { keys_only: false, classes: argument },
            b"mgdump" => AdminCommand::Dump { keys_only: true, classes: argument },
            b"tocrawl" => {
                let items = strict_u32(argument).ok_or(TextError::CommandLine)?;
                AdminCommand::SetKnob(MemcachedKnob::CrawlerItems(items))
            }
            b"sleep" => {
                let micros = strict_u32(argument).ok_or(TextError::CommandLine)?;
                if micros > CRAWLER_SLEEP_MICROS_MAX {
                    let line = b"CLIENT_ERROR sleep must be one second or less\r\n";
                    return Err(Refusal::Line(line));
                }
                AdminCommand::SetKnob(MemcachedKnob::CrawlerSleep(micros))
            }
            _ => return Err(TextError::Unknown.into()),
        }
    } else {
        return Err(TextError::Unknown.into());
    };
    Ok(command)
}

/// `slabs reassign|automove ...`.
fn slabs<'b>(mut tokens: Tokens<'b>) -> Outcome<'b> {
    if let Some([b"reassign", from, to]) = tokens.exactly() {
        let from = strict_i32(from).ok_or(TextError::CommandLine)?;
        let to = strict_i32(to).ok_or(TextError::CommandLine)?;
        return Ok(AdminCommand::ReassignPage { from, to });
    }
    let (Some(b"automove"), Some(level)) = (tokens.next(), tokens.next()) else {
        return Err(TextError::Unknown.into());
    };
    let ratio = |token: Option<&[u8]>, scale: f64| {
        let ratio = token.and_then(decimal).ok_or(TextError::Unknown)?;
        Ok::<_, Refusal>((ratio * scale).round() as u32)
    };
    Ok(AdminCommand::SetKnob(match level {
        b"ratio" => MemcachedKnob::AutomoveRatio(ratio(tokens.next(), 100.0)?),
        b"freeratio" => MemcachedKnob::AutomoveFreeRatio(ratio(tokens.next(), 10_000.0)?),
        b"window" => {
            let seconds = tokens.next().and_then(strict_u32).ok_or(TextError::CommandLine)?;
            if !AUTOMOVE_WINDOW_RANGE.contains(&seconds) {
                let line = b"CLIENT_ERROR automove window too low or too high\r\n";
                return Err(Refusal::Line(line));
            }
            MemcachedKnob::AutomoveWindow(seconds)
        }
        level => match strict_u32(level).ok_or(TextError::CommandLine)? {
            level @ 0..=2 => MemcachedKnob::Automove(level as u8),
            _ => return Err(TextError::Unknown.into()),
        },
    }))
}

/// A plain decimal fraction.
fn decimal(token: &[u8]) -> Option<f64> {
    std::str::from_utf8(token).ok()?.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Writes the outcome of a node command, unless the client suppressed replies.
pub fn encode_admin(reply_context: &ReplyContext<'_>, reply: AdminReply, out: &mut impl Output) {
    if !matches!(reply_context.form, ReplyForm::Text(TextForm { noreply: true, .. })) {
        match reply {
            AdminReply::Backing(error) => super::encode::server_error(error.message(), out),
            _ => out.bytes(node_line(reply)),
        }
    }
}

/// The line for each outcome of a node command.
const fn node_line(reply: AdminReply) -> &'static [u8] {
    match reply {
        AdminReply::Done => b"OK\r\n",
        AdminReply::StatsReset => b"RESET\r\n",
        AdminReply::LoggedIn => b"STORED\r\n",
        AdminReply::Forbidden(_) => super::encode::FORBIDDEN,
        AdminReply::Loading => super::encode::LOADING,
        AdminReply::Unlogged => super::encode::UNLOGGED,
        AdminReply::LoginRefused => b"CLIENT_ERROR authentication failure\r\n",
        AdminReply::Unknown | AdminReply::Backing(_) => b"ERROR\r\n",
        AdminReply::DetailUsage => b"CLIENT_ERROR usage: stats detail on|off|dump\r\n",
        AdminReply::DetailNotAllowed => b"CLIENT_ERROR stats detail not allowed\r\n",
        AdminReply::CacheDumpNotAllowed => b"CLIENT_ERROR stats cachedump not allowed\r\n",
        AdminReply::FlushNotAllowed => b"CLIENT_ERROR flush_all not allowed\r\n",
        AdminReply::TlsNotEnabled => b"Error TLS not enabled\r\n",
        AdminReply::CertificatesUnusable => b"SERVER_ERROR unusable TLS files, see the log\r\n",
        AdminReply::ShutdownNotEnabled => b"SERVER_ERROR: shutdown not enabled\r\n",
        AdminReply::ShutdownModeUnknown => b"CLIENT_ERROR invalid shutdown mode\r\n",
        AdminReply::MemoryLimitUnreachable => {
            b"MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust\r\n"
        }
        AdminReply::BadClass => b"BADCLASS invalid class id\r\n",
        AdminReply::ReassignBadClass => b"BADCLASS invalid src or dst class id\r\n",
        AdminReply::ReassignBusy => b"BUSY currently processing reassign request\r\n",
        AdminReply::ReassignNoSpare => b"NOSPARE source class has no spare pages\r\n",
        AdminReply::ReassignSame => b"SAME src and dst class are identical\r\n",
        AdminReply::CrawlerNotStarted => b"ERROR failed to start lru crawler thread\r\n",
        AdminReply::CrawlerDisabled => b"CLIENT_ERROR lru crawler disabled\r\n",
        AdminReply::CrawlerNothingToDo => b"NOTSTARTED no items to crawl\r\n",
        AdminReply::DumpNotAllowed { keys_only: false } => b"ERROR metadump not allowed\r\n",
        AdminReply::DumpNotAllowed { keys_only: true } => b"ERROR key dump not allowed\r\n",
        AdminReply::DumpPipelined { keys_only: false } => {
            b"ERROR cannot pipeline other commands before metadump\r\n"
        }
        AdminReply::DumpPipelined { keys_only: true } => {
            b"ERROR cannot pipeline other commands before mgdump\r\n"
        }
        AdminReply::CannotMove => b"SERVER_ERROR the connection cannot move\r\n",
        AdminReply::TooManyWatchers => b"WATCHER_TOO_MANY log watcher limit reached\r\n",
        AdminReply::WatchNotAllowed => b"CLIENT_ERROR watch commands not allowed\r\n",
    }
}

#[cfg(test)]
mod tests;
