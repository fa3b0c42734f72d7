//! Decides which node executes a command that a follower has received.

use ringlane_protocol::resp::{
    ChannelCommand, ClusterQuery, PortRole, RespCommand, RespQuery, TransactionCommand,
};
use ringlane_protocol::{AdminCommand, Decoder, Step};

use crate::Session;
use ringlane_types::call::KeyCommand;
use ringlane_types::request::{Operation, Request};

/// The events to which Sentinel's clients subscribe. They must arrive when the leader is gone.
const SENTINEL_CHANNELS: [&[u8]; 8] = [
    b"+switch-master",
    b"+sentinel",
    b"+slave",
    b"+sdown",
    b"-sdown",
    b"+reboot",
    b"+slave-reconf-done",
    b"+replica-reconf-done",
];

/// The sections of INFO that the leader writes, if the client asks for no other. Exporters ask each node
/// for all sections, and so count each command once.
const STORE_SECTIONS: [&str; 4] = ["commandstats", "errorstats", "keyspace", "latencystats"];

/// Where a command executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// It uses keys or channels.
    Leader,
    /// The leader knows more, but this node replies while there is none.
    LeaderIfAny,
    /// It is about this node.
    Here,
    /// Decoding has executed it, and has the same result on both nodes.
    Either,
}

/// The place of the command that begins with `step`.
pub(crate) fn place_of(step: &Step<'_>, session: &Session) -> Place {
    let needs_leader = match step {
        Step::Request { .. } | Step::StoreHeader { .. } | Step::Transaction { .. } => true,
        Step::Admin { command: AdminCommand::Denied(_), .. } => return Place::Either,
        // The leader refuses it, as any node does whose client has enabled tracking.
        Step::Admin { command: AdminCommand::MoveToCore(_), .. } => session.listens_at_leader(),
        // A sidecar asks each core of each node, and a follower has no work for it.
        Step::Admin {
            command: AdminCommand::TakeWork(_) | AdminCommand::Follow(_) | AdminCommand::Audit(_),
            ..
        } => false,
        Step::Admin { command, .. }
            if reports_store(command) && session.port_role() != PortRole::Sentinel =>
        {
            return Place::LeaderIfAny;
        }
        Step::Admin { command, .. } => uses_leader(command),
        Step::Channel { .. } if session.port_role() == PortRole::Sentinel => false,
        Step::Channel { command, .. } => match command {
            ChannelCommand::Forget => false,
            ChannelCommand::Publish { .. } | ChannelCommand::Track(_) => true,
            ChannelCommand::Subscribe(_, name) if !SENTINEL_CHANNELS.contains(name) => true,
            _ => session.listens_at_leader(),
        },
        // Only the leader has the prefixes.
        Step::Reply { .. }
            if session.listens_at_leader()
                && session.redis_decoder().is_some_and(|it| {
                    it.last_command() == Some(RespCommand::ClientTrackingInfo)
                        && it.collected_count().is_none()
                }) =>
        {
            true
        }
        // The deletions of the keys follow this step.
        Step::Reply { .. }
            if !session.decoder.is_between_commands()
                && session
                    .redis_decoder()
                    .is_some_and(|it| it.last_command() == Some(RespCommand::Rm)) =>
        {
            true
        }
        Step::Reply { .. } | Step::Incomplete | Step::Close => return Place::Either,
    };
    if needs_leader { Place::Leader } else { Place::Here }
}

/// Whether the step changes the messages or invalidations that the client gets.
pub(crate) fn changes_listening(step: &Step<'_>) -> bool {
    matches!(step, Step::Channel { command, .. } if !matches!(command, ChannelCommand::Publish { .. }))
        || matches!(
            step,
            Step::Admin {
                command: AdminCommand::Resp(RespQuery::Redirect(_) | RespQuery::Monitor(_)),
                ..
            }
        )
}

