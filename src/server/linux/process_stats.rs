//! The statistics of this process, for `stats`, `INFO` and the admin port.

use std::time::Duration;

use ringlane_metrics::stats::{ProcessStats, Resident};
use ringlane_sys::process;

/// Reads the statistics of a process that has run for `uptime`.
pub(crate) fn read(uptime: Duration) -> ProcessStats {
    let (user, system) = process::cpu_times();
    ProcessStats {
        pid: std::process::id(),
        uptime,
        user,
        system,
        resident: resident(),
        system_bytes: ringlane_sys::host::physical_bytes(),
        ..ProcessStats::default()
    }
}

/// The kernel reports these values from counters, without walking the pages. `None` without `/proc`
/// or a free descriptor.
fn resident() -> Option<Resident> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
    };
    let peak_bytes = bytes("VmHWM:");
    let swapped_bytes = bytes("VmSwap:").unwrap_or(0);
    let bytes = bytes("VmRSS:")?;
    Some(Resident { bytes, peak_bytes: peak_bytes.unwrap_or(bytes), swapped_bytes })
}
