//! Parses the URL of a Redis. No error quotes it, since it may have a password.

use std::num::NonZeroU16;

use percent_encoding::percent_decode_str;

use crate::dialling::Login;

const FORM: &str = "write redis://[USER:PASSWORD@]HOST[:PORT], and percent-encode the password";

pub(super) struct Url {
    /// `HOST:PORT`, or the path of a unix socket.
    pub(super) address: String,
    /// `None` if the text has no scheme.
    pub(super) has_tls: Option<bool>,
    pub(super) login: Option<Login>,
}

impl Url {
    /// Also accepts the forms of `--peer`. A database is ignored, since a move concerns all of them.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "" | "unix" if rest.starts_with(['/', '.']) && !rest.contains('?') => {
                return Ok(Self { address: rest.into(), has_tls: Some(false), login: None });
            }
            "" => None,
            "redis" | "valkey" => Some(false),
            "rediss" | "valkeys" => Some(true),
            _ => return Err(format!("the URL has another scheme: {FORM}")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains(['?', '#']) {
            return Err(format!("the URL has options, which are not supported: {FORM}"));
        }
        let (server, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match server.rsplit_once(':') {
            Some(parts) if !server.ends_with(']') => parts,
            _ => (server, "6379"),
        };
        let is_valid = is_host(host)
            && port.parse::<NonZeroU16>().is_ok()
            && database.bytes().all(|it| it.is_ascii_digit());
        if !is_valid {
            return Err(format!("the URL has no valid host, port and database: {FORM}"));
        }
        Ok(Self { address: format!("{host}:{port}"), has_tls, login: parse_login(login)? })
    }
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            text.starts_with(|it: char| it.is_ascii_alphanumeric())
                && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        }
    }
}

/// As for `redis-cli`, a single word is the password.
fn parse_login(text: &str) -> Result<Option<Login>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let (user, password) = text.split_once(':').unwrap_or(("", text));
    let mut line =
        Vec::from_iter(percent_decode_str(if user.is_empty() { "default" } else { user }));
    if line.contains(&b':') {
        return Err("the name of the URL's user has a colon: log in as another user".into());
    }
    line.push(b':');
    line.extend(percent_decode_str(password));
    Ok(Some(Login(line.into())))
}

#[cfg(test)]
mod tests {
    use super::Url;

    #[test]
    fn a_url_has_an_address_and_may_have_tls_and_a_login() {
        for (text, address, has_tls, login) in [
            ("redis://cache", "cache:6379", Some(false), ""),
            ("REDISS://a:b%40%2f@cache:7/3", "cache:7", Some(true), "a:b@/"),
            ("valkey://:p@ss/w:rd@[::1]/", "[::1]:6379", Some(false), "default:p@ss/w:rd"),
            ("redis://secret@[::1]:7", "[::1]:7", Some(false), "default:secret"),
            ("10.0.0.1:7", "10.0.0.1:7", None, ""),
            ("unix:///run/redis.sock", "/run/redis.sock", Some(false), ""),
            ("./redis.sock", "./redis.sock", Some(false), ""),
        ] {
            let url = Url::parse(text).expect(text);
            assert_eq!(url.address, address);
            assert_eq!(url.has_tls, has_tls, "{text}");
            assert_eq!(url.login.map(|it| it.0.to_vec()).unwrap_or_default(), login.as_bytes());
        }
    }

    #[test]
    fn an_invalid_url_is_refused_without_being_quoted() {
        for text in [
            "",
            "redis://",
            "http://a:hunter@cache",
            "redis://a:hunter",
            "redis://a:hunter@",
            "redis://a:hunter@cache:0",
            "redis://a:hunter@cache:65536",
            "redis://a:hunter@::1",
            "redis://a%3Ab:hunter@cache",
            "redis://cache/hunter",
            "redis://cache?password=hunter",
            "unix:///run/redis.sock?password=hunter",
        ] {
            assert!(Url::parse(text).is_err_and(|why| !why.contains("hunter")), "{text}");
        }
    }
}
