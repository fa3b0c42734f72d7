//! Settings of connections, authentication, TLS, polling, commands and notifications.

use ringlane_types::key_event::KeyspaceEvents;

use super::prelude::*;
use super::seconds_or_none;
use crate::AuthFile;
use crate::settings::LineText;
use crate::settings::redis::{OUTPUT_LIMITS, output_limits, subscriber_limit};

/// Stores a switch that revokes permissions.
macro_rules! revokes {
    ($($permission:ident),+) => {
        Storage::new(&SWITCH, Store::Config(|config, values| {
            $(config.permissions.$permission &= !SWITCH.one(values);)+
        }))
    };
}

pub(super) static ROWS: &[Setting] = &[
    setting("max-connections", Connections, field!(connections_max, COUNT))
        .short('c')
        .aliases(&["conn-limit", "maxclients"])
        .help("Maximum concurrent connections. Further clients are refused")
        .computed_default("10000, or what the open file limit allows")
        .live()
        .redis(
            &["maxclients"],
            |config| config.connections_max.to_string(),
            Set::Integer(1, u32::MAX as i64),
        )
        .line("max connections"),
    setting("redis-connections", Connections, field!(redis_connections_max, COUNT))
        .help("Maximum concurrent connections to the Redis, Sentinel and replica ports together")
        .unset_means("all")
        .line_with("to the Redis port", |config| {
            Some(format!("at most {} of them", config.redis_connections_max?))
        }),
    setting("address-connections", Connections, field!(per_address.connections, COUNT))
        .help("Maximum connections per client address")
        .unset_means("no limit")
        .line_with("per address", per_address)
        .line_means("Quotas shared by all clients at one address"),
    setting("address-handshakes", Connections, field!(per_address.handshakes, COUNT))
        .help("Maximum unfinished TLS handshakes and logins per client address")
        .unset_means("no limit")
        .part_of("per address"),
    setting("address-requests", Connections, field!(per_address.requests, COUNT))
        .help("Maximum requests in flight per client address")
        .unset_means("no limit")
        .part_of("per address"),
    setting("address-memory", Connections, field!(per_address.memory_bytes, SIZE))
        .help("Maximum connection memory per client address")
        .unset_means("no limit")
        .part_of("per address"),
    setting("connection-memory", Connections, field!(connection_memory_bytes, SIZE))
        .help(
            "Memory for requests and replies in transit, on top of `--memory`. When it is full, \
             large transfers wait and stalled clients are disconnected. Input sent before the \
             wait can take as much again. Values sent directly from their items can hold up to \
             half of `--memory` instead",
        )
        .computed_default("a quarter of `--memory`, and at least 64MiB and 4MiB per core")
        .line("connection mem"),
    setting("max-arguments", Connections, field!(queues.words_max, COUNT))
        .help("A Redis command with more arguments closes the connection")
        .default("1048576")
        .line_with("per client", per_client)
        .line_means(
            "A larger command closes its connection. A connection with more unsent replies is \
             not read from",
        ),
    setting("query-buffer", Connections, field!(queues.multiget_line_bytes_max, BUFFER_SIZE))
        .help("A longer Redis command or `get` line closes the connection")
        .computed_default("8MiB; in the Redis protocol half of `--memory`, up to 512MiB")
        .redis(
            &["client-query-buffer-limit"],
            |config| config.limits().query_bytes_max().to_string(),
            Set::Immutable,
        )
        .part_of("per client"),
    setting("output-buffer", Connections, field!(queues.output_bytes_max, BUFFER_SIZE))
        .help("Unsent replies per connection, above which its requests wait")
        .default("256KiB")
        .part_of("per client"),
    setting("subscriber-queue", Connections, field!(queues.subscriber_bytes_max, SIZE))
        .help("A subscriber whose backlog of messages exceeds this is disconnected")
        .default("32MiB")
        .live()
        .redis(
            &[OUTPUT_LIMITS],
            |config| output_limits(config, Default::default()),
            Set::Value(subscriber_limit),
        )
        .line("subscriber queue"),
    setting("tracking-memory", Connections, field!(tracking_memory_bytes, SIZE))
        .help("Memory for `CLIENT TRACKING`. When it is full, other tracked keys are invalidated")
        .default("64MiB")
        .line("tracking memory"),
    setting("idle-timeout", Connections, field!(idle_timeout, SECONDS))
        .help("Close connections that are idle for this long")
        .unset_means("never")
        .live_with(|config, text| or_none(&SECONDS, text).map(|it| config.idle_timeout = it))
        .redis(
            &["timeout"],
            |config| config.idle_timeout.map_or(0, |timeout| timeout.as_secs()).to_string(),
            Set::Integer(0, INT_MAX),
        )
        .line_with("idle timeout", |config| seconds_or_none(config.idle_timeout)),
    setting("auth-file", Authentication, AUTH_FILE)
        .short('Y')
        .help(
            "Require a login from this file (mode 600): `user:password` lines, Redis' ACL file, \
             or ACLs in a `.toml` file",
        )
        .line_with("users", users)
        .line_means("The users who may log in, on the client ports and the admin port"),
    setting("requirepass", Authentication, input!(requirepass, PASSWORD))
        .help(
            "Require this password for the user `default`. Prefer `--auth-file`: other users of \
             the host can see flags",
        )
        .part_of("users"),
    setting("allow-anonymous", Authentication, input!(allow_anonymous, SWITCH))
        .help("Allow listening beyond loopback without passwords or client certificates"),
    setting("user", Authentication, field!(user, NAME))
        .short('u')
        .help("When started as root, run as this system user")
        .line_with("system user", |config| config.user.clone()),
    setting("tls", Tls, field!(tls?.on_all_ports, SWITCH))
        .short('Z')
        .aliases(&["enable-ssl"])
        .help("Require TLS on every TCP port for clients")
        .line_with("TLS", tls_ports)
        .line_means("The ports that are encrypted"),
    setting("tls-port", Tls, field!(tls?.port, PORT))
        .help("Additional port that serves all protocols except HTTP over TLS")
        .part_of("TLS"),
    setting("admin-tls", Tls, field!(tls?.on_admin_port, SWITCH))
        .help("Require TLS on the admin port")
        .part_of("TLS"),
    setting("tls-cert", Tls, input!(tls_cert, [FILES]))
        .help("Comma-separated PEM certificate chains, selected by SNI and reloaded on change")
        .line_from("certificate", LineText::Each(certificates))
        .line_means("The certificate that the node presents. It is reloaded when it changes"),
    setting("tls-key", Tls, input!(tls_key, [FILES]))
        .help("PEM private key of each certificate")
        .computed_default("the certificate's file")
        .part_of("certificate"),
    setting("tls-ca", Tls, input!(tls_ca, FILE))
        .help("PEM file with the CAs that issue client certificates")
        .line_with("client certs", |config| {
            let auth = config.tls.as_ref()?.client_auth.as_ref()?;
            let mode = if auth.is_required { "required" } else { "optional" };
            Some(format!("{mode}, issued by {}", auth.authorities.display()))
        })
        .line_means("Whether clients present a certificate, and which CAs must have issued it"),
    setting("tls-crl", Tls, input!(tls_crl, FILE))
        .help("PEM file with a revocation list for each CA"),
    setting("tls-client-auth", Tls, input!(tls_client_auth, CLIENT_AUTH))
        .help("Client certificates: `none`, `optional` or `required`")
        .computed_default("required with `--tls-ca`")
        .part_of("client certs"),
    setting("tls-user", Tls, input!(tls_user, USER_FIELD))
        .help("Log a client in as the user in this certificate field: `cn` or `san`"),
    setting("tls-protocols", Tls, field!(tls?.versions, TLS_VERSIONS))
        .help("Accepted TLS versions")
        .default("1.2,1.3"),
    setting("tls-ticket-key", Tls, field!(tls?.ticket_key, FILE))
        .help("File with a secret that lets sessions resume across restarts and nodes"),
    setting("busy-poll", Cores, field!(busy_poll, MICROS))
        .help("Longest busy-poll before a core sleeps: lower latency for more CPU. 0 disables it")
        .default("50")
        .live()
        .line_with("busy poll", |it| Some(format!("at most {} µs", it.busy_poll.as_micros()))),
    setting("gather", Cores, field!(gather, MICROS))
        .help(
            "Longest delay to batch requests: less CPU for higher latency. Traffic between \
             threads suspends it",
        )
        .default("0")
        .line_with("gather", |config| Some(format!("at most {} µs", config.gather.as_micros()))),
    setting("disable-cas", Commands, revokes!(cas))
        .short('C')
        .help("Neither return nor compare CAS tokens")
        .line_with("clients may", permissions)
        .line_means("Commands that can be enabled or disabled for all clients"),
    setting("disable-flush-all", Commands, revokes!(flush))
        .short('F')
        .help("Refuse `flush_all`, `FLUSHALL` and `FLUSHDB`")
        .part_of("clients may"),
    setting("enable-shutdown", Commands, field!(permissions.shutdown, SWITCH))
        .short('A')
        .help("Let memcached clients stop the server with `shutdown`")
        .part_of("clients may"),
    setting("disable-dumping", Commands, revokes!(dump, watch))
        .short('X')
        .help("Refuse commands that list keys, such as `KEYS`. Implies `--disable-watch`")
        .part_of("clients may"),
    setting("disable-watch", Commands, revokes!(watch))
        .short('W')
        .help("Refuse memcached's `watch` and Redis' `MONITOR`")
        .part_of("clients may"),
    setting("prefix-delimiter", Logging, field!(prefix_delimiter, DELIMITER))
        .short('D')
        .help(
            "From startup, count requests per key prefix ending in this character (`stats detail`)",
        )
        .line_with("key prefixes", |config| {
            Some(format!("counted up to {}", char::from(config.prefix_delimiter?)))
        }),
    setting("notify-keyspace-events", Keys, field!(notifications.keyspace_events, EVENTS))
        .help("Keyspace notifications to publish, in Redis' letters such as `KEA`")
        // As in Redis, a running node also accepts letters that select no event.
        .live_with(|config, text| {
            let reason = "is not a set of events: use Redis' letters, such as KEA";
            config.notifications.keyspace_events = text.parse().map_err(|_| reason)?;
            Ok(())
        })
        .as_in_redis(Set::Value(|text| Ok(text.parse::<KeyspaceEvents>()?.to_string())))
        .line_with("keyspace events", |config| {
            let events = config.notifications.keyspace_events;
            Some(if events.are_enabled() { events.to_string() } else { "none".into() })
        }),
    setting("change-channel", Keys, field!(notifications.change_channel, NAME))
        .help(
            "Publish each key change on this channel, as JSON with `key`, `database`, `timestamp` \
             (ms) and `action`: set, delete, touch (new TTL), expire, evict or flush. A key that is not \
             UTF-8 also has `key_base64`",
        )
        .line_with("changes", |config| {
            Some(format!("published on {}", config.notifications.change_channel.as_ref()?))
        }),
];

