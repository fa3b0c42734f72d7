//! The certificate authority (CA) of `ringlane init`, which issues a certificate for each host.

use std::sync::Arc;

use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use zeroize::Zeroizing;

use super::host::Host;

/// How long a host's certificate is valid.
pub(super) const HOST_YEARS: i16 = 10;
/// The CA outlasts one renewal of the hosts' certificates.
const CA_YEARS: i16 = 2 * HOST_YEARS + 1;

/// Every certificate has these names too, for commands on the host itself and for SSH tunnels.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A CA with its private key.
pub(super) struct Authority {
    key: KeyPair,
    certificate: String,
}

/// A host's certificate and private key, in PEM.
pub(super) struct Issued {
    pub certificate: String,
    pub key: Zeroizing<String>,
}

impl Authority {
    pub(super) fn generate() -> Result<Self, String> {
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = ca_parameters(&key).self_signed(&key).map_err(failed)?.pem();
        Ok(Self { key, certificate })
    }

    /// The CA whose key and certificate an earlier run has written, in PEM.
    pub(super) fn load(key: &[u8], certificate: &[u8]) -> Result<Self, String> {
        let key = str::from_utf8(key).ok().and_then(|it| KeyPair::from_pem(it).ok());
        let key = key.ok_or("ca.key holds no private key: restore the file that `init` wrote")?;
        Ok(Self { key, certificate: String::from_utf8_lossy(certificate).into() })
    }

    pub(super) fn key_pem(&self) -> Zeroizing<String> {
        self.key.serialize_pem().into()
    }

    pub(super) fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Issues a server certificate for the name and the address of `host`.
    pub(super) fn issue(&self, host: &Host) -> Result<Issued, String> {
        let mut names = vec![host.name().to_owned(), host.target()];
        names.extend(LOOPBACK_NAMES.map(String::from));
        names.sort();
        names.dedup();
        let mut parameters = valid_for(HOST_YEARS, CertificateParams::new(names).map_err(failed)?);
        parameters.distinguished_name.push(DnType::CommonName, host.name());
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Strict verifiers, such as Python's since 3.13, require it.
        parameters.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let issuer = Issuer::new(ca_parameters(&self.key), &self.key);
        let certificate = parameters.signed_by(&key, &issuer).map_err(failed)?;
        self.verify(certificate.der(), host).map_err(|error| {
            format!(
                "clients that trust ca.pem would refuse the new certificate ({error}): restore the \
                 ca.pem and ca.key that `init` wrote"
            )
        })?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem().into() })
    }

    /// Checks a certificate as a client does. This fails if the CA's key and certificate do not match.
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        host: &Host,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(self.certificate.as_bytes()).flatten(),
        );
        let provider = Arc::new(default_provider());
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build()?;
        let name = ServerName::try_from(host.target())?;
        verifier.verify_server_cert(certificate, &[], &name, &[], UnixTime::now())?;
        Ok(())
    }
}

/// The CA's name follows from its key, so it is unique, and `init add` need not parse a certificate.
fn ca_parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = valid_for(CA_YEARS, CertificateParams::default());
    let name = format!("Ringlane CA {}", hex(&parameters.key_identifier(key)[..8]));
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

/// The validity begins yesterday, for hosts whose clocks are behind.
fn valid_for(years: i16, mut parameters: CertificateParams) -> CertificateParams {
    let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
    let midnight_after = |span: Span| {
        let date = today.saturating_add(span);
        date_time_ymd(date.year().into(), date.month().cast_unsigned(), date.day().cast_unsigned())
    };
    parameters.not_before = midnight_after(Span::new().days(-1));
    parameters.not_after = midnight_after(Span::new().years(years));
    parameters
}

/// Two hexadecimal digits for each byte.
pub(super) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

fn failed(error: rcgen::Error) -> String {
    format!("cannot create a certificate: {error}")
}
