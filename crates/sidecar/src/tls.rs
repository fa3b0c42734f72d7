//! The TLS settings for the database, with libpq's three levels of verification.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringlane_client::Tls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_postgres_rustls::MakeRustlsConnect;

/// What is verified of the server's certificate.
#[derive(Clone, Copy)]
pub enum Verification<'p> {
    /// Nothing: the connection is only encrypted.
    None,
    /// That one of the CAs in this file has signed it.
    Authority(&'p Path),
    /// Also the host name. Without a file, the CAs are the system's.
    Full(Option<&'p Path>),
}

/// `identity` are the PEM files with the client's certificate and its key.
pub fn connector(
    verification: Verification<'_>,
    identity: &[PathBuf],
) -> Result<MakeRustlsConnect, Box<dyn Error>> {
    let parts = identity.iter().map(|path| read_pem(path)).collect::<Result<Vec<_>, _>>()?;
    let identity = (!parts.is_empty()).then(|| parts.join(&b'\n'));
    let (path, checks_name) = match verification {
        Verification::None => (None, false),
        Verification::Authority(path) => (Some(path), false),
        Verification::Full(Some(path)) => (Some(path), true),
        Verification::Full(None) => {
            let tls = identity.into_iter().fold(Tls::default(), Tls::identity);
            return Ok(MakeRustlsConnect::new(Arc::unwrap_or_clone(tls.client_config()?)));
        }
    };
    let provider = crypto::aws_lc_rs::default_provider();
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Verifier { roots: path.map(Roots::read).transpose()?, checks_name, algorithms };
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(MakeRustlsConnect::new(match &identity {
        Some(pem) => builder
            .with_client_auth_cert(certificates(pem)?, PrivateKeyDer::from_pem_slice(pem)?)?,
        None => builder.with_no_client_auth(),
    }))
}

pub fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Box<dyn Error>> {
    Ok(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?)
}

/// The trusted certificates of a file.
#[derive(Debug)]
struct Roots {
    store: RootCertStore,
    listed: Vec<CertificateDer<'static>>,
}

impl Roots {
    fn read(path: &Path) -> Result<Self, Box<dyn Error>> {
        let (mut store, listed) = (RootCertStore::empty(), certificates(&read_pem(path)?)?);
        store.add_parsable_certificates(listed.iter().cloned());
        if store.is_empty() {
            return Err(format!("no certificate authority was found in {}", path.display()).into());
        }
        Ok(Self { store, listed })
    }
}

/// Without `roots` it accepts any issuer. The server must still have the certificate's key, on which
/// channel binding relies.
#[derive(Debug)]
struct Verifier {
    roots: Option<Roots>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let (parsed, all) = (certificate.try_into()?, self.algorithms.all);
            match verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots.store,
                intermediates,
                now,
                all,
            ) {
                // OpenSSL marks a self-signed certificate as a CA, which rustls refuses for a server.
                // Expiry is checked first, and is another error.
                Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                    if roots.listed.contains(certificate) => {}
                verified => verified?,
            }
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
