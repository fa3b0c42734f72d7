//! Reads connection parameters as libpq does: from a URL or `KEY=VALUE` pairs, then from the `PG*`
//! variables, then from the password file.
//!
//! The driver's parser knows no certificate files, and does not report which parameters were given.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// The variables, and the parameters for which they are defaults.
const VARIABLES: [(&str, &str); 18] = [
    ("PGAPPNAME", "application_name"),
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGDATABASE", "dbname"),
    ("PGHOST", "host"),
    ("PGHOSTADDR", "hostaddr"),
    ("PGLOADBALANCEHOSTS", "load_balance_hosts"),
    ("PGOPTIONS", "options"),
    ("PGPASSFILE", "passfile"),
    ("PGPASSWORD", "password"),
    ("PGPORT", "port"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLNEGOTIATION", "sslnegotiation"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGTARGETSESSIONATTRS", "target_session_attrs"),
    ("PGUSER", "user"),
];
/// How libpq's other variables begin, if they select or secure a connection.
const UNSUPPORTED: [&str; 4] = ["PGGSS", "PGREQUIRE", "PGSERVICE", "PGSSL"];

/// Parameters by name. The values are bytes, since a password need not be UTF-8.
#[derive(Clone, Default)]
pub struct Parameters(BTreeMap<String, Vec<u8>>);

impl Parameters {
    /// Returns `None` for a syntax error.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parameters = Self::default();
        match ["postgresql://", "postgres://"].iter().find_map(|it| text.strip_prefix(it)) {
            Some(rest) => parameters.read_url(rest)?,
            None => parameters.read_pairs(text.trim_start())?,
        }
        Some(parameters)
    }

    /// Fills in the parameters that are missing.
    pub fn inherit(&mut self, environment: &Environment) {
        for (name, value) in environment {
            if let Some((_, key)) = VARIABLES.iter().find(|(variable, _)| variable == name) {
                self.set_default(key, value);
            } else if UNSUPPORTED.iter().any(|start| name.starts_with(start)) {
                log::warn!("{name} is not supported, and has no effect");
            }
        }
        if let Some(home) = environment.get("HOME") {
            self.set_default("passfile", &format!("{home}/.pgpass"));
        }
    }

    pub fn set_default(&mut self, key: &str, value: &str) {
        if !self.0.contains_key(key) {
            self.add(key, value.into());
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub fn remove(&mut self, key: &str) -> Option<String> {
        self.0.remove(key).map(|value| String::from_utf8_lossy(&value).into())
    }

    /// Returns `None` if the driver does not accept a parameter.
    pub fn into_driver_config(mut self) -> Option<tokio_postgres::Config> {
        let (password, mut text) = (self.0.remove("password"), String::new());
        for (key, value) in &self.0 {
            let value = str::from_utf8(value).ok()?.replace('\\', "\\\\").replace('\'', "\\'");
            text += &format!("{key}='{value}' ");
        }
        let mut config: tokio_postgres::Config = text.parse().ok()?;
        if let Some(password) = password {
            config.password(password);
        }
        Some(config)
    }

    fn add(&mut self, key: &str, value: Vec<u8>) {
        match self.0.get_mut(key) {
            _ if value.is_empty() => {}
            Some(list) if ["host", "hostaddr", "port"].contains(&key) => {
                list.push(b',');
                list.extend(value);
            }
            _ => _ = self.0.insert(key.into(), value),
        }
    }

    fn read_url(&mut self, text: &str) -> Option<()> {
        let parts = text.split_once('@').filter(|(before, _)| !ends_in_parameter(before));
        let (login, rest) = parts.unwrap_or(("", text));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (addresses, name) = rest.split_once('/').unwrap_or((rest, ""));
        let (mut hosts, mut ports) = (Vec::new(), Vec::new());
        for address in addresses.split(',') {
            let (host, port) = match address.strip_prefix('[') {
                Some(rest) => rest.split_once("]:").or(rest.strip_suffix(']').zip(Some("")))?,
                None => address.split_once(':').unwrap_or((address, "")),
            };
            hosts.push(host);
            ports.push(port);
        }
        let values = [user, password, &hosts.join(","), &ports.join(","), name];
        for (key, value) in ["user", "password", "host", "port", "dbname"].iter().zip(values) {
            self.add(key, percent_decode(value));
        }
        for pair in query.split_terminator('&') {
            let (key, value) = pair.split_once('=').filter(|(key, _)| !key.is_empty())?;
            self.add(str::from_utf8(&percent_decode(key)).ok()?, percent_decode(value));
        }
        Some(())
    }

    fn read_pairs(&mut self, mut text: &str) -> Option<()> {
        while !text.is_empty() {
            let (key, rest) = text.split_once('=').filter(|(key, _)| !key.is_empty())?;
            let quoted = rest.trim_start().strip_prefix('\'');
            let (value, rest) = match quoted {
                Some(rest) => unescape_until(rest, |it| it == '\''),
                None => unescape_until(rest.trim_start(), char::is_whitespace),
            };
            self.add(key.trim_end(), value.into());
            text = rest.or(quoted.is_none().then_some(""))?.trim_start();
        }
        Some(())
    }
}

/// Whether a URL's start has the form `HOST/NAME?KEY=`, so that an `@` after it is part of a value.
/// libpq ends the login at any `/`, but the driver allows one in a password.
fn ends_in_parameter(start: &str) -> bool {
    let path = start.split_once('/').map_or("", |(_, path)| path);
    path.split_once('?').is_some_and(|(_, query)| query.contains('='))
}

/// The text of a password file, unless it is missing or others have access to it.
pub fn read_password_file(path: &str) -> Option<String> {
    if std::fs::metadata(path).ok()?.permissions().mode() & 0o077 != 0 {
        log::warn!("the password file {path} is ignored: give it the mode 600");
        return None;
    }
    std::fs::read_to_string(path).ok()
}

/// The password of the first line that matches a host, a port, a database and a user.
pub fn find_password(file: &str, wanted: [&str; 4]) -> Option<String> {
    file.lines().find_map(|mut line| {
        for expected in wanted {
            let (field, rest) = unescape_until(line, |it| it == ':');
            line = rest.filter(|_| field == expected || line.starts_with("*:"))?;
        }
        Some(unescape_until(line, |it| it == ':').0)
    })
}

/// Splits at the first delimiter that has no backslash. The rest is `None` without a delimiter.
fn unescape_until(text: &str, is_delimiter: fn(char) -> bool) -> (String, Option<&str>) {
    let (mut value, mut characters) = (String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            '\\' => value.extend(characters.next()),
            _ if is_delimiter(character) => return (value, Some(characters.as_str())),
            _ => value.push(character),
        }
    }
    (value, None)
}

