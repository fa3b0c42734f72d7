//! Tracks the authenticated user of a connection.

use std::sync::Arc;

use crate::Session;
use ringlane_protocol::resp::{PortRole, RespDecoder};
use ringlane_protocol::{Decoder, Protocols, ReplyForm};
use ringlane_types::users::{Rights, User};

impl Session {
    /// Creates a session for these protocols. A `guarded` session must authenticate.
    pub fn speaking(protocols: Protocols, guarded: bool) -> Self {
        Self { decoder: Decoder::of(protocols, guarded), ..Self::default() }
    }

    /// The role of the client's port.
    pub fn port_role(&self) -> PortRole {
        self.redis_decoder().map_or(PortRole::Master, RespDecoder::port_role)
    }

    /// Sets the role of the client's port. Only a port for the Redis protocol has another than master.
    pub fn set_port_role(&mut self, role: PortRole) {
        match &mut self.decoder {
            Decoder::Resp(decoder) => decoder.set_port_role(role),
            _ => assert_eq!(role, PortRole::Master, "other protocols have no roles"),
        }
    }

    /// Logs the client in as `user`. `form` is the reply form of the login command.
    pub fn admit(&mut self, user: Arc<User>, form: ReplyForm, client_name: Option<&[u8]>) {
        self.decoder.admit(user.clone(), form, client_name);
        self.user = Some(user);
    }

    /// Logs in a client that authenticated before its first request, such as by certificate.
    pub fn begin_as(&mut self, user: Arc<User>, protocols: Protocols) {
        assert!(self.user.is_none() && self.pipeline.is_empty(), "nothing has been asked yet");
        let role = self.port_role();
        self.decoder = Decoder::of_user(protocols, user.clone());
        self.set_port_role(role);
        self.user = Some(user);
    }

    /// Gives a Redis client the changed permissions of its `user`. False for any other client.
    pub fn update_user(&mut self, user: &Arc<User>) -> bool {
        let is_redis = self.redis_decoder().is_some();
        if is_redis {
            self.user = Some(Arc::clone(user));
            // A transaction's commands are decoded again for their replies, with the same outcome.
            if !self.has_transaction() {
                self.update_decoder_user();
            }
        }
        is_redis
    }

    /// Makes the decoder check the commands against the latest permissions.
    #[inline]
    pub(crate) fn update_decoder_user(&mut self) {
        if let (Some(user), Decoder::Resp(decoder)) = (&self.user, &mut self.decoder) {
            decoder.update_user(user);
        }
    }

    /// Resets a Redis client. One that is served as the default user again loses its former user.
    pub(crate) fn reset(&mut self, requires_login: bool) {
        let Decoder::Resp(decoder) = &mut self.decoder else { unreachable!("RESET is Redis'") };
        decoder.reset(requires_login);
        if decoder.is_anonymous() {
            self.user = None;
        }
    }

    /// Takes the user that logged in last, for a connection that leaves its core.
    pub fn take_user(&mut self) -> Option<Arc<User>> {
        self.user.take()
    }

    /// The session of a connection that has come from another core, between two requests.
    pub fn resumed(decoder: Decoder, user: Option<Arc<User>>) -> Self {
        Self { decoder, user, ..Self::default() }
    }

    /// Whether the client is logged in or has logged out. False for one that has yet to log in for
    /// the first time, or needs no login.
    pub fn has_ever_logged_in(&self) -> bool {
        self.user.is_some() || matches!(&self.decoder, Decoder::Resp(it) if it.has_logged_out())
    }

    /// Returns the user that is currently logged in.
    pub fn user(&self) -> Option<&User> {
        // A Redis client can log out.
        self.user.as_deref().filter(|_| !self.decoder.is_unauthenticated())
    }

    /// The permissions of the last user that logged in, unless they are unlimited. They still apply
    /// to a batch whose next step logs out.
    #[inline]
    pub(crate) fn limited_rights(&self) -> Option<&Rights> {
        self.user.as_ref()?.limited_rights()
    }
}
