//! The text of the files that `ringlane init` writes for operators to read and edit.

use std::net::SocketAddr;

use super::host::Host;
use super::plan::{Plan, Purpose};

/// The users file, with one user whose password has this hash.
pub(super) fn users(hash: &str) -> String {
    format!(
        r#"# The users. Keep this file the same on all hosts; a node reloads it when it changes.
# `ringlane hash-password` prints the hash of a password.

# This user may do everything, and its password is in the file `login`. A client that sends only a
# password, such as `redis-cli -a`, logs in as this user.
[users.default]
passwords = ["{hash}"]
rules = "~* &* +@all"

# An application, which cannot flush or stop the node:
#[users.app]
#passwords = ["HASH"]
#rules = "~* &* +@all -@dangerous"

# Prometheus:
#[users.prometheus]
#passwords = ["HASH"]
#rules = "+stats"
"#
    )
}

/// The configuration file of one host.
pub(super) fn settings(plan: &Plan, host: &Host) -> String {
    let mut parts = vec![network(plan, host), data(plan, host)];
    if plan.is_cluster() {
        parts.push(membership(plan, host));
        parts.push(match plan.purpose {
            Purpose::Cache => CACHE_REPLICATION.into(),
            Purpose::Store => [THREE_COPIES, ONE_LEADER].concat(),
            Purpose::ShardedStore => THREE_COPIES.into(),
        });
    }
    if plan.is_cluster() && plan.is_local() {
        parts.push(SHARED_MACHINE.into());
    }
    parts.join("\n")
}

fn network(plan: &Plan, host: &Host) -> String {
    let (name, listen, port) = (host.name(), host.listen_address(), plan.ports.client);
    let admin = SocketAddr::new(listen, plan.ports.admin);
    format!(
        r#"# The Ringlane node on {name}, written by `ringlane init`.
# The keys are the long flag names of `ringlane --help`. `ringlane check --config FILE` tests an edit.

# Relative paths start at this file, so its directory can be copied anywhere.
paths-relative-to-file = true

# Redis and memcached clients.
listen = "{listen}"
port = {port}
# The web console, health checks and metrics.
admin = "{admin}"

# Both ports require TLS and a login. Clients verify the certificate with ca.pem.
auth-file = "users.toml"
tls = true
admin-tls = true
tls-cert = "cert.pem"
tls-key = "key.pem"
"#
    )
}

fn data(plan: &Plan, host: &Host) -> String {
    let memory = format!(
        "# Memory for items. The process needs more than this.\nmemory = {}\n",
        quoted(&plan.memory)
    );
    let Some(directory) = plan.data_dir(host) else { return memory + CACHE_DATA };
    let directory = quoted(&directory.to_string_lossy());
    format!(
        r#"{memory}# When it is full, writes fail and no key is evicted.
eviction = "none"

# The write-ahead log and the snapshots. A write is on disk before it is acknowledged.
log-dir = {directory}
fsync = "always"
"#
    )
}

const CACHE_DATA: &str = r#"# When it is full, any key can be evicted.
eviction = "adaptive"

# Nothing is written to disk. To keep the items through a restart:
#snapshot-dir = "/var/lib/ringlane"
"#;

fn membership(plan: &Plan, host: &Host) -> String {
    let (name, port) = (host.name(), plan.ports.cluster);
    let listen = SocketAddr::new(host.listen_address(), port);
    let advertise = match host.address() {
        Some(_) => String::new(),
        None => format!(
            "# On this host too, the name must resolve to the address that the other nodes use.\n\
             cluster-advertise = \"{name}:{port}\"\n\
             # Sentinel and Redis Cluster clients get this name, for which the certificate is valid.\n\
             announce-host = \"{name}\"\n"
        ),
    };
    let join = Vec::from_iter(plan.hosts.iter().map(|it| quoted(&it.endpoint(port)))).join(", ");
    let cluster_name = quoted(&plan.cluster_name);
    format!(
        r#"# This node. The other nodes must reach its cluster port over TCP and UDP.
node-id = "{name}"
cluster-listen = "{listen}"
{advertise}# Its rack or availability zone, to spread the copies of each key.
#zone = "a"

# Keep the cluster's settings the same on all nodes. The key encrypts the traffic between them.
cluster-name = {cluster_name}
cluster-key-file = "cluster.key"
join = [{join}]

# For clients that fail over with Redis Sentinel, under the service name mymaster:
#sentinel-port = 26379
#replica-port = 6380
"#
    )
}

const CACHE_REPLICATION: &str = "\
# One copy of each key, so every node adds capacity. When a node fails, its keys become misses. If it
# was only paused or cut off, it returns with their old values.
replicas = 1
write-quorum = 1
read-quorum = 1
";

const THREE_COPIES: &str = r#"# Three copies, of which a write or a read needs two. One node can fail without losing a write.
replicas = 3
write-quorum = 2
read-quorum = 2
"#;

const ONE_LEADER: &str = r#"# One node leads, so transactions and scripts can use any keys, and the cluster holds what one node
# holds. To spread the keys over the nodes instead, remove this line everywhere before the first start.
pinned-databases = "all"
"#;

const SHARED_MACHINE: &str = r#"# The nodes share this machine. Without these lines, each has a shard for every CPU.
cores = 1
pin = "off"
"#;

/// `text` as a TOML string.
fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}
