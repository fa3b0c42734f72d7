//! The TLS settings for the database, with libpq's three levels of verification.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringlane_client::Tls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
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
    let roots = match verification {
        Verification::None => None,
        Verification::Authority(path) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(&read_pem(path)?)?);
            Some(roots)
        }
        Verification::Full(path) => {
            let tls = identity.into_iter().fold(Tls::default(), Tls::identity);
            let tls = path.map(read_pem).transpose()?.into_iter().fold(tls, Tls::authorities);
            return Ok(MakeRustlsConnect::new(Arc::unwrap_or_clone(tls.client_config()?)));
        }
    };
    let provider = crypto::aws_lc_rs::default_provider();
    let verifier = AnyName { roots, algorithms: provider.signature_verification_algorithms };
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

/// Accepts a certificate for any host, and without `roots` from any issuer. The server must still have
/// its key, on which channel binding relies.
#[derive(Debug)]
struct AnyName {
    roots: Option<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let (parsed, all) = (certificate.try_into()?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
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