const AUTH_FILE: Storage = Storage::new(
    &USERS_FILE,
    Store::Input(|inputs, values| {
        let Loaded { path, contents } = USERS_FILE.one(values);
        inputs.auth_file = Some(AuthFile { path: Some(path), users: contents });
    }),
);

fn per_address(config: &Config) -> Option<String> {
    let limits = config.per_address;
    let parts = [
        limits.connections.map(|count| format!("{count} connections")),
        limits.handshakes.map(|count| format!("{count} handshakes")),
        limits.requests.map(|count| format!("{count} requests in flight")),
        limits.memory_bytes.map(|bytes| Size(bytes).to_string()),
    ];
    limits.apply().then(|| listed(&parts))
}

fn per_client(config: &Config) -> Option<String> {
    let query = Size(config.limits().query_bytes_max() as u64);
    let output = Size(config.queues.output_bytes_max.into());
    Some(format!("{} arguments, {query} of a command, {output} unsent", config.queues.words_max))
}

fn users(config: &Config) -> Option<String> {
    Some(match config.auth_file.as_ref().map(|file| &file.path) {
        Some(Some(path)) => format!("those of {}", path.display()),
        Some(None) => "default, with the password of --requirepass".into(),
        None => "everybody, without a password".into(),
    })
}

fn tls_ports(config: &Config) -> Option<String> {
    let tls = config.tls.as_ref()?;
    Some(listed(&[
        tls.on_all_ports.then(|| "all TCP ports for clients".into()),
        tls.port.map(|port| format!("port {port}")),
        tls.on_admin_port.then(|| "the admin port".into()),
    ]))
}

fn certificates(config: &Config) -> Vec<String> {
    let all = config.tls.iter().flat_map(|tls| &tls.certificates);
    all.map(|files| files.chain.display().to_string()).collect()
}

fn permissions(Config { permissions, .. }: &Config) -> Option<String> {
    Some(listed(&[
        permissions.cas.then(|| "cas".into()),
        permissions.flush.then(|| "flush_all".into()),
        permissions.shutdown.then(|| "shutdown".into()),
        permissions.dump.then(|| "listing keys".into()),
        permissions.watch.then(|| "watching".into()),
    ]))
}

fn listed(parts: &[Option<String>]) -> String {
    parts.iter().flatten().map(String::as_str).collect::<Vec<_>>().join(", ")
}
