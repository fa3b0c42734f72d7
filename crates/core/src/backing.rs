//! A core's side of backed keys: replies to the requests that have waited for the database, hands
//! work to sidecars, and notifies them of urgent work.

use std::time::Duration;

use crate::connection::Life;
use crate::context::CoreContext;
use crate::core_message::ReplyTo;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_engine::cluster::NoPeers;
use ringlane_io::Token;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::compact::encode_work;
use ringlane_protocol::compact::push::encode_urgent_work;
use ringlane_protocol::compact::work::WorkQuery;
use ringlane_protocol::{AdminReply, ReplyForm};
use ringlane_types::backing::BackingError;

/// How long a stopping core expects further writes from the clients of other cores.
const LATE_WRITES: Duration = Duration::from_millis(250);

/// The connections of sidecars.
#[derive(Default)]
pub(crate) struct Sidecars {
    connected: Vec<Token>,
    /// Those that have taken work since they were last notified.
    idle: Vec<Token>,
}

impl Sidecars {
    /// Replies to WORK_TAKE.
    pub(crate) fn hand_out(&mut self, cx: &mut CoreContext<'_>, to: ReplyTo, query: WorkQuery) {
        if !cx.engine.has_backed_keys() {
            return cx.reply_admin(to, AdminReply::Backing(BackingError::NotBacked));
        }
        for tokens in [&mut self.connected, &mut self.idle] {
            tokens.retain(|token| *token != to.token && cx.clients.named(*token).is_some());
            tokens.push(to.token);
        }
        let entries = cx.engine.take_work(query, cx.now);
        cx.finish(to, &|reply_context, mut out| {
            if let ReplyForm::Compact(form) = reply_context.form {
                encode_work(form, &entries, &mut out);
            }
        });
    }

    /// The connections that a stopping core keeps open, so that its dirty records reach the
    /// database.
    pub(crate) fn still_needed(&self, dirty_items: u64, stopping_for: Duration) -> &[Token] {
        if dirty_items > 0 || stopping_for < LATE_WRITES { &self.connected } else { &[] }
    }

    /// Continues the requests for backed keys, and announces the work that they leave. Returns
    /// whether more can be done at once.
    pub(crate) fn advance(
        &mut self,
        cx: &mut CoreContext<'_>,
        mesh: &mut Mesh,
        links: Option<&mut LinkTable>,
    ) -> bool {
        let has_more = match links {
            Some(links) => cx.engine.advance_backed(cx.now, links),
            None => cx.engine.advance_backed(cx.now, &mut NoPeers),
        };
        distribute_replies(cx, mesh);
        if !self.idle.is_empty() && cx.engine.has_urgent_work(cx.now) {
            let mut push = Vec::new();
            encode_urgent_work(&mut push);
            self.idle.retain(|token| !notify(cx, *token, &push));
        }
        has_more
    }
}

fn distribute_replies(cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
    let CoreContext { engine, clients, now, .. } = cx;
    let (own, mut failures) = (engine.config().core, Vec::new());
    let mut monitor = engine.response_hooks_mut().monitor.take();
    engine.take_backed_replies(|requester, response| {
        let to = ReplyTo::of(&requester);
        if requester.core == own {
            let failure = clients.complete(to, response, monitor.as_deref_mut(), *now);
            failures.extend((failure != Failure::default()).then_some(failure));
        } else {
            mesh.reply(requester.core, to, response);
        }
    });
    engine.response_hooks_mut().monitor = monitor;
    failures.into_iter().for_each(|failure| engine.commands_mut().end(failure));
}

/// Writes a push, if the connection is still open. Returns false if the push has to wait.
fn notify(cx: &mut CoreContext<'_>, token: Token, push: &[u8]) -> bool {
    if cx.clients.named(token).is_none_or(|connection| connection.life != Life::Open) {
        return true;
    }
    let connection = cx.clients.writable(token.index);
    let is_written = cx.engine.push(&mut connection.session, false, push, &mut connection.out);
    cx.clients.mark_dirty(token.index);
    is_written
}