fn percent_decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_means_what_it_means_to_the_driver() {
        for text in [
            "postgres://a%40b:p%ff%2%+1:/?@[::1]:1,h,%2Ftmp:3/d%20b?options=-c%20a='%5C'&",
            "postgresql:///d?host=a&host=b&port=1&port=2&user=x&user=y",
            r" host = a,b password='it\'s \\ sslmode' user=a\ b ",
            "password='open",
            "postgresql://[::1",
            "postgresql://h?x",
            "host",
        ] {
            let parsed = Parameters::parse(text).and_then(Parameters::into_driver_config);
            assert_eq!(parsed, text.parse().ok(), "{text}");
        }
    }

    #[test]
    fn an_at_sign_in_a_parameter_does_not_end_a_login() {
        let mut parameters = Parameters::parse("postgresql://db:1/app?user=me@corp").unwrap();
        assert_eq!(parameters.remove("host").as_deref(), Some("db"));
        assert_eq!(parameters.remove("user").as_deref(), Some("me@corp"));
    }

    #[test]
    fn the_first_matching_line_has_the_password() {
        let file = "h:1:d\nh:2:*:*:no\n\\*:1:d:u:no\n*:1:d:u:a\\:b\n*:*:*:*:no";
        assert_eq!(find_password(file, ["h", "1", "d", "u"]).as_deref(), Some("a:b"));
    }
}
