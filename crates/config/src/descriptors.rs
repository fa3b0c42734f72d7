//! Computes how many file descriptors a configuration needs.

use crate::Config;

/// Maximum concurrent connections to the admin port. A further connection replaces the one that
/// has been idle or slow for longest, so that held connections cannot lock out a health check.
pub const ADMIN_CONNECTIONS_MAX: usize = 32;

/// Maximum number of file descriptors that `config` needs: one per connection, and each core's
/// rings, eventfds, listeners and links.
pub fn files_needed(config: &Config) -> u64 {
    config.connections_max as u64 + files_besides_connections(config.core_count(), config)
}

/// The part of [`files_needed`] that does not depend on the number of connections.
pub fn files_besides_connections(core_count: usize, config: &Config) -> u64 {
    let listeners = config.listen_addresses(0).count() as u64 + 1;
    let admin = config.admin.map_or(0, |_| admin_files(config.auth_file.is_some()));
    let links = config.cluster.as_ref().map_or(0, |cluster| cluster.links_per_core);
    64 + admin + core_count as u64 * (24 + listeners + links)
}

/// Number of links to cores of other nodes budgeted per core: 32 nodes of eight cores.
pub const LINKS_PER_CORE: u64 = 256;

/// Descriptors of the admin port. A connection has a second descriptor through which other tasks
/// close it, and one more may be closing. A logged-in user also holds an internal connection;
/// without users only a flush does, and the flush fails if no descriptor is left.
const fn admin_files(has_users: bool) -> u64 {
    (3 + has_users as u64) * ADMIN_CONNECTIONS_MAX as u64
}
