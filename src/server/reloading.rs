//! Background threads for work that is too slow for a core: reloading settings, users and
//! certificates, saving users, and verifying passwords.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};

use log::Level;

use super::node::Node;
use ringlane_config::reload::{FileChanges, SettingsFile};
use ringlane_core::node::shared_users_file::UsersFileJob;
use ringlane_protocol::resp::UsersFileQuery;
use ringlane_sys::secret_file::{WATCH_PERIOD, stamp};
use ringlane_sys::users_file::{read_users, save_users, verifies};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::users::Users;

/// Reloads the files on dedicated threads: a file system can be slow to respond, and the signal
/// thread must be ready for the next signal.
#[derive(Debug)]
pub(super) struct Reloading {
    settings: Option<SyncSender<()>>,
}

impl Reloading {
    /// Starts the threads, if there are such files.
    ///
    /// # Errors
    /// If no thread can be started.
    pub(super) fn start(node: &Arc<Node>, file: Option<Box<dyn SettingsFile>>) -> io::Result<Self> {
        if node.config.auth_file.is_some()
            && let Some(jobs) = node.users_file.open()
        {
            let (node, verifier) = (node.clone(), node.clone());
            let verify = move || verifier.verify_passwords();
            std::thread::Builder::new().name("passwords".into()).spawn(verify)?;
            let read = move || node.poll_users(&jobs);
            std::thread::Builder::new().name("users".into()).spawn(read)?;
        }
        if node.tls.is_some() {
            let node = node.clone();
            let follow = move || node.poll_certificates();
            std::thread::Builder::new().name("certificates".into()).spawn(follow)?;
        }
        let mut settings = None;
        if let Some(mut file) = file {
            node.settings_file.get_or_init(|| file.name());
            // One queued request is enough, because the reload reads the latest file.
            let (node, (wanted, requests)) = (node.clone(), mpsc::sync_channel(1));
            let read = move || requests.iter().for_each(|()| node.reload_settings(&mut *file));
            std::thread::Builder::new().name("settings".into()).spawn(read)?;
            settings = Some(wanted);
        }
        Ok(Self { settings })
    }

    /// Requests a reload of all files.
    pub(super) fn request(&self, node: &Node) {
        if let Some(wanted) = &self.settings {
            let _ = wanted.try_send(());
        }
        node.users_file.on_signal();
        if let Some(tls) = &node.tls {
            tls.request_reload();
        } else if node.users_file().is_none() && self.settings.is_none() {
            log::warn!(kind = "reload"; "nothing to reload: there is no --config, no --auth-file and no --tls-cert");
        }
    }
}

impl Node {
    /// Reloads the configuration file. A file that would fail at startup changes nothing.
    fn reload_settings(&self, file: &mut dyn SettingsFile) {
        let outcome = file.read_again(&|FileChanges { live, fixed }| {
            if self.load_settings(&live)?.is_empty() {
                log::info!(kind = "settings"; "reloaded the configuration file: no setting has changed");
            }
            if !fixed.is_empty() {
                log::warn!(kind = "settings"; "changed in the file, but requires a restart: {}", fixed.join(", "));
            }
            Ok(())
        });
        if let Err(why) = outcome {
            log::error!(kind = "settings"; "{why}; keeping the previous settings");
        }
    }

    /// Reloads the TLS files whenever they change or a reload is requested, forever.
    fn poll_certificates(&self) {
        let Some(tls) = &self.tls else { return };
        loop {
            let (level, line) = match tls.next_reload() {
                Ok(at) => (Level::Info, format!("reloaded the TLS certificates: valid until {at}")),
                Err(why) => (Level::Error, format!("{why}; keeping the previous certificates")),
            };
            self.log(level, LogKind::Certificates, &line, format_args!("{line}"));
        }
    }

    /// Compares passwords with their slow hashes, one at a time, forever.
    fn verify_passwords(&self) {
        loop {
            let logins = self.logins();
            let logins =
                self.verification_wanted.wait_while(logins, |it| it.next_verification().is_none());
            let next = logins.expect("a panic ends the process").next_verification().cloned();
            let next = next.expect("it was waited for");
            let matching = next.hashes.iter().find(|hash| verifies(hash, &next.password));
            self.logins().end_verification(matching.map(|hash| &**hash));
            self.announce_user_news();
        }
    }

    /// The path of the users file, and the users that it listed at startup.
    fn users_file(&self) -> Option<(&Path, &Users)> {
        let file = self.config.auth_file.as_ref()?;
        Some((file.path.as_deref()?, &file.users))
    }

    /// Loads or saves the users file on request. Also reloads it when it has changed and then stayed
    /// unchanged for a while: a half-written file would close the connections of the missing users.
    fn poll_users(&self, jobs: &Receiver<Arc<UsersFileJob>>) {
        let Some((path, users)) = self.users_file() else { return };
        let (mut read, mut seen, mut listed) = (None, stamp(path), users.clone());
        loop {
            let job = match jobs.recv_timeout(WATCH_PERIOD) {
                Err(RecvTimeoutError::Disconnected) => return,
                job => job.ok(),
            };
            let before = std::mem::replace(&mut seen, stamp(path));
            let outcome = match job.as_ref().map(|job| job.query) {
                Some(UsersFileQuery::Save) => self.write_users(path, &mut listed),
                None if seen != before || seen == read => continue,
                _ => {
                    read = seen;
                    // A signal for one node's certificate must not undo the changes of a whole cluster.
                    let is_meant =
                        |job: &Arc<UsersFileJob>| !job.is_signal || self.config.cluster.is_none();
                    self.reload_users(path, &mut listed, job.as_ref().is_some_and(is_meant))
                }
            };
            if let Err(why) = &outcome {
                log::error!(kind = "reload"; "{why}");
            }
            if let Some(job) = job {
                job.outcome.get_or_init(|| outcome);
            }
        }
    }

    /// Reloads the users file. An invalid file changes nothing. Neither does a file whose users
    /// equal `listed`, unless `is_requested`: a `touch` must not undo `ACL DELUSER`.
    fn reload_users(
        &self,
        file: &Path,
        listed: &mut Users,
        is_requested: bool,
    ) -> Result<(), String> {
        let path = file.display();
        match read_users(file) {
            Ok(users) if users == *listed && !is_requested => {}
            Ok(users) => {
                let former = std::mem::replace(listed, users.clone());
                let count = users.count();
                let ticket = self.load_users(users, (!is_requested).then_some(&former));
                log::info!(kind = "reload"; "reloaded {path}: {count} users");
                while let Some(ticket) = &ticket {
                    match self.outcome_of(ticket) {
                        Some(outcome) => return outcome,
                        None => std::thread::sleep(std::time::Duration::from_millis(5)),
                    }
                }
            }
            Err(error) => return Err(format!("{path} {error}; keeping the previous users")),
        }
        Ok(())
    }

    /// Saves the users. They become `listed`, so that the new file does not undo later changes.
    fn write_users(&self, file: &Path, listed: &mut Users) -> Result<(), String> {
        let (path, users) = (file.display(), self.logins().users().clone());
        save_users(file, &users).map_err(|error| format!("{path} {error}"))?;
        log::info!(kind = "reload"; "saved {path}: {} users", users.count());
        *listed = users;
        Ok(())
    }
}
