//! What scripts need of the world: a clock, and a seed.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use crate::config::Config;
use ringlane_scripts::{ScriptSettings, Scripts};

/// The scripts of a node that runs any.
pub(super) fn of(config: &Config, seed: u64) -> Option<Arc<Scripts>> {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let settings = ScriptSettings {
        memory_bytes: config.scripts.memory_bytes as usize,
        time_limit: config.scripts.time_limit,
        clock: || START.elapsed(),
        seed,
    };
    let scripts = config.scripts.are_on.then(|| Scripts::new(settings))?;
    scripts.set_busy_after(config.scripts.busy_after);
    Some(Arc::new(scripts))
}
