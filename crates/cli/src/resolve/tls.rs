//! Checks the rules between TLS settings.
//!
//! A setting that would have no effect is rejected, because the operator would wrongly believe that
//! something is protected.

use std::path::PathBuf;

use ringlane_config::Config;
use ringlane_config::settings::{ClientAuthMode, SettingInputs};
use ringlane_config::tls::{CertificateFiles, ClientAuth, TlsConfig};

use crate::CliError;

/// The TLS section of `node` with its certificates; `None` if no port is encrypted.
pub fn complete(inputs: &SettingInputs, node: &Config) -> Result<Option<TlsConfig>, CliError> {
    let config = TlsConfig {
        certificates: certificates(inputs)?,
        client_auth: client_auth(inputs)?,
        ..node.tls.clone().unwrap_or_default()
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
    if config.on_admin_port && node.admin.is_none() {
        return refuse("--admin-tls needs an admin port: give --admin ADDR:PORT");
    }
    Ok(Some(config))
}

fn certificates(inputs: &SettingInputs) -> Result<Vec<CertificateFiles>, CliError> {
    let chains = inputs.tls_cert.as_slice();
    let keys = inputs.tls_key.as_deref().unwrap_or(chains);
    if keys.len() != chains.len() {
        return refuse("--tls-cert and --tls-key differ in length: give one key per certificate");
    }
    let files = |(chain, key): (&PathBuf, &PathBuf)| CertificateFiles {
        chain: chain.clone(),
        key: key.clone(),
    };
    Ok(chains.iter().zip(keys).map(files).collect())
}

fn client_auth(inputs: &SettingInputs) -> Result<Option<ClientAuth>, CliError> {
    let (revocations, user) = (inputs.tls_crl.clone(), inputs.tls_user);
    match (&inputs.tls_ca, inputs.tls_client_auth) {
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
        (Some(_), _) if user.is_some() && inputs.auth_file.is_none() => {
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
