//! Work on secrets that takes too long for a core: reading users and certificates again, verifying passwords.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};

use log::Level;

use super::node::Node;
use super::secret_file::{WATCH_PERIOD, stamp};
use super::users_file::{read_users, verifies};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::Users;

/// Has the files read again, by threads of their own: a file system can take long to answer, and
/// whoever delivers signals must hear the next one.
#[derive(Debug)]
pub(super) struct Reloading(SyncSender<()>);

impl Reloading {
    /// Starts the threads, if there are such files.
    ///
    /// # Errors
    /// If no thread can be started.
    pub(super) fn start(node: &Arc<Node>) -> io::Result<Self> {
        // One request waits at most: it will find the file as it is by then.
        let (wanted, requests) = mpsc::sync_channel(1);
        if node.config.auth_file.is_some() {
            let (node, verifier) = (node.clone(), node.clone());
            let verify = move || verifier.verify_passwords();
            std::thread::Builder::new().name("passwords".into()).spawn(verify)?;
            let read = move || node.follow_users(&requests);
            std::thread::Builder::new().name("users".into()).spawn(read)?;
        }
        if node.tls.is_some() {
            let node = node.clone();
            let follow = move || node.follow_certificates();
            std::thread::Builder::new().name("certificates".into()).spawn(follow)?;
        }
        Ok(Self(wanted))
    }

    /// Has them read soon.
    pub(super) fn request(&self, node: &Node) {
        let _ = self.0.try_send(());
        if let Some(tls) = &node.tls {
            tls.request_reload();
        } else if node.config.auth_file.is_none() {
            log::warn!(kind = "reload"; "nothing to reload: there is no --auth-file and no --tls-cert");
        }
    }
}

impl Node {
    /// Reads the TLS files whenever they change or somebody asks for it, forever.
    fn follow_certificates(&self) {
        let Some(tls) = &self.tls else { return };
        loop {
            let (level, line) = match tls.next_reload() {
                Ok(at) => {
                    (Level::Info, format!("TLS certificates were read again: valid until {at}"))
                }
                Err(why) => (Level::Error, format!("{why}; the certificates stay as they were")),
            };
            self.log(level, LogKind::Certificates, &line, format_args!("{line}"));
        }
    }

    /// Compares passwords with their slow hashes, one at a time, forever.
    fn verify_passwords(&self) {
        while let Some(logins) = self.logins() {
            let logins =
                self.verification_wanted.wait_while(logins, |it| it.next_verification().is_none());
            let next = logins.expect("a panic ends the process").next_verification().cloned();
            let next = next.expect("it was waited for");
            let matching = next.hashes.iter().find(|hash| verifies(hash, &next.password));
            self.logins()
                .expect("it had users above")
                .end_verification(matching.map(|hash| &**hash));
            self.announce_user_news();
        }
    }

    /// Reads the file of users when somebody asks for it, or when it has changed and then stayed as it is for a
    /// while: half a file would close the connections of the other half.
    fn follow_users(&self, requests: &Receiver<()>) {
        let Some(file) = &self.config.auth_file else { return };
        let (mut read, mut seen, mut listed) = (None, stamp(&file.path), file.users.clone());
        loop {
            let is_requested = match requests.recv_timeout(WATCH_PERIOD) {
                Err(RecvTimeoutError::Disconnected) => return,
                request => request.is_ok(),
            };
            let before = std::mem::replace(&mut seen, stamp(&file.path));
            if is_requested || (seen == before && seen != read) {
                read = seen;
                self.reload_users(&mut listed, is_requested);
            }
        }
    }

    /// Reads the file of users again. What cannot be used changes nothing. Nor does a file that has the users it
    /// `listed` before, unless that `is_requested`: a `touch` must not undo `ACL DELUSER`.
    fn reload_users(&self, listed: &mut Users, is_requested: bool) {
        let Some(file) = &self.config.auth_file else { return };
        let path = file.path.display();
        match read_users(&file.path) {
            Ok(users) if users == *listed && !is_requested => {}
            Ok(users) => {
                listed.clone_from(&users);
                let count = users.count();
                // Cores wait for the lock: what takes time, as freeing the old ones does, is done without it.
                let old = self.logins().map(|mut logins| logins.replace(users));
                drop(old);
                self.announce_user_news();
                log::info!(kind = "reload"; "reloaded {path}: {count} users");
            }
            Err(error) => {
                log::error!(kind = "reload"; "{path} {error}; keeping the previous users")
            }
        }
    }
}
