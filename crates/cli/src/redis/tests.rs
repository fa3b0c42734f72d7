//! Tests the translation of `redis.conf`, on files in memory.

use std::net::IpAddr;
use std::path::Path;

use ringlane_types::command::Categories;

use super::conf::{self, Machine};
use super::translation::Verdict::{self, *};
use super::translation::{Choices, Translation, translate};

/// A machine with these files, and without IPv6.
struct Files<'f>(&'f [(&'f str, &'f str)]);

impl Machine for Files<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        let file = self.0.iter().find(|(name, _)| Path::new(name) == path);
        file.map(|(_, text)| text.as_bytes().into()).ok_or("is missing".into())
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, String> {
        let inside = self.0.iter().filter_map(|it| Path::new(it.0).strip_prefix(directory).ok());
        let names = Vec::from_iter(inside.map(|it| it.to_string_lossy().into()));
        if names.is_empty() { Err("is missing".into()) } else { Ok(names) }
    }

    fn has_address(&self, address: IpAddr) -> bool {
        address.is_ipv4()
    }
}

fn with_files(text: &str, others: &[(&str, &str)]) -> Result<Translation, String> {
    let files = [&[("/etc/redis.conf", text)], others].concat();
    let conf = conf::read(Path::new("/etc/redis.conf"), &Files(&files))?;
    translate(&conf, &Choices::default(), &Files(&files))
}

fn of(text: &str) -> Translation {
    with_files(text, &[]).expect(text)
}

impl Translation {
    fn value(&self, name: &str) -> Option<&str> {
        let value = self.settings.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix(" = "));
        value.map(|it| it.trim_matches('"'))
    }

    fn verdict(&self, name: &str) -> Verdict {
        self.findings.iter().filter(|it| it.name == name).map(|it| it.verdict).max().expect(name)
    }

    fn acl(&self) -> String {
        String::from_utf8(self.users.as_ref().expect("users").to_redis_acl()).unwrap()
    }
}

#[test]
fn missing_directives_have_the_defaults_of_redis() {
    assert_eq!(
        of("hz 10").settings,
        [
            "port = 6379",
            "listen = \"127.0.0.1\"",
            "memory = \"1GiB\"",
            "eviction = \"none\"",
            "snapshot-dir = \"data\"",
            "snapshot-every = \"3600 1 300 100 60 10000\"",
            "snapshot-strict = true",
        ]
    );
    assert_eq!(of("hz 10").verdict("maxmemory"), Differs);
}

#[test]
fn directives_become_settings() {
    const TLS: &str = "tls-port 7\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file /a\n";
    let tls = |more: &str| format!("{TLS}{more}");
    for (text, name, value) in [
        ("maxmemory 100mb", "memory", Some("100MiB")),
        ("maxmemory 1g", "memory", Some("1000000000B")),
        ("maxmemory 1gb\nMAXMEMORY-POLICY Volatile-TTL", "eviction", Some("ttl")),
        ("maxmemory-policy allkeys-lru", "eviction", Some("none")),
        ("maxmemory 1gb\nmaxmemory-policy allkeys-lfu", "lfu-decay-time", Some("1")),
        ("port 1\r\nport 2\r\n", "port", Some("2")),
        ("save 9 1\nsave 3 10", "snapshot-every", Some("9 1 3 10")),
        ("save 9 1\nsave ''\nsave 3 10", "snapshot-every", Some("3 10")),
        ("save \"\"", "snapshot-dir", None),
        ("appendfsync always", "fsync", None),
        ("appendonly yes\nappendfsync always", "fsync", Some("always")),
        ("appendonly yes\nbind *\nrequirepass x", "log-dir", Some("/var/lib/ringlane")),
        ("bind 10.0.0.1 127.0.0.2", "listen", Some("127.0.0.2")),
        ("bind 10.0.0.1 -::1\nrequirepass x", "listen", Some("10.0.0.1")),
        ("bind * ::*\nprotected-mode no", "listen", Some("0.0.0.0,::")),
        ("protected-mode no", "allow-anonymous", Some("true")),
        ("protected-mode no\nrequirepass x", "allow-anonymous", None),
        ("port 0\nunixsocket s\ndir /run", "unix-socket", Some("/run/s")),
        ("port 0\nunixsocket s", "listen", None),
        ("unixsocket s\nunixsocketperm 770", "unix-mode", Some("770")),
        ("timeout 30", "idle-timeout", Some("30")),
        ("lua-time-limit 100", "script-busy-after", Some("100ms")),
        ("loglevel warning", "log", Some("warn")),
        ("hash-max-ziplist-entries 1000", "hash-max-listpack-entries", Some("1000")),
        ("hash-max-listpack-value 64", "hash-max-listpack-value", None),
        ("client-output-buffer-limit pubsub 1mb 0 0", "subscriber-queue", Some("1048576B")),
        ("proto-max-bulk-len 2mb", "max-item-size", Some("2MiB")),
        (&tls(""), "tls-port", Some("7")),
        (&tls(""), "tls-client-auth", Some("required")),
        (&tls(""), "tls-cert", Some("/etc/c")),
        (&tls("port 0"), "port", Some("7")),
        (&tls("port 0"), "tls", Some("true")),
        (&tls("tls-auth-clients no"), "tls-ca", None),
        (&tls("tls-protocols \"TLSv1.1 TLSv1.3\""), "tls-protocols", Some("1.3")),
    ] {
        let translation = of(text);
        assert_eq!(translation.value(name), value, "{text}");
        assert!(translation.findings.iter().all(|it| it.verdict != Blocking), "{text}");
    }
}

