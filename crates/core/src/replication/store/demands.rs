//! Holds back the replies of the connections that ask for more replicas than the write quorum, as with
//! the consistency `all`. Other connections do not wait for them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::connection::List;
use crate::context::CoreContext;
use crate::sending::Sending;
use ringlane_engine::ReplicaDemand;
use ringlane_io::{SendBuffer, Token};
use ringlane_replication::commits::{Commits, LogPoint};

/// The demands of one core, by the slot of their connection.
#[derive(Default)]
pub(crate) struct Demands(BTreeMap<u32, Demand>);

struct Demand {
    token: Token,
    replicas: u8,
    /// Covers all its requests, once they have executed. Some may have had no reply.
    end: Option<Wait>,
    send: Option<(Wait, SendBuffer)>,
}

struct Wait {
    point: LogPoint,
    /// The uptime at which the connection is closed.
    until: Duration,
}

impl Demands {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this connection waits for replicas.
    pub(crate) fn contains(&self, token: Token) -> bool {
        self.0.get(&token.index).is_some_and(|demand| demand.token == token)
    }

    /// Takes this turn's demands from the engine. It must precede the turn's sends.
    pub(crate) fn collect(&mut self, cx: &mut CoreContext<'_>) {
        for ReplicaDemand { connection, replicas } in cx.engine.take_replica_demands() {
            let Some(token) = cx.clients.get_mut(connection).map(|it| it.token) else { continue };
            let new = Demand { token, replicas, end: None, send: None };
            let demand = self.0.entry(connection).or_insert(new);
            assert_eq!(demand.token, token, "a demand ends in the turn that closes its connection");
            demand.replicas = demand.replicas.max(replicas);
            demand.end = None;
        }
    }

    /// Takes over this turn's held sends, and returns those that have their replicas.
    pub(crate) fn review(
        &mut self,
        commits: &mut Commits,
        sending: &mut Sending,
        cx: &mut CoreContext<'_>,
    ) {
        self.0.retain(|_, demand| demand.advance(commits, sending, cx));
    }
}

impl Demand {
    /// False once the demand has ended.
    fn advance(
        &mut self,
        commits: &mut Commits,
        sending: &mut Sending,
        cx: &mut CoreContext<'_>,
    ) -> bool {
        let Self { token, replicas, ref mut end, ref mut send } = *self;
        let Some(connection) = cx.clients.named(token) else { return false };
        let uptime = cx.node.clock.uptime();
        let until = uptime + cx.engine.tunnels().timeout();
        if send.is_none() && connection.lists.contains(List::AwaitingSync) {
            *send = sending
                .withhold(token)
                .map(|output| (Wait { point: LogPoint::Now, until }, output));
        }
        if end.is_none() && connection.session.is_between_commands() {
            *end = Some(Wait { point: LogPoint::Now, until });
        }
        let mut has_failed = connection.is_aborted();
        let mut is_met = |wait: &mut Wait| {
            let is_met = commits.replicas_with(&mut wait.point) >= Some(replicas);
            has_failed |= !is_met && uptime >= wait.until;
            is_met
        };
        let has_ended = end.as_mut().is_some_and(&mut is_met);
        if let Some((_, output)) = send.take_if(|(wait, _)| is_met(wait)) {
            sending.clear_withheld(token, output);
        }
        if has_failed {
            cx.clients.abort(token.index);
            send.take().into_iter().for_each(|(_, output)| sending.discard(token, output, cx));
        }
        !has_failed && (!has_ended || send.is_some())
    }
}
