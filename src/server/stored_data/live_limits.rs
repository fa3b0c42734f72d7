//! Carries the limits that a store has got at run time over the restart of one node.
//!
//! A node loads its keys before it hears of those limits from the other nodes. Under its configured
//! ones it would evict keys that the store has to keep. So it starts with those of its last process, and
//! gives them up when it joins, unless the other nodes have them too.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};

use ringlane_config::Config;
use ringlane_config::live::LiveSetting;
use ringlane_core::SharedNode;
use ringlane_core::node::live_changes::STORED_LIMITS;
use ringlane_core::node::shared_journal::POISON;
use ringlane_metrics::faults::Fault;
use ringlane_shard::Eviction;
use ringlane_sys::snapshot_directory::{LIVE_LIMITS, replace};

/// The first line of the file. Each further one has a setting's name, a space and its value.
const FORMAT: &str = "RLLIVE-1\n";
/// What a node starts with if it cannot know the last limits.
const KEEPING_ALL: &str = "eviction none\nmax-entries 0\n";

#[derive(Default)]
pub(crate) struct LiveLimits {
    /// The settings that have the last process's value, until the node joins.
    inherited: Mutex<Vec<&'static str>>,
    /// The lines in the file.
    recorded: Arc<Mutex<String>>,
    /// Wakes the thread that writes the file, since the control thread must not wait for a disk.
    writer: OnceLock<SyncSender<()>>,
    /// The node's counts of changes when that thread was last woken.
    seen: Mutex<[u64; 2]>,
}

impl LiveLimits {
    /// Takes over the limits of the last process. Call it before any key is loaded.
    ///
    /// # Errors
    /// If the thread that writes the file cannot start.
    pub(crate) fn inherit(&self, node: &Arc<SharedNode>) -> Result<(), String> {
        let config = &node.config;
        let lines = match path(config) {
            Some(path) => read(&path),
            None if config.mode().leads_all_keys() && config.warm.is_some() => KEEPING_ALL.into(),
            None => return Ok(()),
        };
        for (name, value) in lines.lines().filter_map(|line| line.split_once(' ')) {
            let Some(name) = STORED_LIMITS.into_iter().find(|it| *it == name) else { continue };
            // After a restart of all nodes, the return to less memory must not evict stored keys.
            if name == "memory" && config.eviction != Eviction::None {
                continue;
            }
            match node.change_own_settings(&[(name.into(), value.into())], "the last process") {
                Ok(_) => self.inherited.lock().expect(POISON).push(name),
                Err(why) => {
                    log::warn!(kind = "start"; "cannot keep the last process's {name}: {why}")
                }
            }
        }
        *self.recorded.lock().expect(POISON) = lines;
        if path(config).is_some() { self.start_writer(node) } else { Ok(()) }
    }

    fn start_writer(&self, node: &Arc<SharedNode>) -> Result<(), String> {
        node.record_stored_limits(0, Ok(()));
        let (wake, woken) = sync_channel(1);
        let recorded = self.recorded.clone();
        let node = node.clone();
        let thread = std::thread::Builder::new().name("limits".into());
        thread
            .spawn(move || woken.iter().for_each(|()| record(&recorded, &node)))
            .map_err(|error| format!("cannot start the thread for {LIVE_LIMITS}: {error}"))?;
        self.writer.get_or_init(|| wake);
        Ok(())
    }

    /// Call it after each event of the cluster manager.
    pub(crate) fn review(&self, node: &SharedNode, has_joined: bool) {
        if has_joined {
            let inherited = std::mem::take(&mut *self.inherited.lock().expect(POISON));
            inherited.into_iter().for_each(|name| node.reset_unless_shared(name));
        }
        let Some(writer) = self.writer.get() else { return };
        let news = [node.settings_news(), node.limits_revision()];
        if std::mem::replace(&mut *self.seen.lock().expect(POISON), news) != news {
            // A full channel already holds a signal.
            let _ = writer.try_send(());
        }
    }

    /// Writes the file, if the limits have changed.
    pub(crate) fn record(&self, node: &SharedNode) {
        record(&self.recorded, node);
    }
}

/// The lines of the file at `path`.
fn read(path: &Path) -> String {
    let why = match fs::read_to_string(path) {
        Ok(text) if text.starts_with(FORMAT) => return text[FORMAT.len()..].into(),
        Err(error) if error.kind() == ErrorKind::NotFound => return String::new(),
        Ok(_) => "its format is unknown".into(),
        Err(error) => error.to_string(),
    };
    log::warn!(kind = "start";
        "cannot read {}, so this node evicts nothing until it has joined: {why}", path.display());
    KEEPING_ALL.into()
}

fn record(recorded: &Mutex<String>, node: &SharedNode) {
    let Some(path) = path(&node.config) else { return };
    let mut recorded = recorded.lock().expect(POISON);
    let revision = node.limits_revision();
    let lines = changed_lines(&node.config, &node.settings());
    let outcome = match lines == *recorded {
        true => Ok(()),
        false => replace(&path, format!("{FORMAT}{lines}").as_bytes()),
    };
    match &outcome {
        Ok(()) => *recorded = lines,
        Err(error) => {
            node.record_fault(Fault::DataDirectory);
            log::warn!(kind = "snapshot"; "cannot write {}: {error}", path.display());
        }
    }
    node.record_stored_limits(revision, outcome.map_err(|error| error.to_string()));
}

/// `None` unless this is a node of a store with a data directory.
fn path(config: &Config) -> Option<PathBuf> {
    let snapshots = config.snapshots.as_ref().filter(|_| config.mode().leads_all_keys())?;
    Some(snapshots.directory.join(LIVE_LIMITS))
}

/// Leaves out a lowered `memory`, which the stored keys may still exceed.
fn changed_lines(configured: &Config, live: &Config) -> String {
    let is_raised = live.memory_bytes > configured.memory_bytes;
    let names = STORED_LIMITS.into_iter().filter(|name| *name != "memory" || is_raised);
    let line = |name| {
        let setting = LiveSetting::named(name)?;
        let value =
            setting.value(live).filter(|it| setting.value(configured).as_ref() != Some(it))?;
        Some(format!("{name} {value}\n"))
    };
    names.filter_map(line).collect()
}
