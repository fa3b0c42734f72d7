//! The value types of settings, such as switches, counts, sizes and durations, each with its
//! parser.
//!
//! Flags, the configuration file and run-time changes share these parsers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ringlane_cluster_types::keys::AuthKey;
use ringlane_ring::RingHash;
use ringlane_shard::Eviction;
use ringlane_snapshot::SnapshotCompression;
use ringlane_types::backing::BackedPrefix;
use ringlane_types::key::Databases;
use ringlane_types::key_event::KeyspaceEvents;
use ringlane_types::users::Users;

use super::value::{HostLookups, NONE, Syntax, ValueForm};
use super::{ClientAuthMode, ListenArgument, OnlyPassword};
use crate::cluster::{ListedMember, Role};
use crate::node_address::NodeAddress;
use crate::size::Size;
use crate::tls::{TlsVersions, UserField};
use crate::values::{
    EvictionName, LargeNumber, LogName, MemorySize, Micros, OnOrOff, PositiveNumber, Seconds,
    UnitDuration, by_name, ranges,
};
use crate::{Fsync, IoBackEnd, LogFormat, LogLevel, Pinning, SnapshotSchedule};

mod parsers;

type Parse<T> = fn(&str, &HostLookups) -> Result<T, String>;

const fn text<T>(value_name: &'static str, parse: Parse<T>, format: fn(&T) -> String) -> Syntax<T> {
    Syntax { form: ValueForm::Text, value_name, parse, format }
}

impl<T> Syntax<T> {
    const fn with_form(self, form: ValueForm) -> Self {
        Self { form, ..self }
    }
}

/// A file and its contents, read during parsing so that an error names the setting. Only the
/// paths are compared: the server reloads the contents by itself.
#[derive(Clone, Debug)]
pub struct Loaded<T> {
    pub path: PathBuf,
    pub contents: T,
}

