//! The longer parsing functions of the setting value types that `syntax.rs` declares.
//!
//! A parser's error is a sentence fragment, to which the caller prepends the setting and the value.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use ringlane_snapshot::SnapshotCompression;
use ringlane_types::key::{Database, Databases};
use ringlane_types::key_event::KeyspaceEvents;
use ringlane_types::users::Users;

use crate::cluster::{ListedMember, is_node_id};
use crate::settings::{HostLookups, ListenArgument, OnlyPassword};
use crate::size::Size;
use crate::tls::TlsVersions;
use crate::values::duration_in;
use crate::{CORES_MAX, Fsync};

pub fn boolean(text: &str, _: &HostLookups) -> Result<bool, String> {
    text.parse().map_err(|_| "is neither true nor false: use one of them".into())
}

/// Any value of `T`; the bounds are for the error message.
pub fn integer<T: TryFrom<i64> + Display>(text: &str, least: T, most: T) -> Result<T, String> {
    let number = text.parse::<i64>().ok().and_then(|number| number.try_into().ok());
    number.ok_or_else(|| format!("is out of range: use a whole number from {least} to {most}"))
}

/// An integer that counts `unit`s, or a duration of whole ones.
pub fn count_of<T: TryFrom<i64> + Display>(
    unit: Duration,
    text: &str,
    least: T,
    most: T,
) -> Result<T, String> {
    let count = duration_in(text, unit, unit).map(|count| count.to_string());
    let unit = humantime::format_duration(unit);
    integer(count.as_deref().unwrap_or(text), least, most)
        .map_err(|reason| format!("{reason}, or a duration that is a multiple of {unit}"))
}

/// A size whose plain number counts bytes, 0 included.
pub fn bytes(text: &str) -> Result<u32, String> {
    let bytes = Size::parse(text, 1).map(|size| size.0.to_string());
    integer(bytes.as_deref().unwrap_or(text), 0, u32::MAX)
}

pub fn item_size(text: &str) -> Result<u32, String> {
    let bytes = Size::parse(text, 1).and_then(|size| u32::try_from(size.0).ok());
    bytes.ok_or_else(|| {
        "is not an item size: use 512k, 1MiB or a number of bytes, at most 1GiB".into()
    })
}

/// Port 0 passes here; `Config::check` decides where it is allowed.
pub fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| "is not a port: use a number from 1 to 65535".into())
}

pub fn listen_address(text: &str, host: &HostLookups) -> Result<ListenArgument, String> {
    let text = text.trim();
    if text.contains(' ') {
        return Err("is not one address: separate addresses by commas".into());
    }
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = bare.parse() {
        return Ok(ListenArgument { ip, port: None });
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(ListenArgument { ip: address.ip(), port: Some(address.port()) });
    }
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, port.parse::<u16>().ok()),
        None => (text, Some(0)),
    };
    let port = port.filter(|_| !name.is_empty());
    let found = port.and_then(|port| (host.address)(&format!("{name}:{port}")));
    let found = found.ok_or(
        "is not an address of this host: use one such as 127.0.0.1, ::1, or 0.0.0.0 for all",
    )?;
    Ok(ListenArgument { ip: found.ip(), port: (found.port() != 0).then_some(found.port()) })
}

pub fn socket_address(text: &str, host: &HostLookups) -> Result<SocketAddr, String> {
    let found = (host.address)(text).filter(|address| address.port() != 0);
    found.ok_or_else(|| "is not an address with a port: use one such as 127.0.0.1:8080".into())
}

/// CPU numbers and ranges of them, in the order given.
pub fn cpus(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.trim().parse::<usize>(), last.trim().parse::<usize>()) {
            (Ok(first), Ok(last)) if first <= last && last - first < CORES_MAX => {
                cpus.extend(first..=last);
            }
            _ => return Err("is not a list of CPUs: use one such as 2-5,8".into()),
        }
    }
    Ok(cpus)
}

