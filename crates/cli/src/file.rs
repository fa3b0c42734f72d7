//! Reads the configuration file: TOML whose keys are the long flag names.

use std::fs;
use std::path::Path;

use ringlane_config::settings::{Setting, ValueForm};
use ringlane_config::values::printable;
use toml::de::{DeTable, DeValue};

use super::settings::Settings;
use super::{CliError, redis};

/// The one key that is no flag. Relative paths start at the working directory unless it is true.
const PATHS_RELATIVE_TO_FILE: &str = "paths-relative-to-file";

/// Reads settings from the file at `path`. An unknown key is an error that names it.
pub fn read(path: &Path) -> Result<Settings, CliError> {
    let mut settings = Settings::default();
    for_each_setting(path, |base, setting, text| settings.set_in(base, setting, text))?;
    Ok(settings)
}

/// Passes each setting of the file to `accept`, with the start of relative paths, and its value as
/// it would follow the flag.
pub(crate) fn for_each_setting(
    path: &Path,
    accept: impl FnMut(&Path, &Setting, &str) -> Result<(), String>,
) -> Result<(), CliError> {
    let shown = path.display();
    let text = fs::read_to_string(path).map_err(|error| {
        CliError(format!(
            "cannot read the configuration file {shown} ({error}): give a readable TOML file"
        ))
    })?;
    let directory = path.parent().unwrap_or(Path::new(""));
    visit(directory, &text, accept).map_err(|complaint| CliError(format!("{shown}{complaint}")))
}

/// Reads settings from the text of a file. An error starts with the line's number. It quotes only
/// a value that is known not to be a secret.
fn visit(
    directory: &Path,
    text: &str,
    mut accept: impl FnMut(&Path, &Setting, &str) -> Result<(), String>,
) -> Result<(), String> {
    let line = |offset: usize| text[..offset].matches('\n').count() + 1;
    let foreign = |error: String| foreign_format(text).map_or(error, |what| format!(" {what}"));
    let mut table = DeTable::parse(text).map_err(|error| {
        let place = error.span().map(|span| format!(" line {}", line(span.start)));
        foreign(format!("{} {}", place.unwrap_or_default(), predicate(error.message())))
    })?;
    let base = match table.get_mut().remove(PATHS_RELATIVE_TO_FILE) {
        None => Path::new(""),
        Some(value) => match value.get_ref() {
            DeValue::Boolean(true) => directory,
            DeValue::Boolean(false) => Path::new(""),
            _ => {
                let number = line(value.span().start);
                return Err(format!(
                    " line {number}: give `{PATHS_RELATIVE_TO_FILE}` true or false"
                ));
            }
        },
    };
    for (key, value) in table.get_ref() {
        let (name, number) = (printable(key.get_ref()), line(key.span().start));
        let Some(setting) = Setting::named(&name) else {
            let fix = unknown_key_advice(&name);
            return Err(foreign(format!(" line {number} has the unknown key `{name}`: {fix}")));
        };
        let outcome = flag_value(setting.form(), value.get_ref());
        outcome.and_then(|text| accept(base, setting, &text)).map_err(|reason| {
            let is_secret = setting.form() == ValueForm::Password || value.get_ref().is_table();
            let shown = if is_secret { "..." } else { &text[value.span()] };
            format!(" line {number}: `{name} = {}` {}", printable(shown), predicate(&reason))
        })?;
    }
    Ok(())
}

fn unknown_key_advice(key: &str) -> String {
    match Setting::all().find(|setting| setting.aliases.contains(&key)) {
        Some(setting) => format!("use `{}`", setting.name),
        None => redis::advice(key)
            .unwrap_or("keys are the long flag names that `ringlane --help` lists")
            .into(),
    }
}

