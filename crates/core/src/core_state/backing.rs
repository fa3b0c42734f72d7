//! A core's side of backed keys: replies to the requests that have waited for the database, hands
//! work to sidecars, and notifies them of urgent work.

use std::time::Duration;

use crate::cluster_io::distribute_replies;
use crate::connection::Life;
use crate::context::CoreContext;
use crate::core_message::ReplyTo;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::tracking::invalidate_all;
use ringlane_engine::cluster::NoPeers;
use ringlane_io::Token;
use ringlane_protocol::compact::encode_work;
use ringlane_protocol::compact::push::encode_urgent_work;
use ringlane_protocol::compact::work::{WorkQuery, take_timeline};
use ringlane_protocol::{AdminReply, ReplyForm};
use ringlane_types::backing::BackingError;
use ringlane_types::time::Instant;

/// How long a stopping core expects further writes from the clients of other cores.
const LATE_WRITES: Duration = Duration::from_millis(250);
/// How long a timeline outlasts its last report. A sidecar that streams sends four in a second.
const TIMELINE_KEPT: Duration = Duration::from_secs(3);

/// A sidecar's connection.
struct Sidecar {
    token: Token,
    /// Whether it has taken work since it was last notified.
    is_idle: bool,
}

/// The connections of sidecars.
#[derive(Default)]
pub(crate) struct Sidecars {
    connections: Vec<Sidecar>,
    /// The highest timeline from which a sidecar confirms changes, or 0.
    timeline: u32,
    /// When that is forgotten, unless it is reported again.
    timeline_until: Instant,
}

impl Sidecars {
    /// Replies to WORK_FOLLOW.
    pub(crate) fn follow(&mut self, cx: &mut CoreContext<'_>, to: ReplyTo, mut value: &[u8]) {
        let timeline = take_timeline(&mut value);
        if let Err(error) = cx.engine.follow(value, cx.node.config.cluster.is_some(), cx.now) {
            return cx.reply_admin(to, AdminReply::Backing(error));
        }
        let mut response = cx.now.as_millis().to_le_bytes().to_vec();
        if let Some(timeline) = timeline {
            if timeline >= self.timeline || cx.now > self.timeline_until {
                self.timeline = timeline;
                self.timeline_until = cx.now.after(TIMELINE_KEPT);
            }
            response.extend(self.timeline.to_le_bytes());
        }
        reply(cx, to, &response);
    }

    /// Replies to WORK_TAKE.
    pub(crate) fn hand_out(&mut self, cx: &mut CoreContext<'_>, to: ReplyTo, query: WorkQuery) {
        if !cx.engine.has_backed_keys() {
            return cx.reply_admin(to, AdminReply::Backing(BackingError::NotBacked));
        }
        self.connections.retain(|it| it.token != to.token && cx.clients.named(it.token).is_some());
        self.connections.push(Sidecar { token: to.token, is_idle: true });
        let entries = cx.engine.take_work(query, cx.now);
        reply(cx, to, &entries);
    }

    /// Whether a stopping core keeps a connection open, so that its dirty records reach the
    /// database.
    pub(crate) fn is_needed(&self, token: Token, dirty_items: u64, stopping_for: Duration) -> bool {
        (dirty_items > 0 || stopping_for < LATE_WRITES)
            && self.connections.iter().any(|it| it.token == token)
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
        distribute_replies::<true>(cx, mesh, &mut Vec::new());
        if cx.engine.shard_mut().take_dropped(cx.node.config.cluster.is_some()) {
            invalidate_all(cx.engine, mesh);
        }
        if self.connections.iter().any(|it| it.is_idle) && cx.engine.has_urgent_work(cx.now) {
            let mut push = Vec::new();
            encode_urgent_work(&mut push);
            for sidecar in self.connections.iter_mut().filter(|it| it.is_idle) {
                sidecar.is_idle = !notify(cx, sidecar.token, &push);
            }
        }
        has_more
    }
}

/// Replies to WORK_AUDIT.
pub(crate) fn audit(cx: &mut CoreContext<'_>, to: ReplyTo, query: &[u8]) {
    match cx.engine.audit(query, cx.now) {
        Ok(copies) => reply(cx, to, &copies),
        Err(error) => cx.reply_admin(to, AdminReply::Backing(error)),
    }
}

fn reply(cx: &mut CoreContext<'_>, to: ReplyTo, value: &[u8]) {
    cx.finish(to, &|reply_context, mut out| {
        if let ReplyForm::Compact(form) = reply_context.form {
            encode_work(form, value, &mut out);
        }
    });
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