/// `1.2,1.3`, or `TLSv1.2 TLSv1.3` as in Redis.
pub fn tls_versions(text: &str) -> Result<TlsVersions, String> {
    let text = text.to_ascii_lowercase().replace("tlsv", "").replace(',', " ");
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        ["1.2"] => Ok(TlsVersions::Only12),
        ["1.3"] => Ok(TlsVersions::Only13),
        ["1.2", "1.3"] | ["1.3", "1.2"] => Ok(TlsVersions::Both),
        _ => Err("is not a list of supported versions: use 1.2, 1.3 or 1.2,1.3".into()),
    }
}

pub fn password(text: &str) -> OnlyPassword {
    let users = Users::with_default(text.as_bytes());
    OnlyPassword(users.filter(|_| !text.contains(['\r', '\n'])))
}

pub fn host_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    match (1..=253).contains(&text.len()) && text.bytes().all(is_allowed) {
        true => Ok(text.into()),
        false => Err("is not a host name: use one such as db1.example.org, without a port".into()),
    }
}

pub fn node_id(text: &str) -> Result<String, String> {
    match is_node_id(text) {
        true => Ok(text.into()),
        false => Err("is not a node id: use 1 to 64 bytes without spaces, = or commas".into()),
    }
}

/// `id=address`.
pub fn member(text: &str) -> Result<ListedMember, String> {
    let member = text.trim().split_once('=').and_then(|(id, address)| {
        let address = address.parse().ok()?;
        is_node_id(id).then(|| ListedMember { id: id.into(), address })
    });
    member.ok_or_else(|| "is not a member: use one such as a=127.0.0.2:7000".into())
}

/// Database numbers and ranges of them.
pub fn databases(text: &str) -> Result<Databases, String> {
    if text == "all" {
        return Ok(Databases::ALL);
    }
    let database = |number: &str| Database::new(number.trim().parse().ok()?);
    let add = |all: Databases, part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = database(first)?..=database(last)?;
        let named = Database::all().filter(|it| range.contains(it));
        (!range.is_empty()).then(|| named.fold(all, Databases::with))
    };
    let all = text.split(',').try_fold(Databases::NONE, add);
    all.ok_or_else(|| "is not a list of databases: use one such as 1-3,7, or all".into())
}

/// Permission bits in octal.
pub fn unix_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8) {
        Ok(mode) if mode <= 0o777 => Ok(mode),
        _ => Err("is not a file mode: use an octal number from 0 to 777, such as 700".into()),
    }
}

/// One printable ASCII character, since a memcached key holds no space.
pub fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        &[byte] if byte.is_ascii_graphic() => Ok(byte),
        _ => Err("is not a delimiter: use one character, such as :".into()),
    }
}

/// Redis' letters for keyspace notifications.
pub fn events(text: &str) -> Result<KeyspaceEvents, String> {
    let letters = "use K, E or both with A or some of g$xen, such as KEA or Ex";
    match text.parse::<KeyspaceEvents>() {
        Ok(events) if text.is_empty() || events.are_enabled() => Ok(events),
        Ok(_) => Err(format!("names no channels or no events: {letters}")),
        Err(_) => Err(format!("is not a set of events: {letters}")),
    }
}

pub fn compression(text: &str) -> Result<SnapshotCompression, String> {
    let all = [SnapshotCompression::None, SnapshotCompression::Lz4];
    let named = all.into_iter().find(|compression| compression.name() == text);
    named.ok_or_else(|| "is not a compression: use none or lz4".into())
}

