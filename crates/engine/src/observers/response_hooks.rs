//! Post-processes every response: hides CAS tokens if they are disabled, counts key prefixes for
//! `stats detail`, and feeds MONITOR and memcached's `watch`.

use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_types::call::KeyCommand;
use ringlane_types::codec;
use ringlane_types::request::{Operation, Request, Response};

mod monitor;

pub use monitor::{Monitor, Tap, WATCHERS_MAX, WatchedClient};

/// The final stage of every response before it leaves the core that executed the request, for any
/// requester. The coordinator's later responses get the same treatment in
/// [`Engine::take_replies`](crate::Engine::take_replies).
#[derive(Default)]
pub struct ResponseHooks {
    /// Counts by key prefix, once `stats detail` has been on.
    pub prefixes: Option<PrefixCounters>,
    /// Whether clients get 0 for every CAS token.
    pub hides_cas: bool,
    /// Makes lines for watchers, while there are any.
    pub monitor: Option<Box<Monitor>>,
}

impl ResponseHooks {
    /// Whether no option affects responses.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        !self.hides_cas && self.prefixes.is_none() && self.monitor.is_none()
    }

    /// Like `finish`, for a request that was counted when it began to wait.
    #[inline]
    pub(crate) fn finish_late(&mut self, response: &mut Response<'_>) {
        if self.hides_cas {
            response.hide_cas();
        }
        if let Some(prefixes) = &mut self.prefixes {
            count_late(prefixes, response);
        }
    }

    /// Counts the request and hides the disabled parts of its response.
    #[inline]
    pub fn finish(&mut self, request: &Request<'_>, response: &mut Response<'_>) {
        if self.hides_cas {
            response.hide_cas();
        }
        if let Some(prefixes) = &mut self.prefixes {
            count_prefix(prefixes, request, response);
        }
        if let Some(monitor) = &mut self.monitor {
            monitor.executed(request, response);
        }
    }
}

#[cold]
pub(crate) fn count_prefix(
    prefixes: &mut PrefixCounters,
    request: &Request<'_>,
    response: &Response<'_>,
) {
    match request.operation {
        _ if matches!(response, Response::ReplyTooLarge { .. }) => {}
        Operation::Call(call) if call.function == KeyCommand::GetDel => {
            prefixes.get(request.key, matches!(response, Response::Hit(_)));
        }
        Operation::Get(_) => prefixes.get(request.key, matches!(response, Response::Hit(_))),
        Operation::Store(_) => prefixes.set(request.key),
        Operation::Delete(_) => prefixes.delete(request.key),
        Operation::Arithmetic(_) | Operation::Call(_) => {}
    }
}

/// Counts the outcome, per prefix, of a request that was counted when it arrived.
#[cold]
fn count_late(prefixes: &mut PrefixCounters, response: &Response<'_>) {
    match response {
        Response::Hit(hit) => prefixes.hit(hit.key),
        Response::ReplyTooLarge { request, .. } => {
            if let Ok((key, _)) = codec::decode_key(request) {
                prefixes.put_off(key);
            }
        }
        _ => {}
    }
}
