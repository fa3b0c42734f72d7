//! Leaves free memory beside `--memory` under the memory limit of a control group, where the kernel
//! kills a process that exceeds it.

use ringlane_config::Config;
use ringlane_config::size::Size;
use ringlane_sys::host::HostFacts;

/// The memory of the process without items and buffers, and of each core.
const PROCESS_BYTES: u64 = 16 << 20;
const CORE_BYTES: u64 = 6 << 20;
/// This fraction of the rest stays free for buffers.
const BUFFERS_PART: u64 = 10;

fn usable_bytes(config: &Config, host: &HostFacts) -> u64 {
    host.memory_bytes.saturating_sub(PROCESS_BYTES + CORE_BYTES * config.core_count() as u64)
}

/// The most memory that items may take on this host, in whole MiB.
pub(super) fn item_bytes_max(config: &Config, host: &HostFacts) -> u64 {
    let usable = usable_bytes(config, host);
    let bytes =
        if host.memory_is_limited { usable - usable / BUFFERS_PART } else { host.memory_bytes };
    bytes >> 20 << 20
}

/// The memory that the control group leaves for buffers, in whole pairs of MiB.
pub(super) fn spare_bytes(config: &Config, host: &HostFacts) -> u64 {
    match host.memory_is_limited {
        true => usable_bytes(config, host).saturating_sub(config.memory_bytes) >> 21 << 21,
        false => u64::MAX,
    }
}

/// Lowers a `--memory` that fits the limit only without the rest of the process. One that exceeds
/// the limit itself is refused at startup.
pub(super) fn fit_memory(config: &mut Config, host: &HostFacts, notes: &mut Vec<String>) {
    let most = item_bytes_max(config, host);
    if host.memory_is_limited
        && most > 0
        && (most + 1..=host.memory_bytes).contains(&config.memory_bytes)
    {
        notes.push(format!(
            "using {} for items instead of {}, since the control group allows {} for the whole \
             process; raise that limit or lower --memory",
            Size(most),
            Size(config.memory_bytes),
            Size(host.memory_bytes >> 20 << 20)
        ));
        config.memory_bytes = most;
    }
}

#[cfg(test)]
mod tests {
    use super::super::resolve;
    use super::super::tests::host;
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn items_and_buffers_fit_the_limit_of_a_control_group() {
        let host = HostFacts { memory_bytes: 128 << 20, memory_is_limited: true, ..host() };
        let lowered = resolve(Settings::of("-m 120 -t 2"), &host).expect("valid");
        let config = &lowered.config;
        assert_eq!((config.memory_bytes, config.memory_bytes_max), (90 << 20, None));
        assert_eq!(config.connection_memory_bytes, 8 << 20);
        assert!(lowered.notes[0].contains("90MiB for items instead of 120MiB"));
        let kept = resolve(Settings::of("-m 64 -t 2"), &host).expect("valid");
        assert_eq!((kept.config.memory_bytes, kept.notes.len()), (64 << 20, 0));
    }
}
