//! Tracks the authenticated user of a connection.

use std::sync::Arc;

use crate::Session;
use ringlane_protocol::{Decoder, Protocols, ReplyForm};
use ringlane_types::users::{Rights, User};

impl Session {
    /// A new session that speaks these protocols, and has to log in if it is `guarded`.
    pub fn speaking(protocols: Protocols, guarded: bool) -> Self {
        Self { decoder: Decoder::of(protocols, guarded), ..Self::default() }
    }

    /// Logs the client in as `user`. `form` is the reply form of the login command.
    pub fn admit(&mut self, user: Arc<User>, form: ReplyForm, client_name: Option<&[u8]>) {
        self.decoder.admit(user.clone(), form, client_name);
        self.user = Some(user);
    }

    /// Lets in a client that has proved to be `user` before its first request, as by a certificate.
    pub fn begin_as(&mut self, user: Arc<User>, protocols: Protocols) {
        assert!(self.user.is_none() && self.pipeline.is_empty(), "nothing has been asked yet");
        self.decoder = Decoder::of_user(protocols, user.clone());
        self.user = Some(user);
    }

    /// Whether it has logged in, even if it has logged out since.
    pub fn has_ever_logged_in(&self) -> bool {
        self.user.is_some()
    }

    /// As whom it has logged in.
    pub fn user(&self) -> Option<&User> {
        // One of Redis' protocol can log out.
        self.user.as_deref().filter(|_| !self.decoder.is_unauthenticated())
    }

    /// The permissions of the last user that logged in, unless they are unlimited. They still apply
    /// to a batch whose next step logs out.
    #[inline]
    pub(crate) fn limited_rights(&self) -> Option<&Rights> {
        self.user.as_ref()?.limited_rights()
    }
}