/// Whether the command may wait for other clients or for replicas, without any effect so far.
pub(crate) fn may_block(step: &Step<'_>) -> bool {
    use RespQuery::{Await, AwaitReplicas, Pop};
    matches!(
        step,
        Step::Admin { command: AdminCommand::Resp(Pop(_) | Await(_) | AwaitReplicas { .. }), .. }
    )
}

/// Whether the step changes neither data nor the session, so that it can be taken again.
pub(crate) fn is_repeatable(step: &Step<'_>, session: &Session) -> bool {
    use RespQuery::{Histograms, Info, ItemCount, Keys, RandomKey, Scan, SlowLog};
    use TransactionCommand::{MultiKey, Program};
    match step {
        Step::Request { request, reply_context, .. } => {
            request.operation.is_read() && reply_context.form.has_reply()
        }
        Step::Transaction { command: MultiKey(..) | Program(_), reply_context, .. } => {
            !reply_context.form.may_write() && reply_context.form.has_reply()
        }
        Step::Admin {
            command:
                AdminCommand::Resp(
                    ItemCount(_) | Keys(..) | RandomKey(_) | Scan(..) | Info(_) | Histograms(_)
                    | SlowLog(_),
                ),
            reply_context,
            ..
        } => reply_context.form.has_reply(),
        // Such as `mn` and NOOP, which end a batch of quiet reads.
        Step::Reply { .. } => {
            matches!(session.decoder, Decoder::Text(_) | Decoder::MemcachedBinary(_))
        }
        _ => false,
    }
}

/// Whether the step is a sidecar's [report](is_report).
pub(crate) fn is_from_sidecar(step: &Step<'_>) -> bool {
    matches!(step, Step::Request { request, .. } if is_report(request))
}

/// Whether the request brings a loaded row, or the outcome of a write to the database.
pub(crate) fn is_report(request: &Request<'_>) -> bool {
    matches!(request.operation,
        Operation::Call(call) if matches!(call.function, KeyCommand::Fill | KeyCommand::Report))
}

/// Whether the client starts over after the step, and so needs no remote client.
pub(crate) fn ends_tunnel(step: &Step<'_>) -> bool {
    matches!(step, Step::Channel { command: ChannelCommand::Forget, .. })
}

/// Whether the command reports on the keys or on the clients' commands, which only the leader executes.
#[cold]
#[inline(never)]
fn reports_store(command: &AdminCommand<'_>) -> bool {
    let is_about_store = |name: &[u8]| {
        STORE_SECTIONS.iter().any(|section| name.eq_ignore_ascii_case(section.as_bytes()))
    };
    match *command {
        AdminCommand::Stats { argument: b"slowlog" | b"hotkeys" }
        | AdminCommand::Resp(RespQuery::SlowLog(_) | RespQuery::Histograms(_)) => true,
        AdminCommand::Resp(RespQuery::Info(mut sections)) => {
            !sections.0.is_empty() && sections.all(is_about_store)
        }
        _ => false,
    }
}

fn uses_leader(command: &AdminCommand<'_>) -> bool {
    use ClusterQuery::{KeyCount, Keys, Scan};
    use RespQuery::{AwaitLog, AwaitReplicas, Channels, Cluster, Monitor, Redirect, Unblock};
    command.lists_keys()
        || command.changes_items()
        || matches!(
            command,
            AdminCommand::BeginTracking
                | AdminCommand::Resp(
                    AwaitLog { .. }
                        | AwaitReplicas { .. }
                        | Channels(_)
                        | Cluster(KeyCount(..) | Keys(..) | Scan(..))
                        | Monitor(_)
                        | Redirect(_)
                        | Unblock { .. }
                )
        )
}

impl Session {
    /// Whether the client's subscriptions, tracked keys or MONITOR are on another node.
    pub(crate) fn listens_at_leader(&self) -> bool {
        self.has_tunnel()
            && (self.decoder.is_listening() || self.decoder.is_monitor())
            && !self.has_subscribed()
    }
}
