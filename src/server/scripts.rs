//! What scripts need of the world: a clock, a seed, and a file beside the snapshots for the libraries of functions.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use crate::config::Config;
use ringlane_scripts::{ScriptSettings, Scripts};

/// It holds what FUNCTION DUMP answers.
const LIBRARIES: &str = "libraries";

/// The scripts of a node that runs any.
pub(super) fn of(config: &Config, seed: u64) -> Option<Arc<Scripts>> {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let settings = ScriptSettings {
        memory_bytes: config.scripts.memory_bytes as usize,
        instructions_max: config.scripts.instructions_max,
        time_limit: config.scripts.time_limit,
        clock: || START.elapsed(),
        seed,
    };
    let scripts = config.scripts.are_on.then(|| Scripts::new(settings))?;
    scripts.set_busy_after(config.scripts.busy_after);
    let scripts = Arc::new(scripts);
    if let Some(path) = config.snapshots.as_ref().map(|it| it.directory.join(LIBRARIES)) {
        let outcome = match fs::read(&path) {
            Ok(dump) => scripts.restore(&dump),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(why) = outcome {
            log::warn!(kind = "snapshot"; "the functions in {} are not loaded: {why}", path.display());
        }
    }
    Some(scripts)
}

/// Writes the libraries to the directory of snapshots, in place of those that are there.
pub(super) fn save(scripts: &Scripts, directory: &Path) -> io::Result<()> {
    let unfinished = directory.join(LIBRARIES).with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    file.write_all(&scripts.dump())?;
    file.sync_all()?;
    fs::rename(unfinished, directory.join(LIBRARIES))
}
