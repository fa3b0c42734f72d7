//! Authentication and authorization on the admin port: a user needs the same permissions as for the
//! equivalent command on a client port.
//!
//! Each request carries its own credentials, so there is no session that could outlive its user.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use log::Level;

use super::Admin;
use ringlane_admin::http::{HttpRequest, HttpResponse, HttpStatus};
use ringlane_core::node::audit::AuditEvent;
use ringlane_protocol::MemcachedCommand;
use ringlane_types::command::CommandSpec;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::{Credentials, Denial, LoginRefusal, User};

/// The facts about a client that are known from its connection.
pub(super) struct Visitor<'c> {
    pub(super) address: IpAddr,
    /// Whether it runs on this machine.
    pub(super) is_local: bool,
    /// The names in the client's verified certificate.
    pub(super) names: &'c [String],
    /// The user whom a core has authenticated, for a request on the HTTP port.
    pub(super) user: Option<&'c [u8]>,
}

impl Admin {
    /// Checks that the request's user may run `command`, and returns that user. Returns `None` on a
    /// node without users.
    ///
    /// # Errors
    /// The error response.
    pub(super) async fn authorize(
        &self,
        request: &HttpRequest<'_>,
        visitor: &Visitor<'_>,
        command: MemcachedCommand,
    ) -> Result<Option<Arc<User>>, HttpResponse> {
        let user = self.identify(request, visitor).await?;
        if let Some(user) = &user {
            self.check_right(user, command.spec())?;
        }
        Ok(user)
    }

    /// Authenticates a request and returns its user; `None` on a node without users.
    ///
    /// # Errors
    /// A 401 response.
    pub(super) async fn identify(
        &self,
        request: &HttpRequest<'_>,
        visitor: &Visitor<'_>,
    ) -> Result<Option<Arc<User>>, HttpResponse> {
        if !self.node.requires_login() {
            return Ok(None);
        }
        let named = |name| self.node.logins().users().named(name).cloned();
        let help = "log in as a user of this node, by Basic or by Bearer USER:PASSWORD";
        let user = match request.login() {
            Some(login) => {
                self.log_in(&login, visitor.address).await.map_err(LoginRefusal::sentence)
            }
            None => {
                let certified = visitor.names.iter().map(String::as_bytes);
                certified.chain(visitor.user).find_map(named).ok_or(help)
            }
        };
        // Browsers react to Basic with their own login dialog, and remember the password until they
        // are closed.
        let scheme = if request.is_from_console { "Bearer" } else { "Basic" };
        user.map(Some).map_err(|why| HttpResponse::text(HttpStatus::Unauthorized(scheme), why))
    }

    /// Checks that `user` may run a command.
    ///
    /// # Errors
    /// A 403 response. The denial has been counted, logged and audited.
    pub(super) fn check_right(&self, user: &User, spec: &CommandSpec) -> Result<(), HttpResponse> {
        user.rights().check_command(spec.name, spec.categories).map_err(|denial| {
            self.deny(user, spec.name, denial, &format!("+{}", spec.name.to_ascii_lowercase()))
        })
    }

    /// Counts, logs and audits that `user` lacks the ACL `rule` for `command`. Returns a 403.
    pub(super) fn deny(
        &self,
        user: &User,
        command: &'static str,
        denial: Denial,
        rule: &str,
    ) -> HttpResponse {
        let event = AuditEvent::of_command(denial.name(), &command.to_lowercase(), &user.name);
        self.node.record_denial(event, 1);
        self.node.admin_denials.fetch_add(1, Ordering::Relaxed);
        let name = user.name.escape_ascii();
        let line = format_args!("refused {command} of user {name} on the admin port");
        let fields: [(_, &dyn std::fmt::Display); 3] =
            [("user", &name), ("command", &command), ("reason", &denial.name())];
        self.node.log_fields(Level::Warn, LogKind::Denial, &user.name, &fields, line);
        let why = format!("user {name} lacks a right: this needs the rule {rule}");
        HttpResponse::text(HttpStatus::Forbidden, &why)
    }

    /// Authenticates `USER:PASSWORD`, or a bare password as the default user.
    async fn log_in(&self, login: &[u8], source: IpAddr) -> Result<Arc<User>, LoginRefusal> {
        let credentials = Credentials::of_login(login);
        let node = &self.node;
        let logins = || node.logins();
        let mut outcome = logins().check(&credentials, Some(source), node.clock.now());
        if outcome.is_none() {
            node.verification_wanted.notify_one();
            let attempt = credentials.attempt();
            let verified = || logins().outcome(&attempt);
            self.mesh.until(|| verified().is_some()).await;
            outcome = verified();
        }
        outcome.unwrap_or(Err(LoginRefusal::Busy)).inspect_err(|why| {
            node.admin_auth_errors.fetch_add(1, Ordering::Relaxed);
            node.record_refused_login(credentials.user, Some(source), *why);
        })
    }
}
