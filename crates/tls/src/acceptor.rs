//! Builds the rustls server configuration from the certificate files: selects the server's
//! certificate by SNI, and verifies client certificates. Each reload builds a new configuration.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ProducesTickets, ResolvesServerCert,
    WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{CommonState, HandshakeKind, ServerConfig};

use super::certificate::{self, Expiry};
use super::pem_files;
use super::tickets::SharedTickets;
use ringlane_config::tls::{ClientAuth, TlsConfig, TlsVersions, UserField};
use ringlane_io::layer::Established;
use ringlane_sys::secret_file;

/// All that a handshake needs.
pub(super) struct Acceptor {
    pub(super) server: Arc<ServerConfig>,
    /// The earliest expiry of the server's certificates.
    pub(super) expiry: Expiry,
    verifier: Arc<dyn ClientCertVerifier>,
    user_field: Option<UserField>,
}

impl Acceptor {
    /// Reads the files. Tickets of the `former` acceptor stay valid, unless their key has changed.
    pub(super) fn load(config: &TlsConfig, former: Option<&Self>) -> Result<Self, String> {
        let (mut certificates, mut expiries) = (Vec::new(), Vec::new());
        for files in &config.certificates {
            let certified = pem_files::certified_key(files)?;
            let expiry = Expiry::of(&certified.cert[0]);
            expiries.push(expiry.ok_or_else(|| pem_files::malformed(&files.chain))?);
            certificates.push(Arc::new(certified));
        }
        let verifier = verifier(config.client_auth.as_ref())?;
        let versions: &[_] = match config.versions {
            TlsVersions::Both => &[&TLS13, &TLS12],
            TlsVersions::Only12 => &[&TLS12],
            TlsVersions::Only13 => &[&TLS13],
        };
        let mut server = ServerConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(versions)
            .expect("the provider has ciphers for both versions")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(ByServerName(certificates)));
        // Sessions are resumed by tickets only: a session cache would be shared by all cores.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.ticketer = ticketer(config, former)?;
        Ok(Self {
            server: Arc::new(server),
            expiry: expiries.into_iter().min().expect("a configuration names a certificate"),
            verifier,
            user_field: config.client_auth.as_ref().and_then(|auth| auth.user),
        })
    }

    /// What a finished handshake has established.
    ///
    /// A resumed session carries the certificate that its first handshake presented, and earns new tickets
    /// forever. So that certificate is verified again: it may have expired or been revoked since, or the ticket
    /// may be from a node that asks for less.
    pub(super) fn admit(&self, connection: &CommonState) -> Result<Established, rustls::Error> {
        let is_resumed = connection.handshake_kind() == Some(HandshakeKind::Resumed);
        let chain = connection.peer_certificates().filter(|_| self.verifier.offer_client_auth());
        let names = match chain.and_then(<[_]>::split_first) {
            None if self.verifier.client_auth_mandatory() => {
                return Err(rustls::Error::NoCertificatesPresented);
            }
            None => None,
            Some((own, issuers)) => {
                if is_resumed {
                    self.verifier.verify_client_cert(own, issuers, UnixTime::now())?;
                }
                self.user_field.and_then(|field| certificate::names(own, field))
            }
        };
        Ok(Established { is_resumed, user_names: names.unwrap_or_default() })
    }
}

fn verifier(auth: Option<&ClientAuth>) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let Some(auth) = auth else { return Ok(WebPkiClientVerifier::no_client_auth()) };
    let authorities = Arc::new(pem_files::authorities(&auth.authorities)?);
    let mut verifier =
        WebPkiClientVerifier::builder_with_provider(authorities, default_provider().into());
    if let Some(path) = &auth.revocations {
        verifier = verifier.with_crls(pem_files::revocations(path)?);
    }
    if !auth.is_required {
        verifier = verifier.allow_unauthenticated();
    }
    verifier.build().map_err(|error| {
        format!("--tls-crl is unusable ({error}): give version 2 certificate revocation lists")
    })
}

fn ticketer(
    config: &TlsConfig,
    former: Option<&Acceptor>,
) -> Result<Arc<dyn ProducesTickets>, String> {
    match (&config.ticket_key, former) {
        (Some(path), _) => match secret_file::read_key(path) {
            Ok(secret) => Ok(Arc::new(SharedTickets::new(&secret))),
            Err(why) => Err(pem_files::complaint("--tls-ticket-key", path, &why)),
        },
        (None, Some(former)) => Ok(former.server.ticketer.clone()),
        (None, None) => Ticketer::new().map_err(|error| format!("no key for TLS tickets: {error}")),
    }
}

/// Chooses, among the certificates with a signature scheme that the client supports, the first that
/// is valid for the requested name (SNI, RFC 6066), or else the first.
#[derive(Debug)]
struct ByServerName(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let is_named = |certified: &&Arc<CertifiedKey>| {
            let parsed = ParsedCertificate::try_from(&certified.cert[0]).ok();
            parsed
                .zip(name.as_ref())
                .is_some_and(|(it, name)| verify_server_name(&it, name).is_ok())
        };
        let schemes = hello.signature_schemes();
        let mut usable = self.0.iter().filter(|it| it.key.choose_scheme(schemes).is_some());
        usable.clone().find(is_named).or_else(|| usable.next()).cloned()
    }
}
