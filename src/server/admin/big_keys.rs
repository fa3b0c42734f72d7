//! The `/bigkeys` and `/prefixes` endpoints, which query the cores until their key scans have
//! finished.
//!
//! Each round is a separate statistics request, so that other endpoints are served between two
//! slices of a scan.

use super::Admin;
use super::reports::json_response;
use crate::server::control::control_mesh::StatsRequest;
use ringlane_admin::http::{self, HttpResponse, HttpStatus};
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::tree;
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_shard::stats::big_keys::BigKeysReport;
use ringlane_types::key::Databases;
use ringlane_types::users::{KeyUse, User};

/// A page about the keys.
#[derive(Clone, Copy)]
pub(super) struct BigKeysPage {
    topic: KeysTopic,
    /// Whether to render `stats` lines instead of JSON.
    is_text: bool,
}

impl BigKeysPage {
    /// The page at `path`, if there is one.
    pub(super) fn at(path: &[u8]) -> Option<Self> {
        let text = path.strip_prefix(b"/stats/");
        let topic = KeysTopic::named(text.or(path.strip_prefix(b"/"))?)?;
        Some(Self { topic, is_text: text.is_some() })
    }
}

impl Admin {
    /// Renders a page for a `user` who may run `stats` (`None` on a node without users).
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn big_keys(
        &self,
        BigKeysPage { topic, is_text }: BigKeysPage,
        user: Option<&User>,
    ) -> Result<HttpResponse, HttpResponse> {
        if !self.node.config.permissions.dump {
            let why = "keys are not listed: this node runs with --disable-dumping";
            return Err(HttpResponse::text(HttpStatus::Forbidden, why));
        }
        if let Some(user) = user {
            self.check_all_keys(user)?;
        }
        let asked = self.node.clock.now();
        let (mut big_keys, mut requests) = (BigKeysReport::default(), PrefixCounters::default());
        loop {
            let reported = self.collect(StatsRequest::BigKeys(asked)).await?;
            let ended: Option<Vec<_>> = reported.into_iter().map(|core| core.big_keys).collect();
            if let Some(ended) = ended {
                break ended.iter().for_each(|core| big_keys.add(core));
            }
        }
        if topic == KeysTopic::Prefixes {
            let reported = self.collect(StatsRequest::Prefixes).await?;
            reported.iter().for_each(|core| requests.add(&core.prefixes));
        }
        let is_counting = self.node.knobs().detail;
        let report = topic.report(&big_keys, (&requests, is_counting), self.node.clock.now());
        if !is_text {
            return Ok(json_response(report));
        }
        let mut body = String::new();
        tree::render(&report, &mut |name, value| body += &format!("{name} {value}\n"));
        Ok(HttpResponse { status: HttpStatus::Ok, content_type: http::PLAIN_TEXT, body })
    }

    /// Requires read access to all keys, because in a small cache these pages name every key.
    fn check_all_keys(&self, user: &User) -> Result<(), HttpResponse> {
        let rights = user.rights();
        let checked =
            rights.check_databases(Databases::ALL).and(rights.check_all_keys(KeyUse::Read));
        checked.map_err(|denial| self.deny(user, "stats", denial, "%R~*, in all databases"))
    }
}