impl<T> PartialEq for Loaded<T> {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

pub static SWITCH: Syntax<bool> =
    text("BOOL", parsers::boolean, bool::to_string).with_form(ValueForm::Switch);
pub static ON_OR_OFF: Syntax<bool> = text(
    "on|off",
    |text, _| text.parse().map(|OnOrOff(is_on)| is_on),
    |&is_on| if is_on { "on" } else { "off" }.into(),
);

/// At least 1.
pub static COUNT: Syntax<u32> =
    text("COUNT", |text, _| text.parse().map(|PositiveNumber(count)| count), u32::to_string);
/// A [`COUNT`] that saturates, so that `Config::check` can state the real limit.
pub static SMALL_COUNT: Syntax<u8> = text(
    "COUNT",
    |text, _| text.parse().map(|PositiveNumber(count)| count.try_into().unwrap_or(u8::MAX)),
    u8::to_string,
);
pub static LARGE_NUMBER: Syntax<u64> =
    text("N", |text, _| text.parse().map(|LargeNumber(number)| number), u64::to_string);
pub static REPETITIONS: Syntax<u8> =
    text("", |text, _| parsers::integer(text, 0, u8::MAX), u8::to_string)
        .with_form(ValueForm::Repeated);
pub static UNSIGNED: Syntax<u32> =
    text("NUMBER", |text, _| parsers::integer(text, 0, u32::MAX), u32::to_string)
        .with_form(ValueForm::Integer);
pub static SIGNED: Syntax<i32> =
    text("NUMBER", |text, _| parsers::integer(text, i32::MIN, i32::MAX), i32::to_string)
        .with_form(ValueForm::Integer);
/// A plain number counts microseconds, and may be negative.
pub static SIGNED_MICROS: Syntax<i64> = text(
    "MICROS",
    |text, _| parsers::count_of(Duration::from_micros(1), text, i64::MIN, i64::MAX),
    i64::to_string,
);
/// A plain number counts minutes.
pub static MINUTES: Syntax<u32> = text(
    "MINUTES",
    |text, _| parsers::count_of(Duration::from_secs(60), text, 0, u32::MAX),
    u32::to_string,
);
/// A plain number counts bytes.
pub static BYTES: Syntax<u32> = text("BYTES", |text, _| parsers::bytes(text), u32::to_string);

/// A plain number counts MiB.
pub static SIZE: Syntax<u64> = text(
    "SIZE",
    |text, _| text.parse().map(|MemorySize(bytes)| bytes),
    |&bytes| Size(bytes).to_string(),
);
/// A [`SIZE`] that saturates, so that `Config::check` can state the real limit.
pub static BUFFER_SIZE: Syntax<u32> = text(
    "SIZE",
    |text, _| text.parse().map(|MemorySize(bytes)| bytes.try_into().unwrap_or(u32::MAX)),
    |&bytes| Size(bytes.into()).to_string(),
);
/// A plain number counts bytes, as in memcached's `-I`.
pub static ITEM_SIZE: Syntax<u32> =
    text("SIZE", |text, _| parsers::item_size(text), |&bytes| Size(bytes.into()).to_string());

pub static SECONDS: Syntax<Duration> = text(
    "SECS",
    |text, _| text.parse().map(|Seconds(span)| span),
    |span| span.as_secs().to_string(),
);
pub static MICROS: Syntax<Duration> = text(
    "MICROS",
    |text, _| text.parse().map(|Micros(span)| span),
    |span| span.as_micros().to_string(),
);
pub static DURATION: Syntax<Duration> = text(
    "DURATION",
    |text, _| text.parse().map(|UnitDuration(span)| span),
    |span| match span.subsec_millis() {
        0 => format!("{}s", span.as_secs()),
        _ => format!("{}ms", span.as_millis()),
    },
);
pub static SCHEDULE: Syntax<SnapshotSchedule> =
    text("DURATION", |text, _| text.parse(), SnapshotSchedule::to_string);

pub static NAME: Syntax<String> =
    text("NAME", |text, _| Ok(text.into()), String::clone).with_form(ValueForm::String);
pub static NAMES: Syntax<String> =
    text("NAME", |text, _| Ok(text.trim().into()), String::clone).with_form(ValueForm::List);
pub static FILE: Syntax<PathBuf> = path("FILE", ValueForm::Path);
pub static FILES: Syntax<PathBuf> = path("FILE", ValueForm::PathList);
pub static DIRECTORY: Syntax<PathBuf> = path("DIR", ValueForm::Path);

const fn path(value_name: &'static str, form: ValueForm) -> Syntax<PathBuf> {
    Syntax { form, value_name, parse: |it, _| Ok(it.into()), format: |it| it.display().to_string() }
}

pub static USERS_FILE: Syntax<Loaded<Users>> = text(
    "FILE",
    |text, host| Ok(Loaded { path: text.into(), contents: (host.users)(text.as_ref())? }),
    |file| file.path.display().to_string(),
);
pub static KEY_FILE: Syntax<Loaded<AuthKey>> = text(
    "FILE",
    |text, host| Ok(Loaded { path: text.into(), contents: (host.key)(text.as_ref())? }),
    |file| file.path.display().to_string(),
);
pub static PASSWORD: Syntax<OnlyPassword> =
    text("PASSWORD", |text, _| Ok(parsers::password(text)), |_| "hidden".into())
        .with_form(ValueForm::Password);

pub static PORT: Syntax<u16> = text("PORT", |text, _| parsers::port(text), u16::to_string);
pub static UNIX_MODE: Syntax<u32> =
    text("MODE", |text, _| parsers::unix_mode(text), |mode| format!("{mode:o}"))
        .with_form(ValueForm::Octal);
pub static LISTEN_ADDRESSES: Syntax<ListenArgument> =
    text("ADDR", parsers::listen_address, |address| match address.port {
        Some(port) => SocketAddr::new(address.ip, port).to_string(),
        None => address.ip.to_string(),
    })
    .with_form(ValueForm::List);
pub static SOCKET_ADDRESS: Syntax<SocketAddr> =
    text("ADDR:PORT", parsers::socket_address, SocketAddr::to_string);
pub static NODE_ADDRESS: Syntax<NodeAddress> =
    text("ADDR:PORT", |text, _| text.parse(), NodeAddress::to_string);
pub static NODE_ADDRESSES: Syntax<NodeAddress> =
    text("ADDR:PORT", |text, _| text.parse(), NodeAddress::to_string).with_form(ValueForm::List);
pub static HOST_NAME: Syntax<String> =
    text("NAME", |text, _| parsers::host_name(text), String::clone).with_form(ValueForm::String);
pub static NODE_ID: Syntax<String> = text("NAME", |text, _| parsers::node_id(text), String::clone);
pub static MEMBERS: Syntax<ListedMember> =
    text("ID=ADDR:PORT", |text, _| parsers::member(text), |it| format!("{}={}", it.id, it.address))
        .with_form(ValueForm::List);

pub static CPUS: Syntax<Vec<usize>> =
    text("LIST", |text, _| parsers::cpus(text), |cpus| ranges(cpus));
pub static PINNING: Syntax<Pinning> = text(
    "auto|on|off",
    |text, _| by_name(&Pinning::NAMES, text, "is not a mode: use one of"),
    |mode| name_of(&Pinning::NAMES, mode),
);

/// The values of `--io`.
pub static IO_BACK_END: Syntax<IoBackEnd> = text(
    "auto|uring|epoll",
    |text, _| by_name(&IoBackEnd::NAMES, text, "is not a mode: use one of"),
    |mode| name_of(&IoBackEnd::NAMES, mode),
);
pub static DATABASES: Syntax<Databases> = text(
    "LIST",
    |text, _| parsers::databases(text),
    |&databases| match databases {
        Databases::NONE => NONE.into(),
        Databases::ALL => "all".into(),
        _ => databases.to_string(),
    },
);
pub static BACKED: Syntax<BackedPrefix> =
    text("PREFIX=MODE", |text, _| text.parse(), BackedPrefix::to_string).with_form(ValueForm::List);
pub static FOLLOWED: Syntax<String> = text(
    "PREFIX",
    |text, _| if text.contains('\0') { Err("contains NUL".into()) } else { Ok(text.into()) },
    String::clone,
)
.with_form(ValueForm::List);
pub static DELIMITER: Syntax<u8> =
    text("CHAR", |text, _| parsers::delimiter(text), |&byte| char::from(byte).into());
pub static EVENTS: Syntax<KeyspaceEvents> =
    text("LETTERS", |text, _| parsers::events(text), KeyspaceEvents::to_string);

pub static EVICTION: Syntax<Eviction> = text(
    "POLICY",
    |text, _| text.parse().map(|EvictionName(policy)| policy),
    |policy| policy.name().into(),
);
pub static ROLE: Syntax<Role> = text(
    "data|router",
    |text, _| by_name(&Role::NAMES, text, "is not a role: use one of"),
    |role| role.name().into(),
);
pub static RING_HASH: Syntax<RingHash> = text(
    "HASH",
    |text, _| by_name(&RingHash::NAMES, text, "is not a ring hash: use one of"),
    |hash| hash.name().into(),
);
pub static COMPRESSION: Syntax<SnapshotCompression> =
    text("NAME", |text, _| parsers::compression(text), |compression| compression.name().into());
pub static FSYNC: Syntax<Fsync> =
    text("WHEN", |text, _| parsers::fsync(text), |fsync| fsync.name().into());
pub static LOG_LEVEL: Syntax<LogLevel> =
    text("LEVEL", |text, _| text.parse().map(|LogName(level)| level), |level| level.name().into());
pub static LOG_FORMAT: Syntax<LogFormat> = text(
    "FORMAT",
    |text, _| by_name(&LOG_FORMATS, text, "is not a log format: use one of"),
    |format| name_of(&LOG_FORMATS, format),
);
pub static CLIENT_AUTH: Syntax<ClientAuthMode> = text(
    "MODE",
    |text, _| {
        let named = CLIENT_AUTH_MODES.iter().find(|(name, _)| *name == text);
        Ok(named.ok_or("is not a mode: use none, optional or required")?.1)
    },
    |mode| name_of(&CLIENT_AUTH_MODES, mode),
);
pub static USER_FIELD: Syntax<UserField> = text(
    "FIELD",
    |text, _| {
        let named = by_name(&USER_FIELDS, text, "");
        named.map_err(|_| "is not a field of a certificate: use cn or san".into())
    },
    |field| name_of(&USER_FIELDS, field),
);
pub static TLS_VERSIONS: Syntax<TlsVersions> = text(
    "LIST",
    |text, _| parsers::tls_versions(text),
    |versions| match versions {
        TlsVersions::Both => "1.2,1.3".into(),
        TlsVersions::Only12 => "1.2".into(),
        TlsVersions::Only13 => "1.3".into(),
    },
);

const LOG_FORMATS: [(&str, LogFormat); 2] = [("text", LogFormat::Text), ("json", LogFormat::Json)];
const USER_FIELDS: [(&str, UserField); 2] =
    [("cn", UserField::CommonName), ("san", UserField::AlternativeName)];
const CLIENT_AUTH_MODES: [(&str, ClientAuthMode); 3] = [
    ("none", ClientAuthMode::None),
    ("optional", ClientAuthMode::Optional),
    ("required", ClientAuthMode::Required),
];

fn name_of<T: PartialEq>(names: &[(&str, T)], value: &T) -> String {
    names.iter().find(|(_, it)| it == value).expect("every variant has a name").0.into()
}

/// Parses a limit for a running node, where `none` or 0 removes it.
pub fn or_none<T>(syntax: &Syntax<T>, text: &str) -> Result<Option<T>, String> {
    if matches!(text, NONE | "0") {
        return Ok(None);
    }
    let parsed = (syntax.parse)(text, &HostLookups::UNAVAILABLE);
    parsed.map(Some).map_err(|_| "is out of range: use 1 to 4294967295, or none".into())
}
