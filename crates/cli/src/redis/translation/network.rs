//! Translates where Redis listens, and its TLS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Translator;
use super::Verdict::{Blocking, Differs, Irrelevant, Translated};
use super::users::Access;
use crate::redis::conf::tidy;

/// The directives that apply only with a `tls-port`.
const OF_TLS: &str = "tls-cert-file tls-key-file tls-key-file-pass tls-ca-cert-file tls-ca-cert-dir \
    tls-auth-clients tls-auth-clients-user tls-protocols tls-ciphers tls-ciphersuites";

/// Returns whether only this machine reaches the node.
pub(super) fn translate(translator: &mut Translator<'_>, access: &Access) -> Result<bool, String> {
    let has_socket = unix_socket(translator)?;
    let port_at = translator.or_default("port", "6379");
    let port = translator.number::<u16>(port_at)?;
    let has_tls = match translator.last("tls-port") {
        Some(at) => tls_port(translator, at, port != 0)?,
        None => false,
    };
    if has_tls {
        certificate(translator)?;
        client_certificates(translator, access)?;
        protocols(translator);
    } else {
        for at in OF_TLS.split(' ').filter_map(|it| translator.last(it)).collect::<Vec<_>>() {
            translator.judge(at, Irrelevant, "no port uses TLS");
        }
    }
    if port != 0 {
        translator.set(port_at, "port", &port.to_string());
        translator.judge(port_at, Translated, "it also serves memcached's protocols");
    } else if has_tls || has_socket {
        translator.judge(port_at, Translated, "no port without TLS");
    } else {
        return Err(translator.directive(port_at).complaint("leaves nothing to listen on"));
    }
    if port != 0 || has_tls {
        return addresses(translator, access);
    }
    for at in ["bind", "protected-mode"].map(|it| translator.last(it)).into_iter().flatten() {
        translator.judge(at, Irrelevant, "no TCP port is open");
    }
    Ok(true)
}

fn unix_socket(translator: &mut Translator<'_>) -> Result<bool, String> {
    let socket = translator.given("unixsocket");
    if let Some(at) = socket {
        set_path(translator, at, "unix-socket")?;
    }
    let mode = translator.last("unixsocketperm");
    match (socket, mode) {
        (Some(_), Some(at)) if translator.number::<u32>(at)? != 0 => {
            translator.set(at, "unix-mode", &translator.directive(at).joined());
        }
        (Some(at), _) => {
            let text = "only the node's user can connect, unless `unix-mode` is set";
            translator.judge(mode.unwrap_or(at), Differs, text);
        }
        (None, Some(at)) => translator.judge(at, Irrelevant, "there is no unix socket"),
        (None, None) => {}
    }
    Ok(socket.is_some())
}

fn set_path(translator: &mut Translator<'_>, at: usize, name: &str) -> Result<(), String> {
    let path = tidy(&translator.directory.join(translator.directive(at).text()?));
    translator.set(at, name, &path.to_string_lossy());
    Ok(())
}

/// Returns whether the port is open.
fn tls_port(translator: &mut Translator<'_>, at: usize, has_plain: bool) -> Result<bool, String> {
    let port = translator.number::<u16>(at)?;
    if port == 0 {
        translator.judge(at, Irrelevant, "no port uses TLS");
    } else if has_plain {
        translator.set(at, "tls-port", &port.to_string());
    } else {
        translator.set(at, "port", &port.to_string());
        translator.set(at, "tls", "true");
    }
    Ok(port != 0)
}

fn certificate(translator: &mut Translator<'_>) -> Result<(), String> {
    for (name, own) in [("tls-cert-file", "tls-cert"), ("tls-key-file", "tls-key")] {
        let at = translator.given(name).ok_or_else(|| format!("`tls-port` needs `{name}`"))?;
        set_path(translator, at, own)?;
    }
    if let Some(at) = translator.given("tls-key-file-pass") {
        let text = "Ringlane reads no encrypted key: decrypt it with `openssl pkey`";
        translator.judge(at, Blocking, text);
    }
    Ok(())
}

