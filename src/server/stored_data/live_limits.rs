//! Carries the limits that a store has got at run time over the restart of one node.
//!
//! A node loads its keys before it hears of those limits from the other nodes. Under its configured
//! ones it would evict keys that the store has to keep. So it starts with those of its last process, and
//! gives them up when it joins, unless the other nodes have them too.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use ringlane_config::Config;
use ringlane_config::live::LiveSetting;
use ringlane_core::SharedNode;
use ringlane_core::node::shared_journal::POISON;
use ringlane_metrics::faults::Fault;
use ringlane_shard::Eviction;
use ringlane_sys::snapshot_directory::{LIVE_LIMITS, replace};

/// The first line of the file. Each further one has a setting's name, a space and its value.
const FORMAT: &str = "RLLIVE-1\n";
const NAMES: [&str; 3] = ["eviction", "max-entries", "memory"];
/// What warm-restart memory starts with where no directory can hold the file.
const KEEPING_ALL: &str = "eviction none\nmax-entries 0\n";

#[derive(Default)]
pub(crate) struct LiveLimits {
    /// The settings that have the last process's value, until the node joins.
    inherited: Mutex<Vec<&'static str>>,
    /// The lines in the file.
    recorded: Mutex<String>,
    settings_news: AtomicU64,
}

impl LiveLimits {
    /// Takes over the limits of the last process. Call it before any key is loaded.
    pub(crate) fn inherit(&self, node: &SharedNode) {
        let config = &node.config;
        let lines = match path(config) {
            Some(path) => {
                let text = fs::read_to_string(path).unwrap_or_default();
                text.strip_prefix(FORMAT).unwrap_or_default().to_owned()
            }
            None if config.mode().leads_all_keys() && config.warm.is_some() => KEEPING_ALL.into(),
            None => return,
        };
        for (name, value) in lines.lines().filter_map(|line| line.split_once(' ')) {
            let Some(name) = NAMES.into_iter().find(|it| *it == name) else { continue };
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
    }

    /// Call it after each event of the cluster manager.
    pub(crate) fn review(self: &Arc<Self>, node: &Arc<SharedNode>, has_joined: bool) {
        if has_joined {
            let inherited = std::mem::take(&mut *self.inherited.lock().expect(POISON));
            inherited.into_iter().for_each(|name| node.reset_unless_shared(name));
        }
        let news = node.settings_news();
        if self.settings_news.swap(news, Relaxed) != news && path(&node.config).is_some() {
            // The caller must not wait for the disk.
            let limits = self.clone();
            let shared = node.clone();
            let thread = std::thread::Builder::new().name("limits".into());
            if thread.spawn(move || limits.record(&shared)).is_err() {
                self.record(node);
            }
        }
    }

    /// Writes the file, if the limits have changed.
    pub(crate) fn record(&self, node: &SharedNode) {
        let Some(path) = path(&node.config) else { return };
        let mut recorded = self.recorded.lock().expect(POISON);
        let lines = changed_lines(&node.config, &node.settings());
        if lines == *recorded {
            return;
        }
        match replace(&path, format!("{FORMAT}{lines}").as_bytes()) {
            Ok(()) => *recorded = lines,
            Err(error) => {
                node.record_fault(Fault::DataDirectory);
                log::warn!(kind = "snapshot"; "cannot write {}: {error}", path.display());
            }
        }
    }
}

/// `None` unless this is a node of a store with a data directory.
fn path(config: &Config) -> Option<PathBuf> {
    let snapshots = config.snapshots.as_ref().filter(|_| config.mode().leads_all_keys())?;
    Some(snapshots.directory.join(LIVE_LIMITS))
}

/// Leaves out a lowered `memory`, which the stored keys may still exceed.
fn changed_lines(configured: &Config, live: &Config) -> String {
    let is_raised = live.memory_bytes > configured.memory_bytes;
    let names = NAMES.into_iter().filter(|name| *name != "memory" || is_raised);
    let line = |name| {
        let setting = LiveSetting::named(name)?;
        let value =
            setting.value(live).filter(|it| setting.value(configured).as_ref() != Some(it))?;
        Some(format!("{name} {value}\n"))
    };
    names.filter_map(line).collect()
}