pub fn fsync(text: &str) -> Result<Fsync, String> {
    let named = Fsync::ALL.into_iter().find(|fsync| fsync.name() == text);
    named.ok_or_else(|| "is not a time to sync: use always, everysec or no".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::{MemorySize, Micros, Seconds, UnitDuration};

    #[test]
    fn a_plain_number_is_mebibytes_of_memory_and_bytes_of_an_item() {
        assert_eq!("64".parse(), Ok(MemorySize(64 << 20)));
        assert_eq!(item_size("512k"), Ok(512 << 10));
        assert_eq!(item_size("4096"), Ok(4096));
        assert!(item_size("5GiB").is_err());
        assert!("0".parse::<MemorySize>().is_err());
    }

    #[test]
    fn cpu_lists_hold_numbers_and_ranges_in_their_order() {
        assert_eq!(cpus("2-5,8"), Ok(vec![2, 3, 4, 5, 8]));
        assert_eq!(cpus("3,0,0"), Ok(vec![3, 0, 0]));
        for text in ["", "a", "1-", "-1", "3-1", "1,,2", "0-99999999999"] {
            assert!(cpus(text).is_err(), "{text}");
        }
    }

    #[test]
    fn listen_addresses_may_carry_their_port() {
        let parsed = |text: &str| {
            listen_address(text, &HostLookups::UNAVAILABLE).map(|a| (a.ip.to_string(), a.port))
        };
        assert_eq!(parsed("127.0.0.2"), Ok(("127.0.0.2".into(), None)));
        assert_eq!(parsed("127.0.0.2:11299"), Ok(("127.0.0.2".into(), Some(11299))));
        assert_eq!(parsed("::1"), Ok(("::1".into(), None)));
        assert_eq!(parsed("[::1]:11299"), Ok(("::1".into(), Some(11299))));
        assert_eq!(parsed("[::]"), Ok(("::".into(), None)));
        for text in ["", ":11211", "1.2.3.4:port", "1.2.3.4:99999", "no such host"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn spans_carry_their_unit_and_count_seconds_without_one() {
        let span = |text: &str| text.parse::<UnitDuration>().map(|span| span.0.as_millis());
        assert_eq!((span("500ms"), span("3s"), span("3")), (Ok(500), Ok(3000), Ok(3000)));
        assert_eq!((span("10m"), span("1h"), span("0")), (Ok(600_000), Ok(3_600_000), Ok(0)));
        for text in ["1h30m", "90min", "1.5h", "1h 30m", "90 minutes"] {
            assert_eq!(span(text), Ok(5_400_000), "{text}");
        }
        assert_eq!("1d".parse(), Ok(Seconds(Duration::from_secs(86_400))));
        assert!("1500ms".parse::<Seconds>().is_err());
        assert_eq!("1ms".parse(), Ok(Micros(Duration::from_millis(1))));
        for text in ["", "s", "-1s", "5M", "1x", "100us", "99999999999d"] {
            assert!(span(text).is_err(), "{text}");
        }
    }

    #[test]
    fn errors_name_the_unit_and_the_separator() {
        let minutes = count_of(Duration::from_secs(60), "30s", 0, u32::MAX);
        assert!(minutes.unwrap_err().ends_with("a multiple of 1m"));
        let two = listen_address("127.0.0.1 ::1", &HostLookups::UNAVAILABLE);
        assert!(two.unwrap_err().contains("commas"));
    }

    #[test]
    fn a_schedule_takes_a_duration_with_spaces() {
        let schedule = |text: &str| text.parse::<crate::SnapshotSchedule>().expect(text);
        assert_eq!(schedule("1h 30m"), schedule("90m"));
        assert_ne!(schedule("1h 30"), schedule("3630"));
    }

    #[test]
    fn members_are_ids_with_addresses() {
        let listed = member("a=127.0.0.2:7000").expect("a member");
        assert_eq!(
            (listed.id.as_str(), listed.address.to_string()),
            ("a", "127.0.0.2:7000".into())
        );
        for text in ["", "a", "a=", "=127.0.0.2:7000", "a=127.0.0.2", "a b=127.0.0.2:7000"] {
            assert!(member(text).is_err(), "{text}");
        }
    }

    #[test]
    fn permissions_are_octal() {
        assert_eq!(unix_mode("0770"), Ok(0o770));
        assert_eq!(unix_mode("0o600"), Ok(0o600));
        assert!(unix_mode("8").is_err());
        assert!(unix_mode("1777").is_err());
    }
}