fn client_certificates(translator: &mut Translator<'_>, access: &Access) -> Result<(), String> {
    let mode_at = translator.or_default("tls-auth-clients", "yes");
    let mode = translator.choice(mode_at, &["yes", "no", "optional"])?;
    let names = ["tls-ca-cert-file", "tls-ca-cert-dir", "tls-auth-clients-user"];
    let [file, directory, user] = names.map(|name| translator.given(name));
    if mode == "no" {
        translator.judge(mode_at, Translated, "clients need no certificate");
        for at in [file, directory, user].into_iter().flatten() {
            translator.judge(at, Irrelevant, "clients need no certificate");
        }
        return Ok(());
    }
    translator.set(mode_at, "tls-client-auth", if mode == "yes" { "required" } else { mode });
    match file {
        Some(at) => set_path(translator, at, "tls-ca")?,
        None => {
            translator.judge(mode_at, Blocking, "name the CAs of clients in `tls-ca-cert-file`")
        }
    }
    if let Some(at) = directory {
        let text = "Ringlane reads its CAs from one file: join them in `tls-ca-cert-file`";
        translator.judge(at, Blocking, text);
    }
    let Some(at) = user else { return Ok(()) };
    match translator.directive(at).text()?.to_ascii_lowercase().as_str() {
        "cn" if access.users.is_some() => translator.set(at, "tls-user", "cn"),
        "cn" | "off" => translator.judge(at, Irrelevant, "no certificate logs a user in"),
        _ => translator.judge(at, Blocking, "choose the field `cn` or `san` with `tls-user`"),
    }
    Ok(())
}

fn protocols(translator: &mut Translator<'_>) {
    for at in
        ["tls-ciphers", "tls-ciphersuites"].map(|it| translator.given(it)).into_iter().flatten()
    {
        let text = "ciphers cannot be chosen: Ringlane offers AES-GCM and ChaCha20-Poly1305, with \
                    forward secrecy";
        translator.judge(at, Blocking, text);
    }
    let Some(at) = translator.given("tls-protocols") else { return };
    let text = translator.directive(at).joined().to_ascii_lowercase();
    let mut versions =
        Vec::from_iter(text.split_whitespace().map(|it| it.trim_start_matches("tlsv")));
    let count = versions.len();
    versions.retain(|it| ["1.2", "1.3"].contains(it));
    if !versions.is_empty() {
        translator.set(at, "tls-protocols", &versions.join(","));
    }
    if versions.len() < count {
        let verdict = if versions.is_empty() { Blocking } else { Differs };
        translator.judge(at, verdict, "Ringlane speaks only TLS 1.2 and 1.3");
    }
}

/// Returns whether all addresses are loopback.
fn addresses(translator: &mut Translator<'_>, access: &Access) -> Result<bool, String> {
    let bind = translator.or_default("bind", "* -::*");
    let protection = translator.or_default("protected-mode", "yes");
    let is_protected = translator.is_on(protection)? && access.is_open;
    let mut listen = Vec::new();
    for word in translator.directive(bind).joined().split_whitespace() {
        let Some(mut address) = address(word.strip_prefix('-').unwrap_or(word)) else {
            translator.judge(bind, Blocking, "write each host name as an IP address");
            continue;
        };
        if is_protected && !address.is_loopback() {
            let text = "without a password, protected mode admits only clients on loopback";
            translator.judge(bind, Differs, text);
            address = match address {
                _ if !address.is_unspecified() => continue,
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            };
        }
        if word.starts_with('-') && !translator.machine.has_address(address) {
            translator.judge(bind, Differs, &format!("this machine lacks the optional {address}"));
        } else if !listen.contains(&address) {
            listen.push(address);
        }
    }
    if listen.is_empty() {
        translator.judge(bind, Blocking, "no address is left but Ringlane's default, 127.0.0.1");
        listen.push(Ipv4Addr::LOCALHOST.into());
    }
    translator.set(bind, "listen", &Vec::from_iter(listen.iter().map(IpAddr::to_string)).join(","));
    let is_local = listen.iter().all(IpAddr::is_loopback);
    if access.is_open && !is_local {
        translator.set(protection, "allow-anonymous", "true");
        translator.judge(protection, Translated, "as in Redis, remote clients need no password");
    } else {
        translator.judge(protection, Translated, "no remote client gets in without a password");
    }
    Ok(is_local)
}

fn address(word: &str) -> Option<IpAddr> {
    match word {
        "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => word.parse().ok(),
    }
}
