//! `stats settings`: the configuration under memcached's names, followed by Ringlane's own.

use super::{Emit, Snapshot, emit};
use ringlane_config::values::printable;
use ringlane_protocol::prefixes::PREFIX_DELIMITER;
use ringlane_shard::Eviction;

/// What memcached shows for a setting that is not given.
const NULL: &str = "NULL";

/// Renders all settings. Those without meaning here have the value for "off".
#[expect(clippy::too_many_lines, reason = "one row per setting")]
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let config = snapshot.config;
    let knobs = snapshot.knobs;
    let mut listen = Vec::from_iter(config.listen.iter().map(ToString::to_string)).join(",");
    listen.extend(config.further_addresses.iter().map(|address| format!(",{address}")));
    let oldest = match snapshot.flushed_at.as_millis() {
        0 => 0,
        _ => snapshot
            .process
            .uptime
            .as_secs()
            .saturating_sub(snapshot.now.since(snapshot.flushed_at).as_secs()),
    };
    let umask = config.unix_socket.as_ref().map_or(0o700, |socket| socket.mode);
    emit! { emit:
        maxbytes = snapshot.memory_bytes(),
        maxconns = snapshot.connections_max(),
        tcpport = if config.listen.is_empty() { 0 } else { config.port },
        udpport = 0,
        inter = if listen.is_empty() { NULL } else { &listen },
        verbosity = snapshot.verbosity,
        oldest = oldest,
        evictions = on(config.eviction != Eviction::None),
        domain_socket = config.unix_socket.as_ref().map_or(NULL.into(), |socket| printable(&socket.path.to_string_lossy())),
        umask = format_args!("{umask:o}"),
        shutdown_command = yes(config.permissions.shutdown),
        growth_factor = "1.25",
        chunk_size = 48,
        num_threads = snapshot.cores.len(),
        num_threads_per_udp = 0,
        stat_key_prefix = char::from(config.prefix_delimiter.unwrap_or(PREFIX_DELIMITER)),
        detail_enabled = yes(knobs.detail),
        reqs_per_event = 0,
        cas_enabled = yes(config.permissions.cas),
        tcp_backlog = config.backlog,
        binding_protocol = "auto-negotiate",
        auth_enabled_sasl = yes(config.auth_file.is_some()),
        auth_enabled_ascii = yes(config.auth_file.is_some()),
        item_size_max = config.item_bytes_max,
        maxconns_fast = "yes",
        hashpower_init = 0,
        slab_reassign = "yes",
        slab_automove = knobs.automove,
        slab_automove_ratio = hundredths(knobs.automove_ratio_hundredths),
        slab_automove_window = knobs.automove_window,
        slab_chunk_max = 524_288,
        lru_crawler = yes(knobs.crawler),
        lru_crawler_sleep = knobs.crawler_sleep_micros,
        lru_crawler_tocrawl = knobs.crawler_items,
        tail_repair_time = 0,
        flush_enabled = yes(config.permissions.flush),
        dump_enabled = yes(config.permissions.dump),
        hash_algorithm = "multiply-shift",
        lru_maintainer_thread = "no",
        lru_segmented = yes(knobs.segmented),
        hot_lru_pct = knobs.hot_percent,
        warm_lru_pct = knobs.warm_percent,
        hot_max_factor = hundredths(knobs.hot_age_hundredths),
        warm_max_factor = hundredths(knobs.warm_age_hundredths),
        temp_lru = yes(knobs.temporary_ttl.is_some()),
        temporary_ttl = knobs.temporary_ttl.unwrap_or(61),
        idle_timeout = snapshot.idle_timeout_seconds(),
        watcher_logbuf_size = 0,
        worker_logbuf_size = 0,
        read_buf_mem_limit = 0,
        track_sizes = "no",
        inline_ascii_response = "no",
        slab_automove_freeratio = thousandths(knobs.automove_free_ratio_myriadths / 10),
        ssl_enabled = yes(config.tls.is_some()),
        num_napi_ids = "(null)",
        memory_file = "(null)",
        client_flags_size = 4,
        lock_memory = yes(config.lock_memory),
        eviction_policy = config.eviction.name(),
        max_entries = config.items_max.unwrap_or(0),
        default_ttl = config.default_ttl.map_or(0, |span| span.as_secs()),
        busy_poll_us = config.busy_poll.as_micros(),
        pipeline_depth_max = config.queues.pipeline_depth_max,
        output_bytes_max = config.queues.output_bytes_max,
        pipeline_bytes_max = config.queues.pipeline_bytes_max,
        connection_memory = config.connection_memory_bytes,
        receive_buffers = config.queues.receive_buffers,
        receive_buffer_bytes = config.queues.receive_buffer_bytes,
        mesh_ring_bytes = config.queues.mesh_ring_bytes,
    }
}

fn yes(is: bool) -> &'static str {
    if is { "yes" } else { "no" }
}

fn on(is: bool) -> &'static str {
    if is { "on" } else { "off" }
}

/// A number with two decimals.
fn hundredths(count: u32) -> String {
    format!("{}.{:02}", count / 100, count % 100)
}

/// A number with three decimals.
fn thousandths(count: u32) -> String {
    format!("{}.{:03}", count / 1000, count % 1000)
}