#[test]
fn what_ringlane_cannot_do_blocks() {
    for line in [
        "replicaof a 1",
        "slaveof a 1",
        "min-slaves-to-write 1",
        "cluster-enabled yes",
        "sentinel monitor a b 1 2",
        "loadmodule a.so",
        "rename-command FLUSHALL \"\"",
        "databases 17",
        "notify-keyspace-events Km",
        "bind cache.example",
        "bind 10.0.0.1",
        "aclfile missing",
        "include missing",
        "include missing/*",
        "user app on >x %W~a +@all\nrequirepass x",
        "user app on >x (+get ~a)\nrequirepass x",
        "user a:b on >x\nrequirepass x",
        "user app on >x",
        "requirepas x",
        "tls-novel x",
        "tls-ciphers HIGH\ntls-port 1\ntls-cert-file c\ntls-key-file k",
        "tls-key-file-pass x\ntls-port 1\ntls-cert-file c\ntls-key-file k",
    ] {
        assert_eq!(of(line).verdict(line.split(' ').next().unwrap()), Blocking, "{line}");
    }
    for line in
        ["replicaof no one", "cluster-enabled no", "rename-command DEBUG ''", "tls-ciphers A"]
    {
        assert_eq!(of(line).verdict(line.split(' ').next().unwrap()), Irrelevant, "{line}");
    }
}

#[test]
fn quotes_are_read_as_redis_reads_them() {
    let files = [("/r", "A \"a b\\x41\\n\\\"\\xg\"\t'c\\'\\n' d\"e f\" '' #g")];
    let conf = conf::read(Path::new("/r"), &Files(&files)).unwrap();
    assert_eq!(conf.directives[0].name, "a");
    let values: [&[u8]; 5] = [b"a bA\n\"xg", b"c'\\n", b"de f", b"", b"#g"];
    assert_eq!(conf.directives[0].values, values);
}

#[test]
fn included_files_count_in_their_place_and_in_alphabetical_order() {
    let files = [
        ("/etc/d/2.conf", "port 2\ntimeout 2"),
        ("/etc/d/1.conf", "port 1\ninclude /deep"),
        ("/etc/d/.3.conf", "databases 3"),
        ("/etc/d/4.txt", "databases 4"),
        ("/deep", "maxclients 5"),
    ];
    let translation = with_files("port 9\ninclude d/*.conf\ntimeout 9", &files).unwrap();
    let names = ["port", "idle-timeout", "max-connections", "databases"];
    assert_eq!(names.map(|it| translation.value(it)), [Some("2"), Some("9"), Some("5"), None]);
    let looping = with_files("include /a", &[("/a", "include /etc/*.conf")]);
    assert!(looping.is_err_and(|why| why.contains("includes itself")));
}

#[test]
fn users_keep_their_rules_and_fail_closed() {
    assert!(of("user default on nopass ~* &* +@all").users.is_none());
    let replaced = of("requirepass x\nuser default off\nuser a on nopass ~a:* +get");
    assert_eq!(replaced.acl(), "user a on nopass ~a:* +get\nuser default off\n");
    let channels = of("acl-pubsub-default allchannels\nuser default reset off");
    assert_eq!(channels.acl(), "user default off &*\n");
    for text in ["aclfile missing", "user default on >x ~* +@all -@novel"] {
        let closed = of(&format!("protected-mode no\n{text}"));
        assert_eq!(closed.acl(), "user default off\n");
        assert_eq!(closed.value("allow-anonymous"), None);
    }
    let file = [("/etc/u", "user default off\r\nuser b on nopass +ping\r\n")];
    let translation = with_files("aclfile u", &file).unwrap();
    assert_eq!(translation.acl(), "user b on nopass +ping\nuser default off\n");
}

#[test]
fn another_protocol_does_not_evade_a_denied_command() {
    let translation = of("user default on >x ~* +@all -flushall -flushdb -keys -config -monitor");
    let users = translation.users.as_ref().unwrap();
    let rights = users.named(b"default").unwrap().rights();
    for (name, is_allowed) in [("flush_all", false), ("lru_crawler", false), ("get", true)] {
        assert_eq!(rights.check_command(name, Categories::READ).is_ok(), is_allowed, "{name}");
    }
    assert_eq!(translation.value("disable-watch"), Some("true"));
}

#[test]
fn no_finding_and_no_error_has_a_secret() {
    for text in [
        "requirepass hunter",
        "requirepass \"hunter",
        "requirepass 'a'hunter",
        "requirepass a hunter",
        "requirepass a\nhunter\nhunter",
        "requirepass=hunter x",
        "requirepas hunter",
        "masterauth hunter",
        "user a on >hunter hunter",
        "user a on <hunter",
        "rename-command CONFIG hunter",
        "loadmodule a.so password hunter",
        "sentinel auth-pass a hunter",
        "tls-port 1\ntls-cert-file c\ntls-key-file k\ntls-key-file-pass hunter",
    ] {
        let said = with_files(text, &[]).map(|it| format!("{:?} {:?}", it.findings, it.settings));
        assert!(!format!("{said:?}").contains("hunter"), "{said:?}");
    }
}

#[test]
fn a_line_that_redis_refuses_is_named() {
    for text in ["port 1 # a", "port x", "appendonly on", "maxmemory 1tb", "save 1", "dir", "a \""]
    {
        let error = with_files(&format!("\n{text}"), &[]).err().expect(text);
        assert!(error.starts_with("redis.conf:2"), "{error}");
    }
}