/// What to do with a file that is Redis' or memcached's, judged by its first setting.
fn foreign_format(text: &str) -> Option<&'static str> {
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'))?;
    let (word, rest) = first.split_at(first.find([' ', '\t', '=']).unwrap_or(first.len()));
    let is_directive = word.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        && !rest.is_empty()
        && !rest.trim_start().starts_with('=');
    let is_sysconfig = ["PORT", "USER", "MAXCONN", "CACHESIZE", "OPTIONS"].contains(&word);
    if word.starts_with('-') || word == "logfile" && text.contains("\n-") || is_sysconfig {
        Some(
            "looks like memcached's configuration, but --config takes TOML: pass its options as \
             flags, which keep memcached's names, and leave out -d and logfile",
        )
    } else {
        is_directive.then_some(
            "looks like a redis.conf, but --config takes TOML: translate it with `ringlane init \
             --from FILE`",
        )
    }
}

/// A TOML value as it would be written after the flag. Array elements are joined with commas.
fn flag_value(form: ValueForm, value: &DeValue<'_>) -> Result<String, String> {
    use ValueForm as Form;
    let mismatch = |expected| Err(format!("found {}, expected {expected}", value.type_str()));
    match (form, value) {
        (Form::Switch, DeValue::Boolean(is_on)) => Ok(is_on.to_string()),
        (Form::Switch, _) => mismatch("a boolean"),
        (Form::String | Form::Path, DeValue::String(text)) => Ok(text.to_string()),
        (Form::String | Form::Path, _) => mismatch("a string"),
        (_, DeValue::Integer(number)) => i64::from_str_radix(number.as_str(), number.radix())
            .map(|it| match form {
                Form::Octal if number.radix() != 10 => format!("{it:o}"),
                _ => it.to_string(),
            })
            .map_err(|_| "the integer exceeds 64 bits".into()),
        (Form::Integer | Form::Repeated, _) => mismatch("an integer"),
        (_, DeValue::String(text)) => Ok(text.to_string()),
        (_, DeValue::Array(elements)) => {
            let texts = elements.iter().map(|element| flag_value(form, element.get_ref()));
            Ok(texts.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        _ => mismatch("a string, a number or a list of these"),
    }
}

/// An error message, phrased to follow the quoted line.
fn predicate(message: &str) -> String {
    let message = one_line(message);
    match message.starts_with("is ") || message.starts_with("are ") {
        true => message,
        false => format!("is not valid: {message}"),
    }
}

fn one_line(message: &str) -> String {
    message.lines().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_config::settings::{SettingDefault, SettingValue};
    use std::os::unix::fs::PermissionsExt;

    fn parse(text: &str) -> Result<Settings, String> {
        let mut settings = Settings::default();
        visit(Path::new("/etc/ringlane"), text, |base, setting, text| {
            settings.set_in(base, setting, text)
        })
        .map(|()| settings)
    }

    const EVERYTHING: &str = r#"
            listen = ["127.0.0.1:11300", "[::1]:11300"]
            port = 11300
            redis-port = 6379
            sentinel-port = 26379
            replica-port = 6380
            announce-host = "db1.example.org"
            strict-health = true
            restart-wait = "20s"
            http-port = 8080
            redis-cluster = true
            sentinel-names = ["cache", "jobs"]
            shard-ports = 12000
            unix-socket = "/tmp/ringlane.sock"
            unix-mode = "770"
            backlog = 64
            max-connections = 100
            redis-connections = 50
            address-connections = 20
            address-handshakes = 10
            address-requests = 1000
            address-memory = "16MiB"
            connection-memory = "32MiB"
            max-arguments = 1000
            query-buffer = "2MiB"
            output-buffer = "64KiB"
            subscriber-queue = "1MiB"
            tracking-memory = "1MiB"
            idle-timeout = 60
            auth-file = "KEY"
            requirepass = "secret"
            allow-anonymous = true
            admin = "127.0.0.1:9000"
            tls = true
            tls-port = 11400
            admin-tls = true
            tls-cert = ["a.pem", "b.pem"]
            tls-key = "a.key,b.key"
            tls-ca = "ca.pem"
            tls-crl = "crl.pem"
            tls-client-auth = "optional"
            tls-user = "cn"
            tls-protocols = ["1.2", "1.3"]
            tls-ticket-key = "KEY"
            user = "nobody"
            allowed-hosts = ["cache.example"]
            cores = 2
            cpus = [0, 1]
            pin = "off"
            consolidate = "off"
            busy-poll = 0
            gather = 100
            memory = "256MiB"
            memory-max = "1GiB"
            max-entries = 1000
            lfu-log-factor = 5
            lfu-decay-time = 1
            list-max-listpack-size = 64
            hash-max-listpack-entries = 64
            hash-max-listpack-value = 64
            set-max-intset-entries = 64
            set-max-listpack-entries = 64
            set-max-listpack-value = 64
            zset-max-listpack-entries = 64
            zset-max-listpack-value = 64
            lock-memory = true
            max-item-size = "512k"
            eviction = "none"
            disable-evictions = true
            default-ttl = 3600
            backed = ["user:=behind"]
            follow = ["item:"]
            disable-cas = true
            disable-flush-all = true
            enable-shutdown = true
            disable-dumping = true
            disable-watch = true
            notify-keyspace-events = "KEA"
            change-channel = "changes"
            prefix-delimiter = ":"
            memory-dir = "/dev/shm/ringlane"
            memory-fd-store = false
            memory-max-age = "1m"
            snapshot-dir = "/var/lib/ringlane"
            snapshot-every = "15m"
            snapshot-keep = 3
            snapshot-rate = "100MiB"
            snapshot-compression = "lz4"
            snapshot-max-age = "1h"
            snapshot-strict = true
            allow-partial-load = true
            log-dir = "/var/lib/ringlane"
            fsync = "always"
            log-rewrite-size = "1GiB"
            serve-while-loading = true
            pid-file = "/tmp/ringlane.pid"
            cluster-listen = "0.0.0.0:7000"
            cluster-advertise = "127.0.0.2:7000"
            node-id = "a"
            join = ["127.0.0.3:7000", "127.0.0.4:7000"]
            members = ["a=127.0.0.2:7000", "b=127.0.0.3:7000"]
            join-only = true
            etcd = ["https://127.0.0.5:2379", "https://127.0.0.6:2379"]
            etcd-ca = "/etc/ringlane/etcd-ca.pem"
            etcd-cert = "/etc/ringlane/etcd.pem"
            etcd-key = "/etc/ringlane/etcd.key"
            etcd-login-file = "/etc/ringlane/etcd-login"
            cluster-name = "test"
            cluster-key-file = "KEY"
            cluster-insecure = true
            replicas = 3
            write-quorum = 2
            read-quorum = 2
            vnodes = 100
            ring-hash = "xxh3"
            weight = 2
            probe-period = "500ms"
            dead-after = 2
            replace-after = "30s"
            forget-after = "5m"
            operation-timeout = "2s"
            hint-memory = "32MiB"
            hint-age = "1m"
            link-queue = "1MiB"
            link-memory = "8MiB"
            operation-memory = "16MiB"
            rebalance-rate = "8MiB"
            leave-timeout = "30s"
            hot-key-window = "10s"
            hot-key-threshold = 50
            hot-key-memory = "1MiB"
            hot-key-age = "500ms"
            hot-key-lease = "20ms"
            hot-key-replicas = 2
            zone = "east"
            stale-reads = true
            split-transactions = true
            tombstone-memory = "4MiB"
            databases = 4
            pinned-databases = "1-2"
            scripts = "on"
            script-memory = "8MiB"
            script-instructions = 5000000000
            script-time-limit = "10s"
            script-busy-after = "1s"
            log = "warn"
            log-format = "json"
            slowlog-log-slower-than = -1
            slowlog-max-len = 16
            verbose = 1
            "#;

    #[test]
    fn a_file_says_everything_that_flags_can() {
        let key = std::env::temp_dir().join(format!("ringlane-key-{}", std::process::id()));
        fs::write(&key, "user:a secret of some length\n").expect("a writable directory");
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("it is ours");
        let file =
            parse(&EVERYTHING.replace("KEY", &key.display().to_string())).expect("a valid file");
        assert_eq!(file.clone().or(Settings::default()), file);
        assert_eq!(Settings::default().or(file.clone()), file);
        for setting in Setting::all() {
            // The next test covers a setting with a literal default.
            let has_default = matches!(setting.default, SettingDefault::Value(_));
            let is_stored = file.has(setting.name);
            assert_eq!(is_stored, EVERYTHING.contains(&format!(" {} = ", setting.name)));
            assert!(is_stored || has_default, "the example lacks {}", setting.name);
        }
        let _ = fs::remove_file(key);
    }

    #[test]
    fn every_default_reads_the_same_in_the_file_and_as_a_flag() {
        for setting in Setting::all() {
            let (name, SettingDefault::Value(value)) = (setting.name, setting.default) else {
                continue;
            };
            let line = match setting.form() {
                ValueForm::Switch | ValueForm::Integer => format!("{name} = {value}"),
                _ => format!("{name} = \"{value}\""),
            };
            assert_eq!(parse(&line), Ok(Settings::of(&format!("--{name}={value}"))));
        }
    }

    #[test]
    fn values_read_the_same_as_on_the_command_line() {
        let file = parse("memory = 64\ncpus = \"2-3\"\nlisten = \"127.0.0.1\"").expect("valid");
        assert_eq!(file.clone().take("memory"), [SettingValue::new(64u64 << 20)]);
        assert_eq!(file.inputs().cpus, Some(vec![2, 3]));
        assert_eq!(file.inputs().listen.map(|l| l.len()), Some(1));
    }

    #[test]
    fn a_refusal_names_line_value_and_the_fix() {
        let complaint = |text: &str| {
            let sentence = parse(text).expect_err(text);
            assert!(!sentence.contains('\n'), "one sentence: {sentence}");
            sentence
        };
        let unknown = complaint("port = 1\nmemry = 64\n");
        assert!(unknown.contains("line 2") && unknown.contains("unknown key `memry`"), "{unknown}");
        let bad = complaint("port = 1\n\nmemory = \"12x\"\n");
        assert!(bad.contains("line 3: `memory = \"12x\"` is not a size: use 64MiB"), "{bad}");
        let negative = complaint("cores = -1");
        assert!(negative.contains("`cores = -1` is out of range: use a number"), "{negative}");
        assert!(complaint("port").contains("line 1"));
        assert!(complaint("disable-cas = 3").contains("line 1"));
        assert!(complaint("lfu-log-factor = \"3\"").contains("found string, expected an integer"));
        assert!(complaint("zone = 3").contains("found integer, expected a string"));
        assert!(complaint("threads = 3").contains("unknown key `threads`"));
        assert!(complaint("[cluster]\nport = 1").contains("unknown key `cluster`"));
    }

    #[test]
    fn a_mode_is_octal_however_it_is_written() {
        for mode in ["0o660", "660", "\"0660\"", "0x1b0"] {
            let file = parse(&format!("unix-mode = {mode}")).expect(mode);
            assert_eq!(file.inputs().unix_mode, Some(0o660), "{mode}");
        }
    }

    #[test]
    fn no_error_quotes_a_password() {
        for text in [
            "requirepass = hunter2",
            "requirepass = \"hunter2",
            "requirepass hunter2",
            "requirepas = \"hunter2\"",
            "requirepass = { a = \"hunter2\" }",
            "requirepass = \"a\"\nrequirepass = \"hunter2\"",
            "memory = \"x\" # hunter2",
            "hunter2",
        ] {
            let error = parse(text).expect_err(text);
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn the_files_and_keys_of_redis_and_memcached_are_recognised() {
        for (text, advice) in [
            ("# Redis\n\nbind 127.0.0.1 -::1\nport 6379", "looks like a redis.conf"),
            ("# memcached\n-d\n-m 64", "looks like memcached's"),
            ("logfile /var/log/m.log\n-m 64", "looks like memcached's"),
            ("PORT=\"11211\"", "looks like memcached's"),
            ("maxmemory-policy = \"noeviction\"", "use `eviction`"),
            ("appendonly = true", "--log-dir"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(advice), "{error}");
        }
    }
}
