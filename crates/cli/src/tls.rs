//! Turns the TLS settings into a [`TlsConfig`]. A setting that would have no effect is refused: whoever
//! gave it believes that something is protected.

use std::path::PathBuf;

use ringlane_config::tls::{CertificateFiles, ClientAuth, TlsConfig};

use super::CliError;
use super::settings::Settings;
use super::values::ClientAuthMode;

/// The TLS configuration; `None` if no port is encrypted.
pub fn resolve(settings: &Settings) -> Result<Option<TlsConfig>, CliError> {
    let config = TlsConfig {
        port: settings.tls_port.map(|port| port.0),
        on_all_ports: settings.tls.unwrap_or(false),
        on_admin_port: settings.admin_tls.unwrap_or(false),
        certificates: certificates(settings)?,
        client_auth: client_auth(settings)?,
        versions: settings.tls_protocols.map(|versions| versions.0).unwrap_or_default(),
        ticket_key: settings.tls_ticket_key.clone(),
    };
    if config == TlsConfig::default() {
        return Ok(None);
    }
    if config.port.is_none() && !config.on_all_ports && !config.on_admin_port {
        return refuse("no port uses the TLS settings: add --tls, --tls-port PORT or --admin-tls");
    }
    if config.certificates.is_empty() {
        return refuse("TLS needs a certificate: give --tls-cert FILE and --tls-key FILE");
    }
    if config.on_admin_port && settings.admin.is_none() {
        return refuse("--admin-tls needs an admin port: give --admin ADDR:PORT");
    }
    Ok(Some(config))
}

fn certificates(settings: &Settings) -> Result<Vec<CertificateFiles>, CliError> {
    let chains = settings.tls_cert.as_deref().unwrap_or_default();
    let keys = settings.tls_key.as_deref().unwrap_or(chains);
    if keys.len() != chains.len() {
        return refuse("--tls-cert and --tls-key differ in length: give one key per certificate");
    }
    let files = |(chain, key): (&PathBuf, &PathBuf)| CertificateFiles {
        chain: chain.clone(),
        key: key.clone(),
    };
    Ok(chains.iter().zip(keys).map(files).collect())
}

fn client_auth(settings: &Settings) -> Result<Option<ClientAuth>, CliError> {
    let (revocations, user) = (settings.tls_crl.clone(), settings.tls_user.map(|field| field.0));
    match (&settings.tls_ca, settings.tls_client_auth) {
        (None, None) | (_, Some(ClientAuthMode::None)) => {
            if revocations.is_some() || user.is_some() {
                return refuse(
                    "--tls-crl and --tls-user need certificates of clients: give --tls-ca FILE, \
                     with --tls-client-auth optional or required",
                );
            }
            Ok(None)
        }
        (None, Some(_)) => refuse("certificates of clients need an authority: give --tls-ca FILE"),
        (Some(_), _) if user.is_some() && settings.auth_file.is_none() => {
            refuse("--tls-user logs in the users of a file: give --auth-file FILE")
        }
        (Some(authorities), mode) => Ok(Some(ClientAuth {
            authorities: authorities.clone(),
            revocations,
            is_required: mode != Some(ClientAuthMode::Optional),
            user,
        })),
    }
}

fn refuse<T>(sentence: &str) -> Result<T, CliError> {
    Err(CliError(sentence.into()))
}
